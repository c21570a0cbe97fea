package chunk

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"
)

// reuseLocalChunks fills in the missing chunks of the wanted files that need no fetch: all-zero chunks,
// chunks that were written but not recorded before a crash, and chunks that other content has. The
// search for all files runs once while the content is open.
func (c *Content) reuseLocalChunks(ctx context.Context, wanted FileSet, shared sharedFiles) error {
	c.reuseMu.Lock()
	defer c.reuseMu.Unlock()
	if c.reuseDone || c.MissingChunksOf(wanted) == nil || c.manifest.version == manifestV1 {
		return nil
	}
	if c.newlyCreated { // a repair must not link a damaged file again
		if err := c.linkSharedFiles(ctx, shared); err != nil {
			return fmt.Errorf("cannot link the files of other content: %w", err)
		}
	}
	if err := c.fillZeroChunks(); err != nil {
		return err
	}
	for i, e := range c.manifest.Entries {
		if c.newlyCreated || e.Dir || e.Size == 0 || !wanted.Contains(i) {
			continue
		}
		if err := c.recoverWrittenChunks(ctx, i); err != nil {
			return fmt.Errorf("cannot check %s for chunks that were already written: %w", e.Path, err)
		}
	}
	if err := c.reuseFromOtherContent(ctx, wanted); err != nil {
		return fmt.Errorf("cannot reuse chunks of other stored content: %w", err)
	}
	c.reuseDone = wanted == nil
	return nil
}

// recoverWrittenChunks scans the data regions of a file for chunks that are marked as missing but
// match their hash, and marks those chunks as present.
func (c *Content) recoverWrittenChunks(ctx context.Context, file int) error {
	f, err := c.root.Open(dataFileName(file))
	if err != nil {
		return err
	}
	defer f.Close()
	var found []int
	for at := int64(0); ; {
		at, err = seekData(f, at)
		if err != nil {
			break // no more data, or the file system does not support SEEK_DATA
		}
		i := c.manifest.ChunkAt(file, at)
		if !c.HasChunk(i) {
			found = append(found, i)
		}
		k := c.manifest.Chunk(i)
		at = k.Offset + int64(k.Size)
	}
	return ForEachParallel(ctx, len(found), func(n int, buf []byte) error {
		k := c.manifest.Chunk(found[n])
		if readChunkData(c.root, k, buf[:k.Size]) != nil || c.manifest.version.hashChunk(buf[:k.Size]) != k.Sum {
			return nil
		}
		return c.markPresent(found[n], k, true)
	})
}

// reuseFromOtherContent copies or links missing chunks from other content in the store.
func (c *Content) reuseFromOtherContent(ctx context.Context, wanted FileSet) error {
	want := newMissingChunkIndex(c, wanted)
	return searchOtherContent(c.store, c.manifest.digest, want.first, func(from *Content) error {
		return want.copyMatchingChunks(ctx, c, from)
	})
}

// missingChunkIndex looks up missing chunks by hash.
type missingChunkIndex struct {
	first map[uint64]int32 // chunk index by hash prefix
	next  map[int32]int32  // links chunks that have the same hash prefix
}

func newMissingChunkIndex(c *Content, wanted FileSet) *missingChunkIndex {
	w := &missingChunkIndex{first: map[uint64]int32{}, next: map[int32]int32{}}
	for _, r := range c.MissingChunksOf(wanted) {
		for i := r.From; i < r.To; i++ {
			key := sumPrefix(&c.manifest.sums[i])
			if other, there := w.first[key]; there {
				w.next[int32(i)] = other
			}
			w.first[key] = int32(i)
		}
	}
	return w
}

// copyMatchingChunks fills missing chunks of c from the content from. Identical files are
// hard-linked, and other matching chunks are copied.
func (m *missingChunkIndex) copyMatchingChunks(ctx context.Context, c, from *Content) error {
	type pair struct{ to, from int }
	var pairs []pair
	for i := range from.manifest.sums {
		key := sumPrefix(&from.manifest.sums[i])
		to, there := m.first[key]
		for ; there; to, there = m.next[to] {
			if c.manifest.sums[to] != from.manifest.sums[i] || c.HasChunk(int(to)) {
				continue
			}
			linked, err := c.linkIdenticalFile(ctx, int(to), from, i)
			if err != nil {
				return err
			}
			if !linked {
				pairs = append(pairs, pair{int(to), i})
			}
		}
		delete(m.first, key) // one source chunk is enough; a chunk such as all zeros may repeat many times
	}
	return ForEachParallel(ctx, len(pairs), func(n int, buf []byte) error {
		if c.HasChunk(pairs[n].to) {
			return nil
		}
		raw, err := from.ReadChunk(pairs[n].from, buf)
		if err != nil {
			return nil // the other content is damaged, so leave the chunk to the fetch
		}
		return c.WriteChunk(pairs[n].to, raw)
	})
}

// linkIdenticalFile hard-links a whole file of from into c, provided that chunk to of c and chunk
// other of from are the first chunks of identical files. It reports whether the file was linked.
func (c *Content) linkIdenticalFile(ctx context.Context, to int, from *Content, other int) (bool, error) {
	a, b := c.manifest.Chunk(to), from.manifest.Chunk(other)
	if a.Offset != 0 || b.Offset != 0 || !c.manifest.HasSameFile(a.File, from.manifest, b.File) {
		return false, nil
	}
	mine := c.manifest.FileChunks(a.File)
	for i := mine.From; i < mine.To; i++ {
		if c.HasChunk(i) {
			return false, nil // the file is already being written
		}
	}
	if !from.linkVerifiedFileTo(ctx, b.File, c.root, a.File) {
		return false, ctx.Err()
	}
	return true, c.markLinked(a.File)
}

// markLinked marks the chunks of a file that is a link to complete content, which has been synced.
func (c *Content) markLinked(file int) (err error) {
	for r := c.manifest.FileChunks(file); r.From < r.To && err == nil; r.From++ {
		err = c.markPresent(r.From, c.manifest.Chunk(r.From), false)
	}
	return err
}

// HasSameFile reports whether file i of m has the data of file k of other.
func (m *Manifest) HasSameFile(i int, other *Manifest, k int) bool {
	if m.version != other.version || m.sums == nil || m.Entries[i].Size != other.Entries[k].Size {
		return false
	}
	mine, theirs := m.FileChunks(i), other.FileChunks(k)
	return slices.Equal(m.sums[mine.From:mine.To], other.sums[theirs.From:theirs.To])
}

// linkVerifiedFileTo verifies a file of c and replaces the data file with index dstPath in root
// with a hard link to that file. It reports success. Linking can fail, for example at the file
// system's limit on links per file.
func (c *Content) linkVerifiedFileTo(ctx context.Context, file int, root *os.Root, dstPath int) bool {
	return c.verifyFile(ctx, file, time.Now().Add(-c.store.reuseTrustPeriod())) == nil && replaceWithHardLink(c.root, dataFileName(file), root, dataFileName(dstPath)) == nil
}

// replaceWithHardLink atomically replaces dstPath in to with a hard link to name in from.
func replaceWithHardLink(from *os.Root, name string, to *os.Root, dstPath string) error {
	source, _ := from.Lstat(name)
	target, _ := to.Lstat(dstPath)
	if os.SameFile(source, target) {
		return nil
	}
	in, err := from.Open(".")
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := to.Open(".")
	if err != nil {
		return err
	}
	defer out.Close()
	const tmp = ".link"
	if err := linkAt(in, name, out, tmp); err != nil {
		return err
	}
	return to.Rename(tmp, dstPath)
}
