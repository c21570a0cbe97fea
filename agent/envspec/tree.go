package envspec

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

// Tree is the set of a project's files that a build receives. Names are slash-separated and relative to
// the workspace, or to the working directory if there is no workspace.
type Tree struct {
	Files map[string]string // paths on the local disk, by name
	Links map[string]string // targets of symbolic links, by name
}

// NewTree returns an empty tree.
func NewTree() Tree { return Tree{Files: map[string]string{}, Links: map[string]string{}} }

// Has reports whether the tree has a file with the given name.
func (t Tree) Has(name string) bool { return t.Files[name] != "" }

// Names returns the sorted names of the files and links that satisfy match.
func (t Tree) Names(match func(name string) bool) (names []string) {
	for _, entries := range []map[string]string{t.Files, t.Links} {
		for name := range maps.Keys(entries) {
			if match(name) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return names
}

// IsBelow reports whether name is inside the directory dir, which may be ".".
func IsBelow(name, dir string) bool {
	return dir == "." || len(name) > len(dir) && name[len(dir)] == '/' && strings.HasPrefix(name, dir)
}

// IsPackageDir reports whether dir has a file that declares a Python package.
func (t Tree) IsPackageDir(dir string) bool {
	return t.Has(path.Join(dir, "pyproject.toml")) || t.Has(path.Join(dir, "setup.py"))
}

// PackageDirs returns the sorted directories that satisfy IsPackageDir.
func (t Tree) PackageDirs() (dirs []string) {
	for name := range t.Files {
		if base := path.Base(name); base == "pyproject.toml" || base == "setup.py" {
			dirs = append(dirs, path.Dir(name))
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// digestBytes is the length of a digest. Only the files' owner could make two versions collide.
const digestBytes = 16

// Digest returns a digest of the values.
func Digest(values ...any) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", values))
	return hex.EncodeToString(sum[:digestBytes])
}

// ContentDigest returns a digest of the names and the contents of files and links. A name that is not in
// the tree counts as an absent file.
func (t Tree) ContentDigest(names ...string) (string, error) {
	var parts []string
	for _, name := range names {
		content := t.Links[name]
		if t.Has(name) {
			f, err := os.Open(t.Files[name])
			if err != nil {
				return "", err
			}
			h := sha256.New()
			_, err = io.Copy(h, f)
			if f.Close(); err != nil {
				return "", err
			}
			content = string(h.Sum(nil))
		}
		parts = append(parts, name, content)
	}
	return Digest(parts), nil
}
