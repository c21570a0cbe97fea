package images

import (
	"archive/tar"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"llmos/test/harness/imagetest"
)

// This file generates images that Docker can pull. Few names exist, so that the layers often change each other's entries.

const (
	passwd = "root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\nsolo:x:2000:2000:::\ntwin:x:1000:50::/twin:/bin/sh\n"
	group  = "root:x:0:\nwheel:x:10:root,app\nvideo:x:44:app,twin\nstaff:x:50:\napp:x:1001:app\n"
)

var (
	plainNames = []string{"a", "b", "c", "d"}
	oddNames   = []string{"with space", "new\nline", "é世界", "\xff\xfe", "-rf", `back\slash`, "...", ".hidden", "A", "x.wh.y", ".wh",
		"con:*?", "dot.", strings.Repeat("long", 60)}
	users = []string{"", "", "root", "0", "root:staff", "0:44", "app", "app", "1000", "twin", "solo", "4242", "4242:4343", "app:staff",
		"app:4343", "1000:video", "4242:wheel", "missing", "app:missing"}
	variables = []string{"A=1", "A=2", "EMPTY=", "EQUALS=a=b", "TEXT=two words\nand a line", "DOLLAR=$A ${PATH}", "lower.case=é",
		"PATH=/opt/none:/bin", "HOME=/elsewhere", "HOSTNAME=built", "LANG=C.UTF-8", "LD_LIBRARY_PATH=/opt/lib"}
)

type generatedImage struct {
	config v1.Config
	layers [][]imagetest.Entry
}

func (image generatedImage) String() string {
	var text strings.Builder
	c := image.config
	fmt.Fprintf(&text, "USER %q WORKDIR %q ENV %q ENTRYPOINT %q CMD %q\n", c.User, c.WorkingDir, c.Env, c.Entrypoint, c.Cmd)
	for i, layer := range image.layers[1:] {
		for _, e := range layer {
			const format = "layer %d: type %c %.60q %.60q mode %o owner %d:%d\n"
			fmt.Fprintf(&text, format, i+1, e.Typeflag, e.Name, e.Linkname, e.Mode, e.Uid, e.Gid)
		}
	}
	return text.String()
}

type generator struct {
	*rand.Rand
	paths []string // of the entries of all layers so far
	// Docker repeats a layer by archiving its files again, which fails for a file that was written through a link.
	repeatable [][]imagetest.Entry
}

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func generateImage(seed uint64, index int) generatedImage {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, uint64(index))), paths: []string{"/a"}}
	layers := [][]imagetest.Entry{baseLayer()}
	for range 1 + g.IntN(5) {
		if len(g.repeatable) > 0 && g.oneIn(4) {
			layers = append(layers, pick(g, g.repeatable...))
		} else {
			layers = append(layers, g.layer())
		}
	}
	return generatedImage{config: g.config(), layers: layers}
}

func baseLayer() []imagetest.Entry {
	tmp := imagetest.Dir("tmp", 0)
	tmp.Mode = 0o1777
	return []imagetest.Entry{tmp, imagetest.Dir("bin", 0), imagetest.Symlink("bin/probe", probeDir+"/probe"),
		imagetest.Dir("etc", 0), imagetest.File("etc/passwd", passwd), imagetest.File("etc/group", group)}
}

func (g *generator) config() v1.Config {
	c := v1.Config{User: pick(g, users...)}
	c.WorkingDir = pick(g, "", "/etc", "/missing/below", "/bin/../etc/", pick(g, g.paths...), pick(g, g.paths...)+"/new")
	c.WorkingDir = strings.ToValidUTF8(c.WorkingDir, "?") // the configuration is JSON
	for range g.IntN(6) {
		c.Env = append(c.Env, pick(g, variables...))
	}
	command := []string{pick(g, "probe", "/bin/probe")}
	for range g.IntN(4) {
		command = append(command, pick(g, "-x", "", "two words", "$A", "${HOME}", `"`))
	}
	split := g.IntN(len(command) + 1)
	c.Entrypoint = command[:split]
	c.Cmd = command[split:]
	return c
}

func (g *generator) name() string {
	if g.oneIn(6) {
		return pick(g, oddNames...)
	}
	return pick(g, plainNames...)
}

func (g *generator) path() string {
	known := pick(g, g.paths...)
	return path.Join(pick(g, known, known, path.Join(known, g.name()), path.Join(known, g.name()), path.Join(path.Dir(known), g.name()),
		path.Join("/", g.name(), g.name(), g.name())))
}

// Values of layerBuilder.types besides those of package tar.
const (
	typeImplicitDir = 'i'
	typeWhiteout    = 'w'
)

type layerBuilder struct {
	*generator
	entries     []imagetest.Entry
	types       map[string]byte // by the path without symbolic links
	dirs, files []string
	dirLinks    [][2]string // symbolic links, and the directories of this layer to which they lead
}

func (g *generator) layer() []imagetest.Entry {
	b := &layerBuilder{generator: g, types: map[string]byte{}}
	followsLinks := false
	for size := 1 + g.IntN(20); len(b.entries) < size; {
		name := g.path()
		resolved := name
		if len(b.dirLinks) > 0 && g.oneIn(4) {
			link := pick(g, b.dirLinks...)
			base := g.name()
			name = path.Join(link[0], base)
			resolved = path.Join(link[1], base)
			followsLinks = true
		}
		b.add(name, resolved)
	}
	if !followsLinks {
		g.repeatable = append(g.repeatable, b.entries)
	}
	return b.entries
}

