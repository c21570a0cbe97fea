package chunk

import (
	"errors"
	"os"
	"sync"
	"syscall"
)

// zeroChunkHashes returns the hash and checksum of MaxSize zero bytes, so that holes in a file need
// not be read.
var zeroChunkHashes = sync.OnceValue(func() chunkHashes {
	raw := make([]byte, MaxSize)
	return chunkHashes{manifestV3.hashChunk(raw), computeChecksum(raw)}
})

// isHole reports whether the size bytes of f at offset at are entirely within a hole.
func isHole(f *os.File, at, size int64) bool {
	data, err := seekData(f, at)
	return errors.Is(err, syscall.ENXIO) || err == nil && data >= at+size
}

// ReadSparse is like f.ReadAt, and does not read a chunk that is a hole.
func ReadSparse(f *os.File, dst []byte, at int64) error {
	if len(dst) == MaxSize && isHole(f, at, MaxSize) {
		clear(dst)
		return nil
	}
	_, err := f.ReadAt(dst, at)
	return err
}

// IsZeroChunk reports whether chunk i has the hash of MaxSize zero bytes.
func (m *Manifest) IsZeroChunk(i int) bool {
	return m.version == manifestV3 && m.sums[i] == zeroChunkHashes().sum
}

// DiskUsage returns the disk space that the content needs, in bytes. All-zero chunks are stored as
// holes and need no space.
func (m *Manifest) DiskUsage() (n int64) {
	for i := range m.Entries {
		n += m.fileDiskUsage(i)
	}
	return n
}

func (m *Manifest) fileDiskUsage(file int) (n int64) {
	_ = m.forEachDataExtent(file, func(_, size int64) error { n += size; return nil })
	return n
}

// forEachDataExtent calls fn, in order, for each range of a file between the all-zero chunks.
func (m *Manifest) forEachDataExtent(file int, fn func(at, size int64) error) error {
	r, from := m.FileChunks(file), int64(0)
	for i := r.From; i < r.To && m.sums != nil; i++ {
		if !m.IsZeroChunk(i) {
			continue
		}
		k := m.Chunk(i)
		if k.Offset > from {
			if err := fn(from, k.Offset-from); err != nil {
				return err
			}
		}
		from = k.Offset + MaxSize
	}
	if size := m.Entries[file].Size; size > from {
		return fn(from, size-from)
	}
	return nil
}

// AllocateFile sets the size of f and allocates disk space for everything except the holes.
func (m *Manifest) AllocateFile(f *os.File, file int) error {
	size := m.Entries[file].Size
	if m.fileDiskUsage(file) == size {
		return preallocateFile(f, size)
	}
	if err := f.Truncate(size); err != nil {
		return err
	}
	return m.forEachDataExtent(file, func(at, size int64) error { return preallocateRange(f, at, size) })
}

// preallocateRange allocates disk space for a range of f. It does nothing if the file system does
// not support fallocate.
func preallocateRange(f *os.File, at, size int64) error {
	err := allocateRange(f, at, size)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// fillZeroChunks marks missing all-zero chunks as present, because holes represent those chunks.
func (c *Content) fillZeroChunks() error {
	for _, r := range c.MissingChunks() {
		for i := r.From; i < r.To; i++ {
			if !c.manifest.IsZeroChunk(i) {
				continue
			}
			k := c.manifest.Chunk(i)
			if !c.newlyCreated { // the range may hold stale data
				if err := c.punchHole(k); err != nil {
					return err
				}
			}
			c.wrote.Store(true)
			c.checksums.set(i, zeroChunkHashes().checksum)
			if err := c.markPresent(i, k, true); err != nil {
				return err
			}
		}
	}
	return nil
}

// punchHole turns chunk k into a hole, or writes zeros if the file system does not support holes.
func (c *Content) punchHole(k Chunk) error {
	f, err := c.root.OpenFile(dataFileName(k.File), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	err = punchHole(f, k.Offset, int64(k.Size))
	if errors.Is(err, errors.ErrUnsupported) {
		_, err = f.WriteAt(make([]byte, k.Size), k.Offset)
	}
	return err
}
