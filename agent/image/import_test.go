package image

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"llmos/proto/registryauth"
	"llmos/test/harness/imagetest"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

type layerOf = []imagetest.Entry

var (
	file     = imagetest.File
	dir      = imagetest.Dir
	symlink  = imagetest.Symlink
	hardLink = imagetest.HardLink
)

type testImporter struct {
	*imagetest.Registry
	t     *testing.T
	store *chunk.Store
	login registryauth.Login
}

func newTestImporter(t *testing.T, login string) *testImporter {
	store, err := chunk.OpenStore(t.TempDir(), chunk.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return &testImporter{Registry: imagetest.StartRegistry(t, login), t: t, store: store}
}

func (im *testImporter) publish(layers ...layerOf) string {
	var archives [][]byte
	for _, entries := range layers {
		archives = append(archives, imagetest.Layer(im.t, entries...))
	}
	return im.Publish("team/train:1", v1.ConfigFile{}, archives...)
}

func (im *testImporter) load(image string, previous dirtree.Content) (*chunk.Content, error) {
	r := Repository{Image: image, Queue: "red", Login: im.login, Transport: http.DefaultTransport}
	_, found, err := r.Resolve(im.t.Context(), []string{runtime.GOARCH})
	if err != nil {
		return nil, err
	}
	m, err := found[0].Import(im.t.Context(), ImportOptions{Store: im.store, Previous: previous, OnProgress: func(int64, int64) {}})
	if err != nil {
		return nil, err
	}
	c, err := im.store.Open(m.Digest())
	if err == nil {
		im.t.Cleanup(func() { _ = c.Close() })
	}
	return c, err
}

// mustLoad also returns a line for each entry of the image's root.
func (im *testImporter) mustLoad(image string, previous dirtree.Content) (c *chunk.Content, listing string) {
	im.t.Helper()
	c, err := im.load(image, previous)
	if err != nil {
		im.t.Fatal(err)
	}
	tree, err := dirtree.Read(c)
	if err != nil {
		im.t.Fatal(err)
	}
	var lines []string
	for _, e := range tree.Entries {
		name, isInRoot := strings.CutPrefix(e.Path, rootName+"/")
		switch {
		case !isInRoot && e.Path != rootName && e.Path != configName && e.Path != "." && !strings.HasPrefix(e.Path, layersName):
			im.t.Errorf("the stored image has the entry %q outside its root", e.Path)
		case !isInRoot:
		case e.Mode.IsDir():
			lines = append(lines, name+"/")
		case e.Mode&fs.ModeSymlink != 0:
			lines = append(lines, name+"->"+e.Link)
		default:
			data, err := io.ReadAll(e.Open())
			if err != nil {
				im.t.Fatal(err)
			}
			lines = append(lines, fmt.Sprintf("%s=%s", name, data))
		}
	}
	slices.Sort(lines)
	return c, strings.Join(lines, " ")
}

func TestImportAppliesLayersInsideTheRoot(t *testing.T) {
	im := newTestImporter(t, "")
	device := imagetest.Entry{Header: tar.Header{Name: "disk", Typeflag: tar.TypeBlock, Devmajor: 8}}
	for name, c := range map[string]struct {
		layers []layerOf
		want   string
	}{
		"a name above the root":         {[]layerOf{{file("../../a", "1"), file("/b", "2")}}, "a=1 b=2"},
		"a file below an absolute link": {[]layerOf{{symlink("l", "/etc"), file("l/passwd", "1")}}, "etc/ etc/passwd=1 l->/etc"},
		"a file below a rising link":    {[]layerOf{{symlink("l", "../.."), file("l/a", "1")}}, "a=1 l->../.."},
		"a whiteout of the parent":      {[]layerOf{{file("d/a", "1")}, {file("d/.wh...", ""), file(".wh..", "")}}, "d/ d/a=1"},
		"a whiteout":                    {[]layerOf{{file("d/a", "1"), file("b", "2")}, {file(".wh.d", "")}}, "b=2"},
		"an opaque directory":           {[]layerOf{{file("d/a", "1")}, {file("d/b", "2"), file("d/.wh..wh..opq", "")}}, "d/ d/b=2"},
		"a replaced link target":        {[]layerOf{{file("a", "1"), hardLink("b", "a")}, {file("a", "2")}}, "a=2 b=1"},
		"a deleted link target":         {[]layerOf{{file("a", "1"), hardLink("b", "../a")}, {file(".wh.a", "")}}, "b=1"},
		"a repeated layer":              {[]layerOf{{file("a", "1")}, {file("a", "2")}, {file("a", "1")}}, "a=1"},
		"a file below a lower link":     {[]layerOf{{file("d/a", "1"), symlink("l", "d")}, {file("l/b", "2")}}, "d/ d/a=1 l/ l/b=2"},
		"a whiteout below a lower link": {[]layerOf{{file("d/a", "1"), symlink("l", "d")}, {file("l/.wh.a", "")}}, "d/ d/a=1 l/"},
		"a whiteout below an own link":  {[]layerOf{{file("d/a", "1")}, {dir("d", 0), symlink("l", "d"), file("l/.wh.a", "")}}, "d/ l->d"},
		"a replaced whiteout":           {[]layerOf{{file("d/a", "1")}, {file(".wh.d", ""), dir("d", 0)}}, "d/ d/a=1"},
		"a whiteout after its entry":    {[]layerOf{{file("d/a", "1")}, {file("d/b", "2"), file(".wh.d", "")}}, "d/ d/b=2"},
		"an opaque root":                {[]layerOf{{file("a", "1")}, {file(".wh..wh..opq", "")}}, "a=1"},
		"a link to a lower file":        {[]layerOf{{file("d/a", "1")}, {hardLink("b", "d/a")}}, "b=1 d/ d/a=1"},
		"a device":                      {[]layerOf{{file("disk", "1"), file("a", "1")}, {device}}, "a=1"},
	} {
		if _, got := im.mustLoad(im.publish(c.layers...), nil); got != c.want {
			t.Errorf("with %s, the image has %q, want %q", name, got, c.want)
		}
	}
}

func TestUnpackedImageHasTheMetadataThatDockerGives(t *testing.T) {
	with := func(e imagetest.Entry, mode, modified int64) imagetest.Entry {
		e.Mode = mode
		e.ModTime = time.Unix(modified, 0)
		return e
	}
	lower := layerOf{
		with(dir("unlisted", 0), 0o700, 1),
		with(dir("setuid", 0), 0o4755, 2),
		with(file("sticky", "1"), 0o7755, 3),
		with(symlink("symlink", "sticky"), 0o777, 4),
		with(file("linked", "1"), 0o600, 5),
		with(hardLink("link", "linked"), 0o640, 6),
		with(file("early", "1"), 0o644, -7),
		with(dir("setgid", 0), 0o2775, 8),
		file("setgid/unlisted/a", "1"),
	}
	im := newTestImporter(t, "")
	content, _ := im.mustLoad(im.publish(lower, layerOf{file("unlisted/a", "1")}), nil)
	tree, err := dirtree.Read(content)
	if err != nil {
		t.Fatal(err)
	}
	unpacked := t.TempDir()
	if err := errors.Join(tree.Extract(t.Context(), unpacked, dirtree.ExtractOptions{}), Finish(tree, unpacked)); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"unlisted":        "drwxr-xr-x",
		"setuid":          "durwxr-xr-x 2",
		"sticky":          "trwxr-xr-x 3",
		"symlink":         "Lrwxrwxrwx 4",
		"linked":          "-rw-r----- 6",
		"early":           "-rw-r--r-- 0",
		"setgid/unlisted": "dgrwxr-xr-x",
	} {
		info, err := os.Lstat(filepath.Join(unpacked, rootName, name))
		if err != nil {
			t.Fatal(err)
		}
		got := info.Mode().String()
		if seconds := info.ModTime().Unix(); seconds < 10 { // an unlisted directory has the time of the unpacking
			got += fmt.Sprint(" ", seconds)
		}
		if got != want {
			t.Errorf("%s has the mode and time %q, want %q", name, got, want)
		}
	}
}

