package dirgen

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	largeFileBytes = 1 << 20 // smaller files share packs
	wideDirEntries = 256
	maxDepth       = 4

	// Each generated directory has these two entries, and no edit removes them.
	anchorFile = "anchor"
	anchorDir  = "anchor-dir"
)

var (
	names = []string{
		"a", "A", "a.b", "a-b", "a b", "a0", "b", "data", "-rf", ".hidden", "...", "x.tmp", "index.json", "log.json", "step-3",
		"line\nbreak", `back\slash`, `"quoted"`, "*", "100%", "12:30", "r\u00e9sum\u00e9", "re\u0301sume\u0301", "語",
		"\xff", "\xfe", "caf\xe9", "\ufffd", strings.Repeat("n", 101), strings.Repeat("n", 255),
	}
	fileModes = []fs.FileMode{0o644, 0o644, 0o644, 0o600, 0o640, 0o664, 0o666, 0o444, 0o400, 0o755, 0o700, 0o555}
	dirModes  = []fs.FileMode{0o755, 0o755, 0o755, 0o700, 0o750, 0o775, 0o555, 0o500, 0o777 | fs.ModeSticky, 0o775 | fs.ModeSetgid}
	// The times include the Unix epoch, which reproducible builds use, an earlier time and a future time.
	unusualTimes = []time.Time{time.Unix(0, 0), time.Unix(1, 0), time.Unix(-86400, 0), time.Unix(4_000_000_000, 999_999_999)}
)

// Config describes a set of generated directories. Each directory depends only on Seed and its own number.
type Config struct {
	Seed         uint64
	First, Count int // the numbers of the directories
	// Outside has absolute paths from CreateLinkTargets. Without them, no link leaves the parent directory.
	Outside []string
	// FinalPath is the absolute path of the parent directory when it is stored. If FinalPath is set, some links
	// have absolute targets in that directory. A directory that is renamed must keep its depth.
	FinalPath string
}

// CreateLinkTargets creates a directory for Config.Outside, unless that directory exists.
func CreateLinkTargets(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	return errors.Join(
		os.MkdirAll(filepath.Join(dir, "dir", "empty"), 0o755),
		os.WriteFile(filepath.Join(dir, "file"), []byte("a linked file\n"), 0o644),
		os.WriteFile(filepath.Join(dir, "dir", "tool"), []byte("a file of a linked directory\n"), 0o755),
		os.Symlink("tool", filepath.Join(dir, "dir", "link")),
	)
}

// Create creates the directory parent, with a subdirectory for each number. Any 20 consecutive numbers include
// large files, sparse files and directories with many entries.
func Create(parent string, c Config) error {
	if err := os.MkdirAll(parent, 0o755); err != nil {
		return err
	}
	return c.forEachDir(parent, 0, (*generator).create)
}

// Edit changes the directories of Create, or a copy of them. Rounds start at 1, and each round makes other changes.
func Edit(parent string, c Config, round int) error {
	return c.forEachDir(parent, round, (*generator).edit)
}

func (c Config) forEachDir(parent string, round int, change func(*generator)) error {
	parent, err := filepath.Abs(parent)
	if err != nil {
		return err
	}
	for number := c.First; number < c.First+c.Count; number++ {
		g := &generator{
			Config: c,
			Rand:   rand.New(rand.NewPCG(c.Seed, uint64(round)<<32|uint64(number))),
			top:    filepath.Join(parent, fmt.Sprintf("d%04d", number)),
			kind:   (number + round) % 20,
			modes:  map[string]fs.FileMode{},
		}
		change(g)
		g.applyDirModes()
		if g.err != nil {
			return g.err
		}
	}
	return nil
}

// generator changes one generated directory. All its paths are absolute.
type generator struct {
	Config
	*rand.Rand
	top     string
	kind    int                    // selects the expensive entries
	modes   map[string]fs.FileMode // of the directories, which stay writable until the end
	files   []string
	entries []string
	err     error // the first error
}

func (g *generator) check(err error) { g.err = cmp.Or(g.err, err) }

func pick[T any](g *generator, choices []T) T { return choices[g.IntN(len(choices))] }

func (g *generator) create() {
	g.addDir(g.top)
	g.addDir(filepath.Join(g.top, anchorDir))
	g.addFile(filepath.Join(g.top, anchorFile), g.randomBytes(10))
	for range 3 + g.IntN(12) {
		g.addEntry(g.newPath(g.top), 1)
	}
	g.addExpensiveEntries()
}

// newPath returns an unused path in dir.
func (g *generator) newPath(dir string) string {
	path := filepath.Join(dir, pick(g, names))
	if _, err := os.Lstat(path); err == nil {
		return filepath.Join(dir, fmt.Sprintf("entry%x", g.Uint64()))
	}
	return path
}

func (g *generator) addEntry(path string, depth int) {
	switch n := g.IntN(10); {
	case n < 2 && depth < maxDepth:
		g.addDir(path)
		for range g.IntN(6) {
			g.addEntry(g.newPath(path), depth+1)
		}
	case n < 6:
		g.addFile(path, g.randomBytes(pick(g, []int{0, 1, 100, 512, 4096, g.IntN(2000), g.IntN(70_000)})))
	case n < 7:
		g.addHardLink(path, pick(g, g.files))
	default:
		g.check(os.Symlink(g.linkTarget(path), path))
		g.entries = append(g.entries, path)
	}
}

