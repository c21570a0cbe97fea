package dirtree

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/transport/chunk"
)

// This file tests the encodings that releases up to 0.10.0 have written.

// tarOf returns a tar archive. The data of a regular file is the Linkname of its header.
func tarOf(t testing.TB, headers ...tar.Header) string {
	t.Helper()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, h := range headers {
		data := ""
		if h.Typeflag == tar.TypeReg {
			data = h.Linkname
			h.Linkname = ""
			h.Size = int64(len(data))
		}
		mustSucceed(t, w.WriteHeader(&h))
		_, err := io.WriteString(w, data)
		mustSucceed(t, err)
	}
	mustSucceed(t, w.Close())
	return archive.String()
}

func tarDir(name string, mode int64) tar.Header {
	return tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: mode}
}

func tarFile(name string, mode int64, data string) tar.Header {
	return tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode, Linkname: data}
}

func tarSymlink(name, target string) tar.Header {
	return tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target}
}

func checkModes(t *testing.T, dir string, modes map[string]fs.FileMode) {
	t.Helper()
	for name, want := range modes {
		if got := stat(t, dir+"/"+name).Mode(); got != want {
			t.Errorf("%s has the mode %v, want %v", name, got, want)
		}
	}
}

func TestReadManifestWithoutIndex(t *testing.T) {
	want := map[string]string{"a/b": "one", "a-b": "two", "empty": ""}
	checkFiles(t, extract(t, read(t, rawContent(t, want))), want)
}

func TestReadTarPacks(t *testing.T) {
	large, long := randomText(1, 2*chunk.MaxSize+5), strings.Repeat("n", 200)+"\xff"
	// Each pack repeats the enclosing directories.
	c := rawContent(t, map[string]string{
		".llmos-files-4/000001.tar": tarOf(t, tarDir("out/", 0o750), tarDir("out/a/", 0o755), tarFile("out/a/large", 0o640, large)),
		".llmos-files-4/000002.tar": tarOf(t, tarDir("out/", 0o750), tarDir("out/a/", 0o755), tarSymlink("out/a/link", "../closed/file"),
			tarFile("out/a/"+long, 0o600, ""), tarDir("out/closed/", 0o500), tarFile("out/closed/file", 0o400, "x"),
			tarDir("out/empty/", 0o700)),
	})
	if files, _ := Measure(c.Manifest()); files != 4 || !HasTarPacks(c.Manifest()) {
		t.Errorf("Measure() counts %d files, want 4 in tar packs", files)
	}
	want := map[string]string{"a/large": large, "a/link": "-> ../closed/file", "a/" + long: "", "closed/file": "x"}
	s := openStore(t, t.TempDir())
	upload(t, s, c)
	staged, err := Stage(t.Context(), s, c.Manifest().Digest(), tempDir(t)+"/in", StageOptions{UID: -1, Access: chunk.ReadOnly})
	mustSucceed(t, err)
	for _, dir := range []string{staged, extract(t, read(t, c))} {
		checkFiles(t, dir, want)
		checkModes(t, dir, map[string]fs.FileMode{".": fs.ModeDir | 0o750, "closed": fs.ModeDir | 0o500,
			"empty": fs.ModeDir | 0o700, "a/large": 0o640})
	}
	staged, err = Stage(t.Context(), s, c.Manifest().Digest(), tempDir(t)+"/in", StageOptions{UID: -1, Files: chunk.FileSet{3}})
	mustSucceed(t, err)
	delete(want, "a/large")
	checkFiles(t, staged, want)
}

