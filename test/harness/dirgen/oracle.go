package dirgen

import (
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// Listing has the entries below a directory, by relative path.
type Listing map[string]Entry

// Entry has the properties that a copy must keep. They exclude the times of directories and of symbolic links.
type Entry struct {
	Mode   fs.FileMode
	Target string // of a symbolic link

	// The other fields describe a regular file.
	Size       int64
	Hash       [sha256.Size]byte
	ModifiedNS int64
	FirstLink  string // the first path with the same inode; empty for the copy of a link's target, which can share an inode
	DiskBytes  int64
}

// Rules has the documented differences between a route and a plain copy. The zero value is a plain copy, and
// describes volumes and written files.
type Rules struct {
	// FollowsOuterLinks replaces a link that leaves the directory with a copy of its target. A link that returns to
	// the directory gets the direct, relative path of its target.
	FollowsOuterLinks bool
	// OmitsDanglingOuterLinks omits a link that leaves the directory and has no target.
	OmitsDanglingOuterLinks bool
	// WorkDir, if set, is a task's working directory. A link to a file elsewhere in WorkDir becomes a copy.
	WorkDir string
	// CheckpointDir, if set, contains the directory. An absolute link into CheckpointDir becomes relative.
	CheckpointDir string
}

// PushRules returns the rules of pushes and outputs.
func PushRules() Rules { return Rules{FollowsOuterLinks: true} }

// CodeRules returns the rules of code snapshots.
func CodeRules() Rules { return Rules{FollowsOuterLinks: true, OmitsDanglingOuterLinks: true} }

// CheckpointRules returns the rules of the checkpoints of a task with the given working directory and checkpoint.path.
func CheckpointRules(workDir, path string) Rules {
	return Rules{WorkDir: workDir, CheckpointDir: filepath.Join(workDir, path)}
}

// Read lists a directory as it is.
func Read(dir string) (Listing, error) { return Rules{}.Expect(dir) }

// Expect returns the listing that a copy of the directory must have.
func (r Rules) Expect(dir string) (Listing, error) {
	top, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	top, err = filepath.EvalSymlinks(top)
	if err != nil {
		return nil, err
	}
	reader := &reader{Rules: r, listing: Listing{}}
	return reader.listing, reader.addTree(top, ".")
}

type reader struct {
	Rules
	listing Listing
}

// addTree lists the file or directory top under the given name.
func (r *reader) addTree(top, topName string) error {
	firstLinks := map[uint64]string{}
	return filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		name := filepath.Join(topName, path[len(top):])
		switch {
		case err != nil || name == ".":
			return err
		case info.Mode()&fs.ModeSymlink != 0:
			return r.addLink(top, path, name)
		case !info.Mode().IsRegular():
			r.listing[name] = Entry{Mode: info.Mode()}
			return nil
		}
		stat := info.Sys().(*syscall.Stat_t)
		if firstLinks[stat.Ino] == "" && topName == "." {
			firstLinks[stat.Ino] = name
		}
		hash, err := hashFile(path)
		r.listing[name] = Entry{
			Mode:       info.Mode(),
			Size:       info.Size(),
			Hash:       hash,
			ModifiedNS: info.ModTime().UnixNano(),
			FirstLink:  firstLinks[stat.Ino],
			DiskBytes:  stat.Blocks * 512,
		}
		return err
	})
}

func (r *reader) addLink(top, path, name string) error {
	target, err := os.Readlink(path)
	if err != nil {
		return err
	}
	resolved, resolveErr := filepath.EvalSymlinks(path)
	switch {
	case isDirectInnerLink(top, path, target):
	case r.CheckpointDir != "" && isWithin(target, r.CheckpointDir):
		target, err = filepath.Rel(filepath.Dir(path), target)
	case resolveErr != nil:
		if r.OmitsDanglingOuterLinks {
			return nil
		}
	case isWithin(resolved, top):
		if r.FollowsOuterLinks {
			target, err = filepath.Rel(filepath.Dir(path), resolved)
		}
	case r.FollowsOuterLinks, r.WorkDir != "" && isWithin(resolved, r.WorkDir) && isRegular(resolved):
		return r.addTree(resolved, name)
	}
	r.listing[name] = Entry{Mode: fs.ModeSymlink, Target: target}
	return err
}