// add appends a random entry, unless the layer has no place for it.
func (b *layerBuilder) add(name, resolved string) {
	kind := pick[byte](b.generator, tar.TypeReg, tar.TypeReg, tar.TypeReg, tar.TypeDir, tar.TypeDir, tar.TypeDir, tar.TypeSymlink,
		tar.TypeSymlink, tar.TypeLink, tar.TypeLink, typeWhiteout, typeWhiteout, pick[byte](b.generator, tar.TypeFifo, tar.TypeChar))
	if kind == tar.TypeLink && len(b.files) == 0 || len(resolved) > 1000 || !b.reserve(resolved, kind) {
		return
	}
	e := b.entry(name, kind)
	switch kind {
	case tar.TypeReg:
		e.Data = strings.Repeat(fmt.Sprintf("%08x", b.Uint32()), pick(b.generator, 0, 1, 1, 1, 1, 700, 700, b.IntN(150_000)))
		e.Size = int64(len(e.Data))
		b.files = append(b.files, resolved)
	case tar.TypeDir:
		b.dirs = append(b.dirs, resolved)
	case tar.TypeSymlink:
		e.Linkname = b.linkTarget(resolved)
	case tar.TypeLink:
		e.Linkname = pick(b.generator, b.files...)[1:]
		b.files = append(b.files, resolved)
	case tar.TypeChar:
		e.Devmajor = 1
		e.Devminor = 3
	case typeWhiteout:
		e = imagetest.File(path.Join(path.Dir(name), ".wh."+path.Base(name))[1:], "")
	}
	b.entries = append(b.entries, e)
	b.paths = append(b.paths, resolved)
	if kind == tar.TypeDir && b.oneIn(3) {
		b.addOpaqueMark(name, resolved)
	} else if b.oneIn(24) {
		b.addOpaqueMark(path.Dir(name), path.Dir(resolved))
	}
}

func (b *layerBuilder) addOpaqueMark(dir, resolved string) {
	const mark = ".wh..wh..opq"
	if b.reserve(path.Join(resolved, mark), tar.TypeReg) {
		b.entries = append(b.entries, imagetest.File(path.Join(dir, mark)[1:], ""))
	}
}

// reserve records the type of a path, and adds or omits the entries of its parents.
func (b *layerBuilder) reserve(name string, kind byte) bool {
	old := b.types[name]
	if old != 0 && (old != typeImplicitDir || kind != tar.TypeDir) && (old != typeWhiteout || kind == typeWhiteout) {
		return false
	}
	var missing []string
	for dir := path.Dir(name); dir != "/"; dir = path.Dir(dir) {
		switch b.types[dir] {
		case 0:
			missing = append(missing, dir)
		case tar.TypeDir, typeImplicitDir:
		default:
			return false
		}
	}
	for _, dir := range slices.Backward(missing) {
		b.types[dir] = typeImplicitDir
		if !b.oneIn(3) {
			b.types[dir] = tar.TypeDir
			b.entries = append(b.entries, b.entry(dir, tar.TypeDir))
		}
		b.dirs = append(b.dirs, dir)
		b.paths = append(b.paths, dir)
	}
	b.types[name] = kind
	return true
}

func (b *layerBuilder) linkTarget(link string) string {
	target := b.path()
	if len(b.dirs) > 0 && !b.oneIn(3) {
		target = pick(b.generator, b.dirs...)
		b.dirLinks = append(b.dirLinks, [2]string{link, target})
	}
	up := strings.Repeat("../", strings.Count(link, "/")-1)
	return pick(b.generator, target, up+target[1:], "../../"+up+target[1:]+"/")
}

func (g *generator) entry(name string, kind byte) imagetest.Entry {
	h := tar.Header{Name: pick(g, "", "", "./", "/") + name[1:], Typeflag: kind, Format: tar.FormatPAX}
	h.Uid = pick(g, 0, 0, 1000, 4242, 3_000_000)
	h.Gid = pick(g, 0, 0, 44, 1001, 3_000_000)
	h.Mode = pick[int64](g, 0o755, 0o755, 0o755, 0o644, 0o750, 0o700, 0o555, 0o1777, 0o2775, 0o4755, 0, g.Int64N(0o10000))
	past := time.Unix(g.Int64N(1_500_000_000), 0)
	h.ModTime = pick(g, past, past, past.Add(time.Duration(g.IntN(1e9))), time.Unix(0, 0), time.Unix(-1000, 0), time.Unix(7e9, 0))
	if (kind == tar.TypeReg || kind == tar.TypeDir || kind == tar.TypeLink) && g.oneIn(3) {
		h.PAXRecords = map[string]string{}
		for range 1 + g.IntN(2) {
			h.PAXRecords["SCHILY.xattr.user."+pick(g, "a", "b", "odd name%", "é")] = pick(g, "1", "2", "\x00\xff\n\"")
		}
	}
	return imagetest.Entry{Header: h}
}
