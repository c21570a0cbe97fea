package chunk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"llmos/proto/util/atomicfile"
	"llmos/transport/codec"
)

// This file copies files into the store. See AddTree.

// TempDir creates a directory on the store's file system. The caller deletes it, or else the next OpenStore.
func (s *Store) TempDir() (string, error) {
	return os.MkdirTemp(filepath.Join(s.dir, partialDir), tempDirPrefix)
}

// addOperation is the state of one call to AddTree.
type addOperation struct {
	store         *Store
	src           TreeSource
	manifest      *Manifest
	checksums     checksumTable
	dir           string
	reservedBytes int64

	tree   []TreeFile               // by entry
	linked map[int]fileVerification // the files that are links to an earlier tree, which were not read
}

// reserveSpace creates the destination files and reserves space for them. Hard-linked and
// reflinked files count against the store's limit but need no free disk space.
func (a *addOperation) reserveSpace() (err error) {
	s, size := a.store, a.manifest.TotalSize()
	if a.dir, err = s.TempDir(); err != nil {
		return err
	}
	need, shares := int64(0), a.canReflink()
	for _, e := range a.manifest.Entries {
		if !shares {
			need += e.diskBytes
		}
	}
	make := func(f *os.File, file int) error {
		if e := a.manifest.Entries[file]; shares || e.diskBytes < e.Size {
			return f.Truncate(e.Size)
		}
		return preallocateFile(f, a.manifest.Entries[file].Size)
	}
	s.spaceMu.Lock()
	defer s.spaceMu.Unlock()
	if err := s.ensureSpace(size, need); err != nil && !a.src.IgnoresLimits {
		return err
	}
	if err := createContentFiles(a.dir, a.manifest, make); err != nil {
		return err
	}
	a.reservedBytes = size
	s.mu.Lock()
	s.reservedBytes += size
	s.mu.Unlock()
	return nil
}

// canReflink reports whether source files can be reflinked into the store, by cloning one file as a
// test.
func (a *addOperation) canReflink() bool {
	i := slices.IndexFunc(a.tree, func(f TreeFile) bool { return f.Size > 0 && f.SourcePath != "" && f.Base == nil && !f.HardLink })
	if i < 0 {
		return false
	}
	src, err := a.openEntry(i)
	if err != nil {
		return false
	}
	defer src.Close()
	out, err := os.CreateTemp(a.dir, "try-*")
	if err != nil {
		return false
	}
	defer os.Remove(out.Name())
	defer out.Close()
	return cloneFile(out, src) == nil
}

func (a *addOperation) cleanup() {
	a.store.mu.Lock()
	a.store.reservedBytes -= a.reservedBytes
	a.store.mu.Unlock()
	if a.dir != "" {
		_ = os.RemoveAll(a.dir)
	}
}

// copyFiles copies all files and returns the hashes of their chunks.
func (a *addOperation) copyFiles(ctx context.Context) ([]chunkHashes, error) {
	m := a.manifest
	isOnDisk := func(file int) bool { return a.tree[file].Data == nil && a.tree[file].Base == nil }
	isConcurrent := func(file int) bool {
		base := a.tree[file].Base
		return m.isLargeFile(file) && (isOnDisk(file) || base != nil && base.store != a.store)
	}
	sums := make([][]chunkHashes, len(m.Entries))
	var progressMu sync.Mutex
	err := m.forEachFile(ctx, isConcurrent, func(file int) (err error) {
		if isOnDisk(file) {
			sums[file], err = a.copyFile(ctx, file)
		} else {
			sums[file], err = a.addTreeFile(ctx, file)
		}
		if err != nil {
			return &TreeFileError{a.tree[file].Path, err}
		}
		if a.src.OnCopied != nil {
			progressMu.Lock()
			defer progressMu.Unlock()
			a.src.OnCopied(m.Entries[file].Size)
		}
		return nil
	})
	return slices.Concat(sums...), err
}

