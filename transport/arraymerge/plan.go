// Package arraymerge combines the outputs of an array's indices, or of a role's tasks, in one directory. The
// caller learns of each path that has different content in several parts.
package arraymerge

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/util/humanize"
	"llmos/transport/chunk"
)

// Part is the output of one index.
type Part struct {
	Index    int32
	Version  uint64
	Manifest *chunk.Manifest
}

// File is a file that the directory gets.
type File struct {
	Part  int // position in the list of parts
	Entry int // position in the part's manifest
	// Relative to the directory. The manifest of packed content lists packs instead of files, and
	// a pack has no path.
	Path string
}

// Conflicts counts the paths that several indices have written with different content.
type Conflicts struct {
	paths   map[string]bool
	example string
}

func (c *Conflicts) add(name string) {
	if c.paths == nil {
		c.paths = map[string]bool{}
		c.example = name
	}
	c.paths[name] = true
}

// Describe names the conflicting paths for a message, or returns "" if there are no conflicts.
func (c *Conflicts) Describe() string {
	if len(c.paths) == 0 {
		return ""
	}
	return fmt.Sprintf("%s with different content, such as %q", humanize.Plural(len(c.paths), "path"), c.example)
}

// Merger combines parts.
type Merger struct {
	Parts   []Part // sorted by index
	ByIndex bool   // each index gets its own directory
	// Includes, if set, selects files by their position among the given number of files of their part.
	Includes  func(part, file, files int) bool
	Conflicts Conflicts
}

// newestFirst returns the positions of the parts in their order of precedence.
func (m *Merger) newestFirst() []int {
	order := make([]int, len(m.Parts))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Compare(m.Parts[b].Version, m.Parts[a].Version) })
	return order
}

// dirOf returns the directory that gets the files of a part.
func (m *Merger) dirOf(part int) string {
	if m.ByIndex {
		return strconv.Itoa(int(m.Parts[part].Index))
	}
	return "."
}

// pathOf returns the path of an entry in the directory. A part that is a single file keeps its name.
func (m *Merger) pathOf(part int, e chunk.Entry) string {
	_, below, isBelow := strings.Cut(e.Path, "/")
	if !isBelow && !e.Dir {
		below = e.Path
	}
	return path.Join(m.dirOf(part), below)
}

// Plan returns the files that the directory gets, in the order of the parts and their manifests. It needs
// only the manifests, so the caller can skip the download of all other files.
func (m *Merger) Plan() (files []File) {
	taken := map[string]File{}
	for _, part := range m.newestFirst() {
		manifest := m.Parts[part].Manifest
		isPacked := manifest.IsPacked()
		hidden := map[string]bool{} // directories in whose place a newer part has a file
		isExcluded := m.excludedEntries(part)
		for i, e := range manifest.Entries {
			f := File{Part: part, Entry: i}
			if !isPacked {
				f.Path = m.pathOf(part, e)
			}
			newer, isTaken := taken[f.Path]
			switch {
			case isExcluded[i]:
				continue
			case isPacked:
			case hidden[path.Dir(f.Path)]:
				hidden[f.Path] = true
				continue
			case isTaken && m.isSame(newer, f):
				continue
			case isTaken:
				m.Conflicts.add(f.Path)
				hidden[f.Path] = true
				continue
			default:
				taken[f.Path] = f
			}
			if !e.Dir {
				files = append(files, f)
			}
		}
	}
	slices.SortFunc(files, func(a, b File) int { return cmp.Or(cmp.Compare(a.Part, b.Part), cmp.Compare(a.Entry, b.Entry)) })
	return files
}

// FindRepeatedPath returns a path at which one part has a file and another part has any entry, or "". No part
// may be packed.
func (m *Merger) FindRepeatedPath() string {
	isDir := map[string]bool{}
	for part, p := range m.Parts {
		for _, e := range p.Manifest.Entries {
			name := m.pathOf(part, e)
			if wasDir, isTaken := isDir[name]; isTaken && !(wasDir && e.Dir) {
				return name
			}
			isDir[name] = e.Dir
		}
	}
	return ""
}

// excludedEntries returns the files of a part that m.Includes rejects.
func (m *Merger) excludedEntries(part int) map[int]bool {
	if m.Includes == nil {
		return nil
	}
	var entries []int
	for i, e := range m.Parts[part].Manifest.Entries {
		if !e.Dir {
			entries = append(entries, i)
		}
	}
	excluded := map[int]bool{}
	for file, entry := range entries {
		excluded[entry] = !m.Includes(part, file, len(entries))
	}
	return excluded
}

// isSame reports whether two entries are both directories, or files with the same data.
func (m *Merger) isSame(a, b File) bool {
	first, second := m.Parts[a.Part].Manifest, m.Parts[b.Part].Manifest
	if first.Entries[a.Entry].Dir || second.Entries[b.Entry].Dir {
		return first.Entries[a.Entry].Dir == second.Entries[b.Entry].Dir
	}
	return first.HasChunkHashes() && second.HasChunkHashes() && first.FileSum(a.Entry) == second.FileSum(b.Entry)
}

// Select returns the entries of each part that files names. The set of a part without such a file is nil.
func (m *Merger) Select(files []File) []map[int]bool {
	selected := make([]map[int]bool, len(m.Parts))
	for _, f := range files {
		if selected[f.Part] == nil {
			selected[f.Part] = map[int]bool{}
		}
		selected[f.Part][f.Entry] = true
	}
	return selected
}
