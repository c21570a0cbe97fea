package chunk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync/atomic"
	"time"
)

const (
	// Staging verifies every file if the staged files have at most this total size. The limit is
	// lower in memory, because recovery from memory must be fast and no disk can corrupt the data.
	alwaysVerifyDiskBytes   = 4 << 30
	alwaysVerifyMemoryBytes = 16 << 20
	// trustPerGiB is how long a verification of larger content on disk stays valid, per GiB.
	// Verification then takes about 1% of the time, however often tasks stage the content.
	trustPerGiB = time.Minute
	// maxTrustPeriod is the longest time that a verification stays valid.
	maxTrustPeriod = 24 * time.Hour
	// mtimeGranularity is an upper bound on the resolution of file modification times.
	mtimeGranularity = time.Second
)

// stagingTrustPeriod returns how long an earlier verification stays valid when files with the
// given total size are staged without being read.
func (s *Store) stagingTrustPeriod(size int64) time.Duration {
	switch {
	case s.InMemory && size > alwaysVerifyMemoryBytes:
		return maxTrustPeriod
	case s.InMemory || size <= alwaysVerifyDiskBytes:
		return 0
	}
	return min(time.Duration(size>>30)*trustPerGiB, maxTrustPeriod)
}

// reuseTrustPeriod returns how long an earlier verification stays valid when stored data is about
// to take the place of an intact copy.
func (s *Store) reuseTrustPeriod() time.Duration {
	if s.InMemory {
		return maxTrustPeriod
	}
	return 0
}

// fileVerification records when a file was verified and the file's modification time at that point.
type fileVerification struct {
	verifiedAt time.Time
	modified   time.Time
}

// verifyChunk verifies raw against the cached checksum or, failing that, the chunk's hash. Version
// 1 content has no chunk hashes, so the whole file is verified instead. Chunks of incomplete
// version 1 content cannot be verified and are accepted.
func (c *Content) verifyChunk(i int, k Chunk, raw []byte) error {
	if c.manifest.version == manifestV1 {
		if !c.IsComplete() {
			return nil
		}
		return c.verifyFile(context.Background(), k.File, time.Now().Add(-maxTrustPeriod))
	}
	checksum := computeChecksum(raw)
	if c.checksums.matches(i, checksum) {
		return nil
	}
	if c.manifest.version.hashChunk(raw) != k.Sum {
		return ErrCorrupt
	}
	c.checksums.set(i, checksum)
	return nil
}

// Verify reads all present chunks of content and marks every corrupt chunk as missing. The error
// wraps ErrCorrupt if Verify found damage, and ErrNotFound if the store does not have the content.
// Verify does not affect the eviction order.
func (s *Store) Verify(ctx context.Context, d Digest) error {
	return s.verifyContent(ctx, d, time.Now())
}

// verifyContent is like Verify but skips unmodified files that were verified after since.
func (s *Store) verifyContent(ctx context.Context, d Digest, since time.Time) error {
	c, err := s.open(d, false)
	if err != nil {
		return err
	}
	defer c.Close()
	var corrupt error
	for i, e := range c.manifest.Entries {
		if e.Dir {
			continue
		}
		if err := c.verifyFile(ctx, i, since); errors.Is(err, ErrCorrupt) {
			corrupt = fmt.Errorf("%s: %w", e.Path, err)
		} else if err != nil && !errors.Is(err, ErrNotFound) {
			return errors.Join(corrupt, err)
		}
	}
	return corrupt
}

// verifyFile verifies a whole file, unless the file was verified after since and has not been
// modified. Calls are serialized, so concurrent callers share one verification.
func (c *Content) verifyFile(ctx context.Context, file int, since time.Time) error {
	c.verifyMu.Lock()
	defer c.verifyMu.Unlock()
	info, err := c.checkFileSize(file)
	last := c.store.lastVerification(c.object, file)
	if err == nil && last.modified.Equal(info.ModTime()) && last.verifiedAt.After(since) {
		return nil
	}
	return c.readAndVerifyFile(ctx, file, nil)
}