func TestHardLinkReplacesOwnerAndAddsAttributes(t *testing.T) {
	target := encodeAttributes(1, 2, map[string]string{"SCHILY.xattr.user.a": "old", "SCHILY.xattr.user.b": "old"})
	link := encodeAttributes(0, 0, map[string]string{"SCHILY.xattr.user.a": "new"})
	if got, want := mergeAttributes(target, link), "user.a=\"new\"\nuser.b=\"old\"\n"; got != want {
		t.Errorf("the file has the attributes %q, want %q", got, want)
	}
}

func TestImportOfRebuiltImageDownloadsOnlyNeededLayers(t *testing.T) {
	im := newTestImporter(t, "")
	base := layerOf{file("a", "base"), file("b", "base")}
	first, _ := im.mustLoad(im.publish(base, layerOf{file("b", "one")}), nil)
	for _, c := range []struct {
		top       layerOf
		want      string
		downloads int64 // including the configuration
	}{
		{layerOf{file("b", "two")}, "a=base b=two", 2},
		{layerOf{file("c", "new")}, "a=base b=base c=new", 3}, // the first image lacks the base layer's b
	} {
		image := im.publish(base, c.top)
		im.BlobReads.Store(0)
		if _, got := im.mustLoad(image, first); got != c.want || im.BlobReads.Load() != c.downloads {
			t.Errorf("the image has %q after %d downloads, want %q after %d", got, im.BlobReads.Load(), c.want, c.downloads)
		}
	}
}

func TestImportNamesTheCauseOfItsFailure(t *testing.T) {
	im := newTestImporter(t, "red:sesame")
	check := func(image, want string, isTransient bool) {
		t.Helper()
		_, err := im.load(image, nil)
		if p, _ := errors.AsType[*Problem](err); p == nil || !strings.Contains(p.Message, want) || p.IsTransient != isTransient {
			t.Errorf("the import returned %#v, want a problem with %q and IsTransient = %t", err, want, isTransient)
		}
	}
	image := im.publish(layerOf{file("a", "1")})
	check(image, "requires a login that queue red lacks", false)
	im.login = registryauth.Login{Username: "red", Password: "wrong"}
	check(image, "denied the login", false)
	im.login.Password = "sesame"
	check(im.Addr+"/team/train:2", "was not found", false)
	check(im.Publish("team/train:3", v1.ConfigFile{Architecture: "s390x"}), "is built for linux/s390x", false)

	sized := func(size int64) layerOf {
		e := file("huge", "")
		e.Size = size
		return layerOf{e}
	}
	check(im.publish(sized(MaxBytes+1)), "more than 256 GiB", false)
	check(im.publish(sized(100)), "is damaged", false)
	check(im.publish(layerOf{hardLink("a", "/etc/passwd")}), "hard link is missing", false)
	check(im.publish(layerOf{symlink("l", "l"), file("l/a", "1")}), "loop of symbolic links", false)
	im.Close()
	check(image, "is unreachable", true)
}

func TestSpoolerLimitsEntries(t *testing.T) {
	s := &spooler{used: usage{entries: MaxEntries - 1}}
	if first, second := s.charge(&member{}, &usage{}), s.charge(&member{}, &usage{}); first != nil || second == nil {
		t.Errorf("the last permitted entry returned %v and the next one %v, want an error only for the next one", first, second)
	}
}
