package chunk

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"os"
	"slices"
)

// This file lets a store hold only some files of content. Such content stays incomplete, and the
// other files use no disk space.

// FileSet selects files of a manifest by their positions in Manifest.Entries, in ascending order. A
// nil FileSet selects all files.
type FileSet []int

// Contains reports whether the set selects a file.
func (s FileSet) Contains(file int) bool {
	_, found := slices.BinarySearch(s, file)
	return found || s == nil
}

// ID returns a short identifier that is equal for equal sets. The ID of a nil set is 0.
func (s FileSet) ID() uint64 {
	if s == nil {
		return 0
	}
	var encoded []byte
	for _, file := range s {
		encoded = binary.AppendUvarint(encoded, uint64(file))
	}
	sum := sha256.Sum256(encoded)
	return max(binary.BigEndian.Uint64(sum[:]), 1)
}

// SelectFiles returns the files that satisfy include. The result is nil if all files do.
func (m *Manifest) SelectFiles(include func(file int) bool) FileSet {
	files := FileSet{}
	omitsFile := false
	for i, e := range m.Entries {
		switch {
		case e.Dir:
		case include(i):
			files = append(files, i)
		default:
			omitsFile = true
		}
	}
	if !omitsFile {
		return nil
	}
	return files
}

// SizeOf returns the total size of the selected files in bytes.
func (m *Manifest) SizeOf(files FileSet) (n int64) {
	for i, e := range m.Entries {
		if files.Contains(i) {
			n += e.Size
		}
	}
	return n
}

// FileSum returns a hash that identifies the data of a file. The manifest must have chunk hashes.
func (m *Manifest) FileSum(file int) [sha256.Size]byte {
	h := sha256.New()
	chunks := m.FileChunks(file)
	for i := chunks.From; i < chunks.To; i++ {
		h.Write(m.sums[i][:])
	}
	return [sha256.Size]byte(h.Sum(nil))
}

// OpenFilesForWrite is like OpenForWrite, but allocates space and reuses chunks only for the selected
// files. The handle does not sync a pending update; see BeginUpdate.
func (s *Store) OpenFilesForWrite(ctx context.Context, m *Manifest, files FileSet) (*Content, error) {
	return s.openForWrite(ctx, m, files, files == nil)
}

func (s *Store) sharedFilesOf(m *Manifest, files FileSet) sharedFiles {
	if m.isSnapshot() && !s.InMemory {
		return s.sharedSnapshotFiles(m, files)
	}
	return s.sharedTreeFiles(m, files)
}

// HasFiles reports whether the store has all chunks of the selected files.
func (s *Store) HasFiles(d Digest, files FileSet) bool {
	if isComplete := s.Has(d); isComplete || files == nil {
		return isComplete
	}
	c, err := s.open(d, false)
	if err != nil {
		return false
	}
	defer c.Close()
	return c.HasFiles(files)
}

// HasFiles reports whether all chunks of the selected files are present. If files is nil, the content
// must also be synced to disk, unless c writes a pending update.
func (c *Content) HasFiles(files FileSet) bool {
	if files == nil && !c.defersSync {
		return c.IsComplete()
	}
	return len(c.MissingChunksOf(files)) == 0
}

// MissingChunksOf returns the ranges of the selected files' chunks that are not present.
func (c *Content) MissingChunksOf(files FileSet) (missing []Range) {
	if files == nil {
		return c.MissingChunks()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, file := range files {
		chunks := c.manifest.FileChunks(file)
		for i := chunks.From; i < chunks.To; i++ {
			if !c.present.has(i) {
				missing = AppendChunk(missing, i)
			}
		}
	}
	return missing
}

// allocateMissingFiles allocates the selected files that an earlier fetch of other files has left
// empty. The caller must hold Store.spaceMu.
func (c *Content) allocateMissingFiles(files FileSet, shared map[int]string) error {
	var empty []int
	var need int64
	for i, e := range c.manifest.Entries {
		if e.Size == 0 || !files.Contains(i) || shared[i] != "" || c.HasFiles(FileSet{i}) {
			continue
		}
		info, err := c.root.Stat(dataFileName(i))
		if err != nil {
			return err
		}
		if allocatedBytes(info) == 0 {
			empty = append(empty, i)
			need += c.manifest.fileDiskUsage(i)
		}
	}
	if len(empty) == 0 {
		return nil
	}
	s := c.store
	s.mu.Lock()
	added := min(c.manifest.SizeOf(empty), c.manifest.TotalSize()-c.object.size)
	s.mu.Unlock()
	if err := s.ensureSpace(added, need); err != nil {
		return err
	}
	for _, file := range empty {
		f, err := c.root.OpenFile(dataFileName(file), os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		err = c.manifest.AllocateFile(f, file)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c.object.size += added
	return nil
}
