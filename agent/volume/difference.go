package volume

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"slices"
	"strings"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file compares a capture with its base. The servers decide from the result how long the base stays.

// describe returns the stamps of the committed content m. old has those of the base.
func (c *capture) describe(m *chunk.Manifest, old stamps) stamps {
	digest := m.Digest()
	s := stamps{Digest: digest[:], Pieces: map[string]string{"": c.otherStamp}, Added: map[string]int64{}}
	diskBytes := map[string]int64{}
	for _, piece := range c.pieces {
		s.Pieces[piece.piece.Name] = piece.stamp
		diskBytes[piece.piece.Name] = piece.piece.DiskBytes()
	}
	for _, e := range c.listing.Entries[1:] {
		if e.HasPiece() || !e.Mode.IsRegular() { // a further hard link takes no space
			s.UsedBytes += e.Stat.DiskBytes
		}
	}
	inBase := map[string]bool{}
	if c.base != nil {
		forEachFile(c.base.Manifest(), func(hash string, _ chunk.Entry) { inBase[hash] = true })
	}
	shared := map[string]bool{}
	forEachFile(m, func(hash string, e chunk.Entry) {
		_, name, _ := strings.Cut(e.Path, "/")
		if shared[hash] = inBase[hash]; !shared[hash] {
			s.Added[hash] = cmp.Or(diskBytes[name], e.Size)
		}
	})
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
		s.DeletesFiles = c.deletesFiles()
	}
	return s
}

func forEachFile(m *chunk.Manifest, visit func(hash string, e chunk.Entry)) {
	for file, e := range m.Entries {
		if e.Size > 0 && m.HasChunkHashes() {
			sum := m.FileSum(file)
			visit(hex.EncodeToString(sum[:16]), e)
		}
	}
}

// deletesFiles reports whether the capture lacks a path of the base.
func (c *capture) deletesFiles() bool {
	old, err := dirtree.ReadVolume(c.base)
	if err != nil {
		return true // a base that cannot be read may have any files
	}
	return slices.ContainsFunc(old.Entries, func(e dirtree.Entry) bool { return c.listing.Find(e.Path) == nil })
}
