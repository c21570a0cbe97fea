package image

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"llmos/transport/dirtree"
)

// This file applies layers to a tree in memory. No name of a layer reaches a system call, so no layer can write outside
// the image's root.

// Names by which a layer deletes the entries of lower layers. See layer.md in the OCI image specification.
const (
	whiteoutPrefix = ".wh."
	opaqueName     = ".wh..wh..opq"
)

const (
	maxSymlinks  = 40  // in one path, as in Linux
	maxDepth     = 400 // nested directories
	maxNameBytes = 255
	maxPathBytes = 3500 // leaves room for the directory in which a node unpacks the image
)

// member is one entry of a layer's archive. Gob encodes the exported fields.
type member struct {
	Name       string // clean and absolute
	Mode       fs.FileMode
	Link       string // the target of a symbolic link or a hard link
	IsHardLink bool
	Size       int64
	Modified   int64
	Attributes string
	// StoredAt is the path under which the stored image has the file's data, or "" if a later entry has replaced the file.
	StoredAt string

	data *dirtree.Entry // nil if the data is not available
}

// node is a file or a directory of the flattened tree. The hard links to a file are the same node.
type node struct {
	*member
	children map[string]*node // nil unless the node is a directory
}

func newDir(m *member) *node { return &node{member: m, children: map[string]*node{}} }

// implicitDir describes a directory that no layer lists.
var implicitDir = &member{Mode: fs.ModeDir | 0o755}

// flatten applies layers from the bottom up.
func flatten(layers [][]member) (*node, error) {
	root := newDir(implicitDir)
	for _, layer := range layers {
		for _, m := range layer { // a whiteout does not affect its own layer, wherever the archive has it
			root.applyWhiteout(m.Name)
		}
		for i := range layer {
			if err := root.add(&layer[i]); err != nil {
				return nil, fmt.Errorf("%q: %w", layer[i].Name, err)
			}
		}
	}
	return root, nil
}

func (root *node) applyWhiteout(name string) {
	parent, base := path.Split(name)
	hidden, isWhiteout := strings.CutPrefix(base, whiteoutPrefix)
	if !isWhiteout {
		return
	}
	dir := root
	for element := range strings.FieldsFuncSeq(parent, isSlash) {
		if dir = dir.children[element]; dir == nil {
			return
		}
	}
	if base == opaqueName {
		clear(dir.children)
	}
	delete(dir.children, hidden)
}

func isSlash(r rune) bool { return r == '/' }

func (root *node) add(m *member) error {
	parent, base := path.Split(m.Name)
	if base == "" || strings.Contains(parent, "/"+whiteoutPrefix) {
		return nil
	}
	dir, err := root.openDir(parent)
	if err != nil || strings.HasPrefix(base, whiteoutPrefix) {
		return err
	}
	switch old := dir.children[base]; {
	case m.IsHardLink:
		target, err := root.find(m.Link)
		if err != nil {
			return err
		}
		dir.children[base] = target
	case !m.Mode.IsDir():
		dir.children[base] = &node{member: m}
	case old != nil && old.children != nil:
		old.member = m
	default:
		dir.children[base] = newDir(m)
	}
	return nil
}

// find returns the target of a hard link.
func (root *node) find(name string) (*node, error) {
	parent, base := path.Split(name)
	dir, err := root.openDir(parent)
	if err != nil {
		return nil, err
	}
	target := dir.children[base]
	if target == nil || target.children != nil {
		return nil, fmt.Errorf("the target %q of the hard link is missing or is a directory", name)
	}
	return target, nil
}

// openDir returns the directory at a path, and creates the missing directories. Symbolic links cannot leave root.
func (root *node) openDir(name string) (*node, error) {
	stack := []*node{root}
	rest := strings.FieldsFunc(name, isSlash)
	for links := 0; len(rest) > 0; {
		element, dir := rest[0], stack[len(stack)-1]
		rest = rest[1:]
		switch next := dir.children[element]; {
		case element == ".":
		case element == "..":
			stack = stack[:max(len(stack)-1, 1)]
		case len(stack) > maxDepth:
			return nil, fmt.Errorf("the path has more than %d directories", maxDepth)
		case next != nil && next.children != nil:
			stack = append(stack, next)
		case next == nil || next.Mode&fs.ModeSymlink == 0:
			dir.children[element] = newDir(implicitDir)
			stack = append(stack, dir.children[element])
		case links == maxSymlinks:
			return nil, errors.New("the path has a loop of symbolic links")
		default:
			links++
			rest = append(strings.FieldsFunc(next.Link, isSlash), rest...)
			if path.IsAbs(next.Link) {
				stack = stack[:1]
			}
		}
	}
	return stack[len(stack)-1], nil
}

// appendEntries adds n and everything below it, and sets StoredAt. It omits devices and named pipes. A file whose data
// is not available gets no location.
func (n *node) appendEntries(entries []dirtree.Entry, name string) ([]dirtree.Entry, error) {
	if len(name) > maxPathBytes || len(path.Base(name)) > maxNameBytes || strings.ContainsRune(name, 0) {
		return nil, fmt.Errorf("the path %.300q is too long or invalid", strings.TrimPrefix(name, rootName))
	}
	e := dirtree.Entry{}
	switch n.Mode.Type() {
	case 0:
		if n.StoredAt == "" {
			n.StoredAt = name
		}
		if n.data != nil {
			e = *n.data
		}
		e.Size = n.Size
		e.Link = n.StoredAt // makes the names of the file hard links
	case fs.ModeSymlink:
		e.Link = n.Link
	case fs.ModeDir:
	default:
		return entries, nil
	}
	e.Path = name
	e.Mode = n.Mode
	e.Modified = n.Modified
	e.Xattrs = n.Attributes
	entries = append(entries, e)
	var err error
	for _, child := range slices.Sorted(maps.Keys(n.children)) {
		if entries, err = n.children[child].appendEntries(entries, name+"/"+child); err != nil {
			return nil, err
		}
	}
	return entries, nil
}
