package project

import (
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/transport/dirtree"
)

// This file tells a user's edits from the files that a job writes to the same directory.

var (
	programExtensions = []string{".py", ".pyx", ".sh", ".bash", ".r", ".R", ".jl", ".lua", ".pl", ".js", ".ts", ".go", ".rs",
		".c", ".cc", ".cpp", ".cu", ".h"}
	configExtensions = []string{".yaml", ".yml", ".toml", ".cfg", ".ini", ".gin"}
)

// A Change is the latest change of a file.
type Change struct {
	Path string
	Time time.Time
}

// IsProgram reports whether the file is source code, which jobs rarely write.
func (c Change) IsProgram() bool { return slices.Contains(programExtensions, filepath.Ext(c.Path)) }

// IsSettings reports whether the file is a configuration file.
func (c Change) IsSettings() bool { return slices.Contains(configExtensions, filepath.Ext(c.Path)) }

// Paths returns the paths of the snapshot's entries, relative to its directory.
func (s *Snapshot) Paths() (names []string) {
	for _, e := range s.Listing.Entries[1:] {
		names = append(names, e.Path)
	}
	return names
}

// ChangesSince returns the files among names that have changed after a time. A name can be relative to dir.
func ChangesSince(dir string, names []string, since time.Time) (changes []Change) {
	for _, name := range names {
		file := name
		if !filepath.IsAbs(file) {
			file = filepath.Join(dir, name)
		}
		info, err := os.Stat(file)
		if err != nil || info.IsDir() {
			continue
		}
		if changed := dirtree.ChangeTime(file, info); changed.After(since) {
			changes = append(changes, Change{Path: name, Time: changed})
		}
	}
	return changes
}
