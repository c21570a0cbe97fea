package dirtree

import (
	"path"
	"strings"
)

// This file resolves the symbolic links of a tree.

// maxLinkHops limits a chain of links, as on Linux.
const maxLinkHops = 40

// IsInnerLink reports whether a link at name with the given target stays in the tree. Such a target has ".."
// only at its start, so a chain of inner links cannot leave the tree either.
func IsInnerLink(name, target string) bool {
	depth := strings.Count(name, "/")
	hasName := false
	for element := range strings.SplitSeq(target, "/") {
		switch {
		case element != "..":
			hasName = hasName || element != "." && element != ""
		case hasName || depth == 0:
			return false
		default:
			depth--
		}
	}
	return target != "" && !path.IsAbs(target)
}

// Resolve follows the inner links in a path. find returns the entry with a path, or nil. If the path does not
// resolve, the entry is nil, and missing is the path that find lacks.
func Resolve(name string, find func(name string) *Entry) (e *Entry, missing string) {
	resolved := "."
	for hops, rest := 0, name; rest != ""; {
		var element string
		element, rest, _ = strings.Cut(rest, "/")
		next := path.Join(resolved, element)
		switch e = find(next); {
		case e == nil, hops > maxLinkHops, e.IsSymlink() && !IsInnerLink(next, e.Link):
			return nil, path.Join(next, rest)
		case e.IsSymlink():
			rest = path.Join(resolved, e.Link, rest)
			resolved = "."
			hops++
		default:
			resolved = next
		}
	}
	return e, ""
}

// FollowFileLinks replaces each link to a regular file of the tree with that file, so that a selection of the
// entries needs no others.
func (t *Tree) FollowFileLinks() {
	var find func(string) *Entry
	files := map[int]Entry{}
	for i, e := range t.Entries {
		if !e.IsSymlink() {
			continue
		}
		if find == nil {
			find = t.finder()
		}
		if target, _ := Resolve(e.Path, find); target != nil && target.Mode.IsRegular() {
			files[i] = *target
		}
	}
	for i, file := range files {
		file.Path = t.Entries[i].Path
		t.Entries[i] = file
	}
}

// finder returns an argument for Resolve.
func (t *Tree) finder() func(name string) *Entry {
	entries := make(map[string]*Entry, len(t.Entries))
	for i := range t.Entries {
		entries[t.Entries[i].Path] = &t.Entries[i]
	}
	return func(name string) *Entry { return entries[name] }
}