// readAndVerifyFile verifies a whole file and copies the data to out, if out is not nil. All corrupt
// chunks of the file are marked as missing, so that one fetch repairs the file. The error wraps
// ErrNotFound if chunks were already missing and the other chunks are intact.
func (c *Content) readAndVerifyFile(ctx context.Context, file int, out *os.File) error {
	r := c.manifest.FileChunks(file)
	if _, err := c.checkFileSize(file); errors.Is(err, ErrCorrupt) {
		return errors.Join(err, c.handleCorruption(file, r, err))
	} else if err != nil {
		return err
	}
	modified, err := backdateRecentMtime(c.root, file)
	if err != nil {
		return err
	}
	switch {
	case c.manifest.version != manifestV1:
		err = c.readAndVerifyChunks(ctx, r, out)
	case r.From < r.To && !c.HasChunk(r.From):
		err = ErrNotFound
	default:
		if err = c.verifyV1File(ctx, file, out); errors.Is(err, ErrCorrupt) {
			err = errors.Join(err, c.handleCorruption(file, r, err))
		}
	}
	if err == nil {
		c.store.recordVerification(c.object, file, len(c.manifest.Entries), fileVerification{time.Now(), modified})
	}
	return err
}

// readAndVerifyChunks reads the chunks r and copies them to out, if out is not nil. It continues
// after a corrupt or missing chunk.
func (c *Content) readAndVerifyChunks(ctx context.Context, r Range, out *os.File) error {
	var corrupt, missing atomic.Pointer[error]
	err := ForEachParallel(ctx, r.To-r.From, func(i int, buf []byte) error {
		raw, err := c.ReadChunk(r.From+i, buf)
		switch {
		case errors.Is(err, ErrCorrupt):
			corrupt.Store(new(err))
			return nil
		case errors.Is(err, ErrNotFound):
			missing.Store(new(err))
			return nil
		case err == nil && out != nil && !c.manifest.IsZeroChunk(r.From+i):
			err = WriteWithHoles(out, raw, c.manifest.Chunk(r.From+i).Offset)
		}
		return err
	})
	if found := cmp.Or(corrupt.Load(), missing.Load()); found != nil && err == nil {
		return *found
	}
	return err
}

// checkFileSize stats a data file. The error wraps ErrCorrupt if the file is missing or has the
// wrong size.
func (c *Content) checkFileSize(file int) (fs.FileInfo, error) {
	size := c.manifest.Entries[file].Size
	info, err := c.root.Stat(dataFileName(file))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: a data file is missing", ErrCorrupt)
	}
	if err == nil && info.Size() != size {
		err = fmt.Errorf("%w: a data file is %d bytes long, expected %d", ErrCorrupt, info.Size(), size)
	}
	return info, err
}

// backdateRecentMtime returns a file's modification time, after moving a very recent time back by
// mtimeGranularity. Otherwise a write immediately after verification could leave the time unchanged
// and go undetected.
func backdateRecentMtime(root *os.Root, file int) (time.Time, error) {
	info, err := root.Stat(dataFileName(file))
	if err != nil {
		return time.Time{}, err
	}
	modified := info.ModTime()
	if isDistinctFromNow(modified) {
		return modified, nil
	}
	modified = modified.Add(-mtimeGranularity)
	return modified, root.Chtimes(dataFileName(file), time.Time{}, modified)
}

// isDistinctFromNow reports whether a write would change a file's modification time. A user's file can have a future time.
func isDistinctFromNow(modified time.Time) bool {
	return time.Since(modified).Abs() > mtimeGranularity
}

// verifyV1File verifies a file against the whole-file hash of a version 1 manifest. If out is not
// nil, the data is also copied to out.
func (c *Content) verifyV1File(ctx context.Context, file int, out *os.File) error {
	f, err := c.root.Open(dataFileName(file))
	if err != nil {
		return err
	}
	defer f.Close()
	data := io.Reader(&contextReader{ctx, f})
	if out != nil {
		data = io.TeeReader(data, out)
	}
	matches, err := c.manifest.MatchesV1File(file, data)
	if err == nil && !matches {
		err = ErrCorrupt
	}
	return wrapIOErrorAsCorrupt(err)
}

func (s *Store) recordVerification(o *contentRecord, file, files int, c fileVerification) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.verifications == nil {
		o.verifications = make([]fileVerification, files)
	}
	o.verifications[file] = c
}

// contextReader is a reader that fails once ctx is done.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (r *contextReader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(b)
}
