package volume

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"maps"
	"path"

	"llmos/transport/chunk"
	"llmos/transport/dirarchive"
)

// This file compares a capture with its base. The servers decide from the result how long the base stays.

// describe returns the stamps of the committed content m. old has those of the base.
func (c *capture) describe(m *chunk.Manifest, old stamps) stamps {
	digest := m.Digest()
	s := stamps{Digest: digest[:], Pieces: map[string]string{}, Added: map[string]int64{}}
	shared := c.piecesSharedWithBase(m)
	for key, piece := range c.pieces {
		s.Pieces[key] = piece.stamp
		s.UsedBytes += piece.diskBytes
		if !shared[key] {
			s.Added[key] = piece.diskBytes
		}
	}
	for key, bytes := range old.Added {
		if !shared[key] {
			s.RewrittenBytes += bytes
		}
	}
	if bytes.Equal(old.Digest, s.Digest) { // the servers may not have recorded the content yet
		s.Added = old.Added
		s.RewrittenBytes = old.RewrittenBytes
		s.DeletesFiles = old.DeletesFiles
	} else if c.base != nil {
		s.DeletesFiles = c.deletesFiles(shared)
	}
	return s
}

func (c *capture) piecesSharedWithBase(m *chunk.Manifest) map[string]bool {
	if c.base == nil {
		return nil
	}
	inBase := map[string]int{}
	for i, e := range c.base.Manifest().Entries {
		inBase[dirarchive.PieceKey(path.Base(e.Path))] = i
	}
	shared := map[string]bool{}
	for i, e := range m.Entries {
		key := dirarchive.PieceKey(path.Base(e.Path))
		if k, exists := inBase[key]; exists && !e.Dir {
			shared[key] = m.HasSameFile(i, c.base.Manifest(), k)
		}
	}
	return shared
}

// deletesFiles reports whether the capture lacks a path of the base. It reads only the packs that have changed.
func (c *capture) deletesFiles(shared map[string]bool) bool {
	paths := map[string]bool{}
	for _, piece := range c.pieces {
		for _, name := range piece.paths {
			paths[name] = true
		}
	}
	old := dirarchive.ContentSource(c.base.Manifest(), c.base.FileReader)
	maps.DeleteFunc(old.Sizes, func(name string, _ int64) bool { return dirarchive.IsPack(name) && shared[dirarchive.PieceKey(name)] })
	errDeleted := errors.New("deleted")
	err := dirarchive.Read(old, "", func(h *tar.Header, _ io.Reader) error {
		if !paths[h.Name] {
			return errDeleted
		}
		return nil
	})
	return err != nil // a base that cannot be read may have any files
}
