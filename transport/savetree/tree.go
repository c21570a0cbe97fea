package savetree

import (
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// DoneMarker is the name of a file that marks its directory as a finished checkpoint.
const DoneMarker = ".done"

// Tree returns the merged directory x, or only the file or directory top if top is not empty. parts holds the merged parts.
func (x *Index) Tree(parts []dirtree.Content, top string) (*dirtree.Tree, error) {
	m := dirtree.NewMerger(x.Name)
	m.Put(dirtree.Entry{Path: ".", Mode: fs.ModeDir | 0o755})
	files := slices.Clone(x.Parents)
	for _, e := range x.Entries {
		files = append(files, e.Files...)
	}
	for _, f := range files {
		e := dirtree.Entry{Path: f.Path, Mode: f.Mode, Modified: dirtree.EncodeTime(time.Unix(0, f.Modified)), Link: f.Link}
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
			e.Link = fmt.Sprint(f.HardLink, f.Mode) // another rank may have changed the mode of one name
		}
		if top == "" || f.Path != path.Join(top, DoneMarker) {
			m.Put(e)
		}
	}
	if top == "" {
		return &m.Tree, nil
	}
	if sub := m.Sub(top); sub != nil {
		return sub, nil
	}
	return m.SubDir(top), nil
}

// ReadIndex returns the index of a part.
func ReadIndex(part dirtree.Content) (*Index, error) {
	file, err := IndexFile(part.Manifest())
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(dirtree.OpenFile(part, file))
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

// IndexFile returns the position of the index in the manifest of a part.
func IndexFile(m *chunk.Manifest) (int, error) {
	file, found := m.FindFile(path.Join(chunk.TreeName, IndexPath))
	if !found || m.Entries[file].Size > MaxIndexBytes {
		return 0, fmt.Errorf("%w: the content is not a checkpoint directory", chunk.ErrCorrupt)
	}
	return file, nil
}