// copyFile copies the file of entry i, detects the file's spans and returns the hashes of its
// chunks.
func (a *addOperation) copyFile(ctx context.Context, i int) ([]chunkHashes, error) {
	e := &a.manifest.Entries[i]
	in, err := a.openEntry(i)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	growing, shown := a.tree[i].Growing, a.shownPath(i)
	before, err := in.Stat()
	if err != nil || !before.Mode().IsRegular() || before.Size() < e.Size || before.Size() > e.Size && !growing {
		return nil, fmt.Errorf("%w: the size of %s has changed", ErrSourceChanged, shown)
	}
	if !a.tree[i].IsScratch && CheckOwner(in, a.src.OwnerUID) != nil {
		return nil, unsupportedSourceError("%s is not owned by the task's user", shown)
	}
	from, out := in, in
	name := filepath.Join(a.dir, dataFileName(i))
	inPlace := a.tree[i].HardLink && hardLinkOpenFile(in, name) == nil
	if !inPlace {
		if out, err = os.OpenFile(name, os.O_RDWR, 0); err != nil {
			return nil, fmt.Errorf("cannot store %s: %w", e.Path, err)
		}
		defer out.Close()
		if !growing && cloneFile(out, in) == nil {
			from = out
		}
	}
	e.spans = a.tree[i].layout(from)
	sums, err := copyAndHashChunks(ctx, from, out, e.spans)
	if err != nil {
		return nil, fmt.Errorf("cannot store %s: %w", shown, WrapNoSpace(err))
	}
	after, err := in.Stat()
	if err != nil || !growing && (after.Size() != before.Size() || !after.ModTime().Equal(before.ModTime())) {
		return nil, fmt.Errorf("%w: %s changed while llmos was reading it", ErrSourceChanged, shown)
	}
	return sums, nil
}

// chunkHashes holds the cryptographic hash and the fast checksum of a chunk.
type chunkHashes struct {
	sum      Sum
	checksum Checksum
}

// copyAndHashChunks hashes the chunks of from and copies them to out. Nothing is copied if from and
// out are the same file.
func copyAndHashChunks(ctx context.Context, from, out *os.File, spans []codec.Span) ([]chunkHashes, error) {
	file := &Manifest{Entries: []Entry{{spans: spans}}}
	file.buildChunkIndex()
	sums := make([]chunkHashes, file.numChunks)
	err := ForEachParallel(ctx, len(sums), func(i int, buf []byte) error {
		k := file.Chunk(i)
		if k.Size == MaxSize && isHole(from, k.Offset, MaxSize) {
			sums[i] = zeroChunkHashes()
			return nil
		}
		buf = buf[:k.Size]
		if _, err := from.ReadAt(buf, k.Offset); errors.Is(err, io.EOF) {
			return fmt.Errorf("%w: %w", ErrSourceChanged, err)
		} else if err != nil {
			return err
		}
		sums[i] = chunkHashes{manifestV3.hashChunk(buf), computeChecksum(buf)}
		if from == out {
			return nil
		}
		err := WriteWithHoles(out, buf, k.Offset)
		startWriteback(out, k.Offset, int64(k.Size)) // the final sync then has little left to do
		return err
	})
	return sums, err
}