// isDirectInnerLink reports whether a link's target is a relative path below top, with ".." only at its start.
func isDirectInnerLink(top, link, target string) bool {
	rest := target + "/"
	for strings.HasPrefix(rest, "../") || strings.HasPrefix(rest, "./") {
		_, rest, _ = strings.Cut(rest, "/")
	}
	return !filepath.IsAbs(target) && !strings.Contains(rest, "/../") && isWithin(filepath.Join(filepath.Dir(link), target), top)
}

func isRegular(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

func hashFile(path string) (sum [sha256.Size]byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return sum, err
	}
	defer f.Close()
	hash := sha256.New()
	_, err = io.Copy(hash, f)
	return [sha256.Size]byte(hash.Sum(nil)), err
}

// AsInput returns the listing that an input must have, for a comparison with got. Each entry of an input can be
// read-only. A large file can be a link to a node's stored copy, which has all read permissions.
func (l Listing) AsInput(got Listing) Listing {
	want := Listing{}
	for name, e := range l {
		readOnly := e.Mode &^ 0o222
		if mode := got[name].Mode; mode == readOnly || mode == readOnly|0o444 && e.Size >= largeFileBytes {
			e.Mode = mode
		}
		want[name] = e
	}
	return want
}

// A Difference describes one property of one entry.
type Difference struct {
	Path      string
	Property  string
	Got, Want string
}

func (d Difference) String() string {
	return fmt.Sprintf("%q has the %s %s, want %s", d.Path, d.Property, d.Got, d.Want)
}

// Diff returns the first difference of each entry, sorted by path.
func Diff(got, want Listing) []Difference {
	all := Listing{}
	maps.Copy(all, got)
	maps.Copy(all, want)
	var differences []Difference
	for _, name := range slices.Sorted(maps.Keys(all)) {
		add := func(property, format string, got, want any) {
			differences = append(differences, Difference{name, property, fmt.Sprintf(format, got), fmt.Sprintf(format, want)})
		}
		switch g, w := got[name], want[name]; {
		case got.typeOf(name) != want.typeOf(name):
			add("type", "%s", got.typeOf(name)+g.arrow(), want.typeOf(name)+w.arrow())
		case g.Target != w.Target:
			add("target", "%q", g.Target, w.Target)
		case g.Size != w.Size:
			add("size", "%d", g.Size, w.Size)
		case g.Hash != w.Hash:
			add("hash", "%.4x", g.Hash, w.Hash)
		case g.Mode != w.Mode:
			add("mode", "%v", g.Mode, w.Mode)
		case g.ModifiedNS != w.ModifiedNS:
			add("time", "%d", g.ModifiedNS, w.ModifiedNS)
		case g.FirstLink != w.FirstLink && w.FirstLink != "":
			add("first hard link", "%q", g.FirstLink, w.FirstLink)
		case w.Size > largeFileBytes/2 && w.DiskBytes < w.Size/8 && g.DiskBytes > g.Size/2:
			add("allocated size", "%d", g.DiskBytes, w.DiskBytes)
		}
	}
	return differences
}

// arrow formats the target of a symbolic link.
func (e Entry) arrow() string {
	if e.Target == "" {
		return ""
	}
	return fmt.Sprintf(" -> %q", e.Target)
}

func (l Listing) typeOf(name string) string {
	switch e, exists := l[name]; {
	case !exists:
		return "none"
	case e.Mode.IsDir():
		return "directory"
	case e.Mode.IsRegular():
		return "file"
	case e.Mode&fs.ModeSymlink != 0:
		return "link"
	}
	return "special file"
}

// Compare returns an error that summarizes the differences, or nil if there are none.
func Compare(got, want Listing) error {
	const examplesPerProperty = 4
	differences := Diff(got, want)
	if len(differences) == 0 {
		return nil
	}
	counts := map[string]int{}
	var examples strings.Builder
	for _, d := range differences {
		if counts[d.Property]++; counts[d.Property] <= examplesPerProperty {
			examples.WriteString("\n" + d.String())
		}
	}
	return fmt.Errorf("%d of %d entries differ (%v), for example:%s", len(differences), len(want), counts, &examples)
}
