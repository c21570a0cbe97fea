package image

import (
	"cmp"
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

// node is a file or a directory of a tree. The hard links to a file are the same node.
type node struct {
	*member
	metadata metadata
	children map[string]*node // nil unless the node is a directory
	isOpaque bool             // the directory hides the entries of lower layers
}

// metadata starts as that of the node's member. A hard link changes it, while the member stays as its layer has it.
type metadata struct {
	mode       fs.FileMode
	modified   int64
	attributes string
}

func newNode(m *member) *node {
	n := &node{member: m, metadata: metadata{m.Mode, m.Modified, m.Attributes}}
	if m.Mode.IsDir() {
		n.children = map[string]*node{}
	}
	return n
}

var (
	implicitDir = &member{Mode: fs.ModeDir | 0o755} // a parent that its layer does not list
	whiteout    = &member{Mode: fs.ModeIrregular}
)

// flatten applies layers from the bottom up. Like Docker's storage driver overlay2, it unpacks each layer to a tree of its own,
// and then merges that tree with the lower ones. A path in a layer therefore follows only the symbolic links of that layer.
func flatten(layers [][]member) (*node, error) {
	root := newNode(implicitDir)
	for _, layer := range layers {
		upper := newNode(implicitDir)
		for i := range layer {
			if err := upper.add(&layer[i], root); err != nil {
				return nil, fmt.Errorf("%q: %w", layer[i].Name, err)
			}
		}
		upper.isOpaque = false // an overlay ignores the mark on its root
		root.merge(upper)
	}
	return root, nil
}

// merge applies a directory of a layer to dir.
func (dir *node) merge(upper *node) {
	dir.metadata = upper.metadata
	if upper.isOpaque {
		clear(dir.children)
	}
	for name, child := range upper.children {
		switch lower := dir.children[name]; {
		case child.member == whiteout:
			delete(dir.children, name)
		case child.children == nil:
			dir.children[name] = child
		case lower == nil || lower.children == nil:
			dir.children[name] = newNode(implicitDir)
			fallthrough
		default:
			dir.children[name].merge(child)
		}
	}
}

func isSlash(r rune) bool { return r == '/' }

// add unpacks m in the tree of its layer. lower is the root of the merged lower layers.
func (root *node) add(m *member, lower *node) error {
	parent, base := path.Split(m.Name)
	if base == "" || strings.Contains(parent, "/"+whiteoutPrefix) {
		return nil
	}
	dir, err := root.openDir(parent, true)
	if err != nil {
		return err
	}
	hidden, isWhiteout := strings.CutPrefix(base, whiteoutPrefix)
	switch old := dir.children[base]; {
	case base == opaqueName:
		dir.isOpaque = true
	case isWhiteout && dir.children[hidden] != nil: // a whiteout does not affect its own layer
		dir.children[hidden].isOpaque = true
	case isWhiteout:
		dir.children[hidden] = newNode(whiteout)
	case m.IsHardLink:
		target := cmp.Or(root.findFile(m.Link), lower.findFile(m.Link))
		if target == nil {
			return fmt.Errorf("the target %q of the hard link is missing or is a directory", m.Link)
		}
		dir.children[base] = target
		return target.applyHardLink(m)
	case m.Mode.IsDir() && old != nil && old.children != nil:
		old.metadata = newNode(m).metadata
	default:
		dir.children[base] = newNode(m)
	}
	return nil
}

// applyHardLink gives a regular file the metadata of a link to it, as unpacking the link would.
func (n *node) applyHardLink(link *member) error {
	if !n.Mode.IsRegular() {
		return nil
	}
	n.metadata = metadata{link.Mode, link.Modified, mergeAttributes(n.metadata.attributes, link.Attributes)}
	if len(n.metadata.attributes) > maxAttributesBytes {
		return errors.New("the file has too many extended attributes")
	}
	return nil
}

// findFile returns nil if name is missing or is a directory.
func (root *node) findFile(name string) *node {
	parent, base := path.Split(name)
	dir, err := root.openDir(parent, false)
	if err != nil {
		return nil
	}
	target := dir.children[base]
	if target == nil || target.children != nil || target.member == whiteout {
		return nil
	}
	return target
}

// openDir returns the directory at a path, and can create the missing directories. Symbolic links cannot leave root.
func (root *node) openDir(name string, create bool) (*node, error) {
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
			if !create {
				return nil, fs.ErrNotExist
			}
			created := newNode(implicitDir)
			created.metadata.mode |= dir.metadata.mode & fs.ModeSetgid // as with mkdir
			created.isOpaque = next != nil                             // the replaced entry has hidden the lower layers
			dir.children[element] = created
			stack = append(stack, created)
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
	e.Mode = dirtree.StoredMode(n.metadata.mode)
	e.Modified = n.metadata.modified
	e.Xattrs = n.metadata.attributes
	if e.Mode != n.metadata.mode {
		e.Xattrs += encodeMode(n.metadata.mode)
	}
	entries = append(entries, e)
	var err error
	for _, child := range slices.Sorted(maps.Keys(n.children)) {
		if entries, err = n.children[child].appendEntries(entries, name+"/"+child); err != nil {
			return nil, err
		}
	}
	return entries, nil
}