func TestReadVolumePieces(t *testing.T) {
	modified := time.Unix(1_600_000_000, 0)
	large := randomText(1, 2*chunk.MaxSize+5)
	file, largeFile, opaque := tarFile("a/file", 0o751, "text"), tarFile("large", 0o600, ""), tarDir("opaque", 0o3775)
	file.ModTime = modified
	largeFile.ModTime = modified
	largeFile.PAXRecords = map[string]string{"LLMOS.data": "0123.data"}
	opaque.PAXRecords = map[string]string{"SCHILY.xattr.trusted.overlay.opaque": "y"}
	pieces := map[string]string{
		"000001-ff.tar": tarOf(t, tarDir("a", 0o700), file, tarSymlink("dangling", "/no/such/target")),
		"000002-00.tar": tarOf(t, tar.Header{Typeflag: tar.TypeLink, Name: "hard", Linkname: "a/file"}, largeFile, opaque,
			tar.Header{Typeflag: tar.TypeChar, Name: "gone"}),
		"0123.data": large,
	}
	// A volume with many pieces was stored in tar packs.
	packed := []tar.Header{tarDir("out/", 0o755)}
	for name, data := range pieces {
		packed = append(packed, tarFile("out/"+name, 0o600, data))
	}
	for _, files := range []map[string]string{pieces, {".llmos-files-3/000001.tar": tarOf(t, packed...)}} {
		tree, err := ReadVolume(rawContent(t, files))
		mustSucceed(t, err)
		dest := createTree(t, map[string]string{"gone/x": "old", "opaque/x": "old", "kept": "old"})
		mustSucceed(t, tree.Extract(t.Context(), dest, ExtractOptions{Update: true}))
		checkFiles(t, dest, map[string]string{"a/file": "text", "hard": "text", "dangling": "-> /no/such/target", "large": large,
			"kept": "old"})
		checkModes(t, dest, map[string]fs.FileMode{
			"a": fs.ModeDir | 0o700, "hard": 0o751, "large": 0o600, "opaque": fs.ModeDir | fs.ModeSetgid | fs.ModeSticky | 0o775,
		})
		if !os.SameFile(stat(t, dest+"/hard"), stat(t, dest+"/a/file")) {
			t.Error("the hard link has become a copy")
		}
		for _, name := range []string{"a/file", "large"} {
			if got := stat(t, dest+"/"+name).ModTime(); !got.Equal(modified) {
				t.Errorf("%s has the time %v, want %v", name, got, modified)
			}
		}
	}
}

func TestReadWrittenFilesWithLayout(t *testing.T) {
	tree, err := ReadWrittenFiles(rawContent(t, map[string]string{
		"src/main.py": "new",
		"was-dir":     "file",
		".llmos-layout.json": `{"links": {"new/link": "../src"}, "dirs": ["empty/deep"], "dir_modes": {"src": 448},
			"deleted": ["gone", "gone/x", "lib/old.py", "was-dir/x"]}`,
	}))
	mustSucceed(t, err)
	dest := createTree(t, map[string]string{"src/main.py": "old", "gone/x": "old", "lib/old.py": "old", "lib/kept": "old",
		"was-dir/x": "old"})
	mustSucceed(t, tree.Extract(t.Context(), dest, ExtractOptions{Update: true, Replace: true}))
	checkFiles(t, dest, map[string]string{"src/main.py": "new", "was-dir": "file", "new/link": "-> ../src", "lib/kept": "old"})
	checkModes(t, dest, map[string]fs.FileMode{"src": fs.ModeDir | 0o700, "empty/deep": fs.ModeDir | 0o755})
}

func TestOldEncodingsCannotWriteOutside(t *testing.T) {
	outside := createTree(t, map[string]string{"file": "secret"})
	for name, headers := range map[string][]tar.Header{
		"absolute path":          {tarFile(outside+"/new", 0o644, "x")},
		"parent":                 {tarFile("../new", 0o644, "x")},
		"inner parent":           {tarFile("a/../../new", 0o644, "x")},
		"file below a link":      {tarSymlink("link", outside), tarFile("link/new", 0o644, "x")},
		"link over a directory":  {tarFile("link/new", 0o644, "x"), tarSymlink("link", outside)},
		"deletion below a link":  {tarSymlink("link", outside), {Typeflag: tar.TypeChar, Name: "link/file"}},
		"link in place of a top": {tarSymlink(".", outside)},
		"hard link":              {{Typeflag: tar.TypeLink, Name: "link", Linkname: outside + "/file"}},
		"device":                 {{Typeflag: tar.TypeBlock, Name: "disk", Devmajor: 8}},
	} {
		if _, err := ReadVolume(rawContent(t, map[string]string{"000001-aa.tar": tarOf(t, headers...)})); !errors.Is(err, ErrInvalid) {
			t.Errorf("ReadVolume() of a piece with the %s returned %v, want ErrInvalid", name, err)
		}
		headers = slices.Clone(headers)
		for i := range headers {
			headers[i].Name = "out/" + headers[i].Name
		}
		pack := map[string]string{".llmos-files-1/000001.tar": tarOf(t, headers...)}
		if _, err := Read(rawContent(t, pack)); !errors.Is(err, ErrInvalid) {
			t.Errorf("Read() of a tar pack with the %s returned %v, want ErrInvalid", name, err)
		}
	}
	for _, layout := range []string{`{"deleted": ["../x"]}`, `{"links": {"/x": "y"}}`, `{"dirs": ["a/../.."]}`, `{"links": {".": "/"}}`} {
		if _, err := ReadWrittenFiles(rawContent(t, map[string]string{".llmos-layout.json": layout})); !errors.Is(err, ErrInvalid) {
			t.Errorf("ReadWrittenFiles() with the layout %s returned %v, want ErrInvalid", layout, err)
		}
	}
}
