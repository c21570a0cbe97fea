package dirtree

import (
	"bufio"
	"context"
	"io"
	"os"
	"path/filepath"
	"strconv"

	"llmos/transport/chunk"
)

// A Spool is a scratch file on the store's file system, with the data of one or more entries.
type Spool struct {
	Path string
	Size int64
}

// SaveSpooled adds a tree that exists in no directory to a store, and pins the content for the caller. The data of an entry
// without Content is at its Offset in spools[File]. The store can take a spool over, so the caller must not change it.
func (t *Tree) SaveSpooled(ctx context.Context, store *chunk.Store, spools []Spool) (*chunk.Manifest, error) {
	scratch, err := store.TempDir()
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	l := t.listing()
	pieces := l.Divide(FewFiles)
	files := make([]chunk.TreeFile, len(pieces))
	err = chunk.ForEachParallel(ctx, len(pieces), func(i int, buf []byte) (err error) {
		p := pieces[i]
		path := filepath.Join(scratch, strconv.Itoa(i))
		if e := p.Entries[0]; len(p.Entries) == 1 && e.Content == nil && spools[e.File].Size == e.Size {
			path = spools[e.File].Path
		} else if err = store.MakeRoom(p.size); err == nil {
			err = p.writeSpooled(path, spools, &Reader{data: buf[:0]})
		}
		source := chunk.TreeFile{Root: Local(filepath.Dir(path)), SourcePath: filepath.Base(path), HardLink: true, IsScratch: true}
		files[i] = p.Describe(source)
		return err
	})
	if err != nil {
		return nil, chunk.WrapNoSpace(err)
	}
	return store.AddTree(ctx, chunk.TreeSource{Name: l.Name, OwnerUID: -1, Files: append(files, l.IndexFiles()...)})
}

// writeSpooled copies the data of a piece to a new file.
func (p *Piece) writeSpooled(path string, spools []Spool, stored *Reader) error {
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	buffered := bufio.NewWriterSize(struct{ io.Writer }{out}, int(min(p.size, chunk.MaxSize)))
	var spool *os.File
	defer func() { _ = spool.Close() }()
	for _, e := range p.Entries {
		if e.Content == nil && (spool == nil || spool.Name() != spools[e.File].Path) {
			_ = spool.Close()
			if spool, err = os.Open(spools[e.File].Path); err != nil {
				return err
			}
		}
		data := io.NewSectionReader(spool, e.Offset, e.Size)
		if e.Content != nil {
			data = stored.Open(&e.Entry)
		}
		if _, err := io.CopyN(buffered, data, e.Size); err != nil {
			return err
		}
	}
	if err := buffered.Flush(); err != nil {
		return err
	}
	return out.Close()
}
