package savetree

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// DoneMarker is the name of a file that marks its directory as a finished checkpoint.
const DoneMarker = ".done"

// maxLinkHops limits a chain of symbolic links.
const maxLinkHops = 8

// Compose returns the manifest of the merged tree x, or of only the file or directory top if top is
// not empty. parts holds the manifests of the merged parts. A manifest cannot list links, so a link to
// a file in the tree becomes a copy of that file, and other links are omitted.
func (x *Index) Compose(parts []*chunk.Manifest, top string) (*chunk.Manifest, []chunk.Origin, error) {
	files := x.FilesByPath()
	name := x.Name
	if top != "" {
		name = path.Base(top)
	}
	pieces := map[string]chunk.Piece{}
	for _, f := range files {
		to := path.Join(name, f.Path)
		if top != "" {
			if !IsWithin(f.Path, top) || f.Path == path.Join(top, DoneMarker) {
				continue
			}
			to = name + f.Path[len(top):]
		}
		piece := chunk.Piece{Path: to, Mode: f.Mode.Perm()}
		if !f.Mode.IsDir() {
			target, isFile := followLinks(f, files)
			if !isFile {
				continue
			}
			piece.Mode = target.Mode.Perm()
			piece.From = parts[target.Part]
			var found bool
			if piece.File, found = piece.From.FindFile(target.Stored); !found {
				return nil, nil, fmt.Errorf("%w: the checkpoint lacks the file %q", chunk.ErrCorrupt, target.Path)
			}
		}
		pieces[to] = piece
		for dir := path.Dir(to); dir != "."; dir = path.Dir(dir) {
			if _, listed := pieces[dir]; !listed {
				pieces[dir] = chunk.Piece{Path: dir, Mode: 0o755}
			}
		}
	}
	if len(pieces) == 0 {
		pieces[name] = chunk.Piece{Path: name, Mode: 0o755}
	}
	return chunk.Compose(slices.Collect(maps.Values(pieces)))
}

// Tree returns the merged directory x, or only the file or directory top if top is not empty. parts holds the merged parts.
func (x *Index) Tree(parts []dirtree.Content, top string) (*dirtree.Tree, error) {
	m := dirtree.NewMerger(x.Name)
	m.Put(dirtree.Entry{Path: ".", Mode: fs.ModeDir | 0o755})
	files := slices.Clone(x.Parents)
	for _, e := range x.Entries {
		files = append(files, e.Files...)
	}
	for _, f := range files {
		e := dirtree.Entry{Path: f.Path, Mode: f.Mode, Modified: f.Modified, Link: f.Link}
		if f.Mode.IsRegular() {
			e.Content = parts[f.Part]
			file, found := e.Content.Manifest().FindFile(f.Stored)
			if !found {
				return nil, fmt.Errorf("%w: the checkpoint lacks the file %q", chunk.ErrCorrupt, f.Path)
			}
			e.File = int32(file)
			e.Size = e.Content.Manifest().Entries[file].Size
		}
		if f.HardLink != 0 {
			e.Link = strconv.Itoa(f.HardLink)
		}
		if top == "" || f.Path != path.Join(top, DoneMarker) {
			m.Put(e)
		}
	}
	if top == "" {
		return &m.Tree, nil
	}
	return cmp.Or(m.Sub(top), m.SubDir(top)), nil
}

// ReadIndex returns the index of a part.
func ReadIndex(part dirtree.Content) (*Index, error) {
	file, err := IndexFile(part.Manifest())
	if err != nil {
		return nil, err
	}
	index := dirtree.Entry{Content: part, File: int32(file), Size: part.Manifest().Entries[file].Size}
	data, err := io.ReadAll(index.Open())
	if err != nil {
		return nil, err
	}
	return Decode(data)
}

// FilesByPath returns the files of all entries.
func (x *Index) FilesByPath() map[string]File {
	files := map[string]File{}
	for _, e := range x.Entries {
		for _, f := range e.Files {
			files[f.Path] = f
		}
	}
	return files
}

// followLinks returns the regular file that f is or points to.
func followLinks(f File, files map[string]File) (target File, isFile bool) {
	for range maxLinkHops {
		if f.Mode&fs.ModeSymlink == 0 {
			return f, f.Mode.IsRegular()
		}
		next, found := files[path.Join(path.Dir(f.Path), f.Link)]
		if !found || path.IsAbs(f.Link) {
			break
		}
		f = next
	}
	return File{}, false
}

// IndexFile returns the position of the index in the manifest of a part.
func IndexFile(m *chunk.Manifest) (int, error) {
	file, found := m.FindFile(path.Join(chunk.TreeName, IndexPath))
	if !found || m.Entries[file].Size > MaxIndexBytes {
		return 0, fmt.Errorf("%w: the content is not a checkpoint directory", chunk.ErrCorrupt)
	}
	return file, nil
}