func (g *generator) addExpensiveEntries() {
	switch g.kind {
	case 0, 1, 2:
		g.addFile(g.newPath(g.top), g.randomBytes(largeFileBytes-1+g.kind))
	case 3: // equal files share their data in a store, but not their attributes
		data := g.randomBytes(largeFileBytes + g.IntN(largeFileBytes))
		g.addFile(g.newPath(g.top), data)
		g.addFile(g.newPath(g.top), data)
		g.addHardLink(g.newPath(g.top), g.files[len(g.files)-1])
	case 4:
		g.addSparseFile(g.newPath(g.top), largeFileBytes-1)
	case 5:
		g.addSparseFile(g.newPath(g.top), 5*largeFileBytes+g.Int64N(largeFileBytes))
	case 6:
		g.addWideDir(g.newPath(g.top), wideDirEntries-g.IntN(2))
	case 7:
		g.addWideDir(g.newPath(g.top), wideDirEntries+1+g.IntN(2))
	}
}

func (g *generator) addDir(path string) {
	g.check(os.Mkdir(path, 0o700))
	g.modes[path] = pick(g, dirModes)
	g.entries = append(g.entries, path)
}

func (g *generator) addWideDir(path string, entries int) {
	g.addDir(path)
	for i := range entries {
		g.addFile(filepath.Join(path, fmt.Sprint("file", i)), g.randomBytes(g.IntN(100)))
	}
}

func (g *generator) addFile(path string, data []byte) {
	g.check(os.WriteFile(path, data, 0o600))
	g.setAttributes(path)
	g.files = append(g.files, path)
	g.entries = append(g.entries, path)
}

// addSparseFile adds a file that has data at its start, in its middle, at its end, or nowhere.
func (g *generator) addSparseFile(path string, size int64) {
	g.addFile(path, nil)
	g.modify(path, func(f *os.File) {
		g.check(f.Truncate(size))
		for _, offset := range []int64{0, size / 2, size - 100} {
			if g.IntN(2) == 0 {
				g.writeAt(f, 100, offset)
			}
		}
	})
	g.setAttributes(path)
}

func (g *generator) addHardLink(path, file string) {
	g.check(os.Link(file, path))
	g.files = append(g.files, path)
	g.entries = append(g.entries, path)
}

func (g *generator) linkTarget(link string) string {
	dir := filepath.Dir(link)
	anchor := pick(g, []string{anchorFile, anchorDir})
	switch n := g.IntN(12); {
	case n == 0:
		return pick(g, []string{"missing", "missing/below", "missing\xff", strings.Repeat("m/", 300) + "m"})
	case n == 1:
		return pick(g, []string{".", "..", filepath.Base(link)})
	case n == 2:
		return pick(g, []string{"./", ""}) + g.relative(dir, filepath.Join(g.top, anchorDir)) + "/"
	case n == 3:
		return g.relative(dir, g.top) + "/" + anchorDir + "/../" + anchorFile
	case n == 4 && g.FinalPath != "":
		return filepath.Join(g.FinalPath, filepath.Base(g.top), anchor)
	case n < 8 && len(g.Outside) > 0:
		target := filepath.Join(pick(g, g.Outside), pick(g, []string{"file", "dir", "missing"}))
		return pick(g, []string{target, g.relative(dir, target)})
	}
	return g.relative(dir, pick(g, g.entries))
}

func (g *generator) relative(dir, path string) string {
	relative, err := filepath.Rel(dir, path)
	g.check(err)
	return relative
}

// randomBytes returns data that is compressible or not.
func (g *generator) randomBytes(size int) []byte {
	data := make([]byte, size)
	mask := pick(g, []byte{0xff, 0x41})
	for i := range data {
		data[i] = byte(g.Uint32()) & mask
	}
	return data
}

func (g *generator) writeAt(f *os.File, size int, offset int64) {
	_, err := f.WriteAt(g.randomBytes(size), offset)
	g.check(err)
}

func (g *generator) setAttributes(file string) {
	g.check(os.Chmod(file, pick(g, fileModes)))
	g.setTime(file)
}

func (g *generator) setTime(file string) {
	modified := time.Unix(1_500_000_000+g.Int64N(200_000_000), g.Int64N(1e9))
	if g.IntN(20) == 0 {
		modified = pick(g, unusualTimes)
	}
	g.check(os.Chtimes(file, modified, modified))
}

// modify calls change with the open file, which may be read-only. The file keeps its inode and its mode.
func (g *generator) modify(path string, change func(*os.File)) {
	info, err := os.Stat(path)
	if g.check(err); err != nil {
		return
	}
	g.check(os.Chmod(path, 0o600))
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if g.check(err); err != nil {
		return
	}
	change(f)
	g.check(errors.Join(f.Chmod(info.Mode()), f.Close()))
}

func (g *generator) applyDirModes() {
	for dir, mode := range g.modes {
		g.check(os.Chmod(dir, mode))
	}
}
