package dirtree

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strconv"

	"llmos/proto/util/humanize"
)

// This file combines trees, such as the outputs of an array's indices or of a role's tasks.

// A Merger builds one directory from several trees. The first entry with a path keeps the path.
type Merger struct {
	Tree
	positions map[string]int
}

// NewMerger returns a Merger for a directory with the given name.
func NewMerger(name string) *Merger {
	return &Merger{Name: name, positions: map[string]int{}}
}

// Find returns the entry with the given path, or nil. The result is valid until the next call to Add.
func (m *Merger) Find(name string) *Entry {
	if at, exists := m.positions[name]; exists {
		return &m.Entries[at]
	}
	return nil
}

// Add adds the entries of t to the directory dir. A tree that is a single file keeps its name there.
//
// Add calls conflict for each entry whose path is taken by other content. conflict returns a free path for the
// entry, or "" to omit it. A nil conflict omits all such entries, and compares no data.
// Add returns the entries that it has added, with their new paths.
func (m *Merger) Add(dir string, t *Tree, conflict func(e *Entry) string) (added []Entry, err error) {
	if !t.IsDir() {
		dir = joinPath(dir, t.Name)
	}
	start := len(m.Entries)
	dirs := map[string]string{} // the new paths of the directories that are not omitted
	for _, e := range t.Entries {
		from := e.Path
		e.Path = dir
		if from != "." {
			parent, isAdded := dirs[parentOf(from)]
			if !isAdded {
				continue
			}
			e.Path = joinPath(parent, path.Base(from))
		}
		if old := m.Find(e.Path); old == nil {
			m.Put(e)
		} else if conflict == nil && (!old.Mode.IsDir() || !e.Mode.IsDir()) {
			continue
		} else if isSame, err := haveSameContent(old, &e); err != nil {
			return nil, err
		} else if !isSame {
			if e.Path = conflict(&e); e.Path == "" {
				continue
			}
			m.Put(e)
		}
		if e.Mode.IsDir() {
			dirs[from] = e.Path
		}
	}
	return slices.Clone(m.Entries[start:]), nil
}

// Put adds or replaces one entry, and creates its missing parents.
func (m *Merger) Put(e Entry) {
	if old := m.Find(e.Path); old != nil {
		*old = e
		return
	}
	if e.Path != "." {
		m.addDir(parentOf(e.Path))
	}
	m.positions[e.Path] = len(m.Entries)
	m.Entries = append(m.Entries, e)
}

// Part returns a tree with some of the entries, and with their directories.
func (m *Merger) Part(entries []Entry) *Tree {
	part := NewMerger(m.Name)
	part.Put(m.Entries[0])
	for _, e := range entries {
		part.Put(e)
	}
	for i, e := range part.Entries {
		part.Entries[i] = *m.Find(e.Path)
	}
	return &part.Tree
}

func (m *Merger) addDir(dir string) {
	if m.Find(dir) == nil {
		m.Put(Entry{Path: dir, Mode: fs.ModeDir | 0o755})
	}
}

// haveSameContent reports whether two entries are both directories, links with one target, or files with the same data.
func haveSameContent(a, b *Entry) (bool, error) {
	switch {
	case a.Mode.Type() != b.Mode.Type(), a.Size != b.Size:
		return false, nil
	case a.Size == 0:
		return !a.IsSymlink() || a.Link == b.Link, nil
	}
	first, second := a.Content.Manifest(), b.Content.Manifest()
	if a.IsWholeFile() && b.IsWholeFile() && first.HasSameFile(int(a.File), second, int(b.File)) {
		return true, nil
	}
	return HaveSameData(a.Open(), b.Open())
}

// HaveSameData reports whether two readers return the same bytes.
func HaveSameData(a, b io.Reader) (bool, error) {
	var first, second bytes.Buffer
	for {
		first.Reset()
		second.Reset()
		if _, err := first.ReadFrom(io.LimitReader(a, 64<<10)); err != nil {
			return false, err
		}
		if _, err := second.ReadFrom(io.LimitReader(b, 64<<10)); err != nil {
			return false, err
		}
		if isEqual := bytes.Equal(first.Bytes(), second.Bytes()); !isEqual || first.Len() == 0 {
			return isEqual, nil
		}
	}
}

// ArrayPart is the output of one index of an array.
type ArrayPart struct {
	Index   int32
	Version uint64
	Tree    *Tree
	Added   []Entry // set by MergeArray: the entries that the directory has from this part
}

// MergeArray combines the outputs of an array's indices. A newer version takes precedence. With byIndex, each index gets
// its own directory. conflicts describes the paths that several indices have written with different content, or is empty.
func MergeArray(name string, parts []ArrayPart, byIndex bool) (m *Merger, conflicts string, err error) {
	m = NewMerger(name)
	order := make([]*ArrayPart, len(parts))
	for i := range parts {
		order[i] = &parts[i]
	}
	slices.SortFunc(order, func(a, b *ArrayPart) int { return cmp.Compare(b.Version, a.Version) })
	paths := map[string]bool{}
	var example string
	for _, p := range order {
		dir := "."
		if byIndex {
			dir = strconv.Itoa(int(p.Index))
		}
		p.Added, err = m.Add(dir, p.Tree, func(e *Entry) string {
			paths[e.Path] = true
			example = cmp.Or(example, e.Path)
			return ""
		})
		if err != nil {
			return nil, "", err
		}
	}
	m.addDir(".")
	if len(paths) > 0 {
		conflicts = fmt.Sprintf("%s with different content, such as %q", humanize.Plural(len(paths), "path"), example)
	}
	return m, conflicts, nil
}