// commitToStore syncs the copy, moves it to objectsDir and pins the content. If the store already
// has the content, the copy only supplies missing chunks.
func (a *addOperation) commitToStore(ctx context.Context) error {
	s, m := a.store, a.manifest
	root, err := os.OpenRoot(a.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if err := a.deduplicateFiles(ctx, root); err != nil {
		return err
	}
	files, checks := map[int]bool{}, make([]fileVerification, len(m.Entries))
	for i, e := range m.Entries {
		if e.Dir {
			continue
		}
		if check, linked := a.linked[i]; linked {
			checks[i] = check
			continue
		}
		files[i] = true
		if modified, err := backdateRecentMtime(root, i); err == nil {
			checks[i] = fileVerification{time.Now(), modified}
		}
	}
	err = syncFiles(root, files)
	if err == nil {
		err = atomicfile.Write(filepath.Join(a.dir, manifestFile), m.Encode(), 0o600)
	}
	if err != nil {
		return err
	}
	// Verification marks the corrupt chunks of an existing copy as missing, so the new copy
	// replaces those chunks.
	if err := s.verifyContent(ctx, m.digest, time.Now().Add(-s.reuseTrustPeriod())); err != nil && !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNotFound) {
		return err
	}
	s.mu.Lock()
	o := s.objects[m.digest]
	if o == nil {
		if err = os.Rename(a.dir, s.contentDir(m.digest, true)); err != nil {
			s.mu.Unlock()
			return err
		}
		o = &contentRecord{digest: m.digest, size: m.TotalSize(), complete: true, lastUsed: time.Now(), scrubbedAt: time.Now(), verifications: checks, checksums: a.checksums}
		s.objects[m.digest] = o
	}
	if o.checksums == nil { // the content was stored by an earlier process
		o.checksums = a.checksums
	}
	o.pins++
	o.removed = false
	complete := o.complete
	s.mu.Unlock()
	if complete {
		err = atomicfile.SyncDir(filepath.Join(s.dir, objectsDir))
	} else {
		err = a.completePartialContent(ctx, root)
	}
	if err != nil {
		s.Unpin(m.digest)
	}
	return err
}

// deduplicateFiles replaces each file that other content also has with a hard link. Files that
// never change during training, such as a tokenizer or frozen weights, are thus stored once for all
// checkpoints.
func (a *addOperation) deduplicateFiles(ctx context.Context, root *os.Root) error {
	m := a.manifest
	files := map[uint64]int{} // entry index by hash prefix of the file's first chunk
	for i, e := range m.Entries {
		_, inEarlierTree := a.linked[i]
		isLink := inEarlierTree || a.tree[i].HardLink && !a.tree[i].IsScratch
		if e.Size > 0 && !isLink {
			files[m.firstSumPrefix(i)] = i
		}
	}
	return searchOtherContent(a.store, m.digest, files, func(c *Content) error {
		for i, e := range c.manifest.Entries {
			if e.Size == 0 {
				continue
			}
			first := c.manifest.firstSumPrefix(i)
			if mine, there := files[first]; there && m.HasSameFile(mine, c.manifest, i) && c.linkVerifiedFileTo(ctx, i, root, mine) {
				delete(files, first)
			}
		}
		return ctx.Err()
	})
}

// completePartialContent uses the copied files in root to complete content that was partially
// fetched.
func (a *addOperation) completePartialContent(ctx context.Context, root *os.Root) error {
	c, err := a.store.OpenForWrite(ctx, a.manifest)
	if err != nil {
		return err
	}
	return errors.Join(c.copyMissingChunks(ctx, root), c.Close())
}

// copyMissingChunks writes all missing chunks, reading them from an identical copy of the content
// in root.
func (c *Content) copyMissingChunks(ctx context.Context, root *os.Root) error {
	for _, r := range c.MissingChunks() {
		err := ForEachParallel(ctx, r.To-r.From, func(i int, buf []byte) error {
			k := c.manifest.Chunk(r.From + i)
			if err := readChunkData(root, k, buf[:k.Size]); err != nil {
				return err
			}
			return c.WriteChunk(r.From+i, buf[:k.Size])
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// shownPath returns the name of a source file for a message.
func (a *addOperation) shownPath(i int) string {
	if a.tree[i].Root != nil {
		return a.manifest.Entries[i].Path
	}
	return a.tree[i].SourcePath
}

// openEntry opens a source file. O_NONBLOCK prevents a hang if the file has been replaced by a named pipe.
func (a *addOperation) openEntry(i int) (*os.File, error) {
	root, name, shown := cmp.Or(a.tree[i].Root, a.src.Root), a.tree[i].SourcePath, a.shownPath(i)
	in, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if IsSymlinkEscape(root, name, err) {
		return nil, unsupportedSourceError("%s is a symbolic link that points outside the working directory", shown)
	}
	if err != nil {
		return nil, sourceReadError(shown, err)
	}
	return in, nil
}
