package chunk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"llmos/proto/util/atomicfile"
)

const (
	filePerm = 0o600 // mode of the store's files, except files hard-linked into a task's directory
	// syncThresholdBytes is how much data is written between syncs, which bounds the data to fetch
	// again after a host crash.
	syncThresholdBytes = 256 << 20
	// maxIndividualSyncs is the maximum number of files to sync individually. For more files, the
	// whole file system is synced.
	maxIndividualSyncs = 32
)

// OpenForWrite opens content so that the missing chunks can be written. The content is created if
// absent. Otherwise the progress of earlier attempts is kept, even across a crash. Chunks that
// other content in the store already has are reused. Several handles may write concurrently. The
// error wraps ErrNoSpace if the whole content does not fit.
func (s *Store) OpenForWrite(ctx context.Context, m *Manifest) (*Content, error) {
	return s.openForWrite(ctx, m, nil, false)
}

func (s *Store) openForWrite(ctx context.Context, m *Manifest, wanted FileSet, mayDeferSync bool) (*Content, error) {
	shared := s.sharedFilesOf(m, wanted)
	c, err := s.tryOpenForWrite(ctx, m, wanted, shared)
	if errors.Is(err, ErrCorrupt) { // the existing copy had a bad manifest and has been removed
		c, err = s.tryOpenForWrite(ctx, m, wanted, shared)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot open content %s for writing: %w", m.digest, WrapNoSpace(err))
	}
	if mayDeferSync {
		c.joinUpdate()
	}
	if err = c.reuseLocalChunks(ctx, wanted, shared); err == nil {
		c.mu.Lock()
		// If links have provided all wanted files, no later write saves the bitmap.
		c.bitmapIsStale = c.bitmapIsStale || wanted != nil && c.hasArrived
		c.mu.Unlock()
		err = c.syncProgress(true)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot open content %s for writing: %w", m.digest, WrapNoSpace(err)), c.Close())
	}
	return c, nil
}

func (s *Store) tryOpenForWrite(ctx context.Context, m *Manifest, wanted FileSet, files sharedFiles) (*Content, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	shared, err := files.find()
	if err != nil {
		return nil, err
	}
	s.spaceMu.Lock()
	defer s.spaceMu.Unlock()
	s.mu.Lock()
	o := s.objects[m.digest]
	if o != nil {
		o.removed = false
		c := s.openLocked(o)
		c.updatesLastUsed = true
		s.mu.Unlock()
		if _, err := c.ensureLoaded(); err != nil {
			return nil, err
		}
		if err := c.allocateMissingFiles(wanted, shared); err != nil {
			return nil, errors.Join(err, c.Close())
		}
		return c, nil
	}
	s.mu.Unlock()
	isFetched := func(file int) bool { return wanted.Contains(file) && shared[file] == "" }
	recycled, err := s.recycleFiles(s.updateSeries(m.digest), m, isFetched)
	defer os.RemoveAll(recycled.dir)
	if err != nil {
		return nil, err
	}
	needsSpace := func(file int) bool { return isFetched(file) && !recycled.files[file] }
	var need int64
	for file := range m.Entries {
		if needsSpace(file) {
			need += m.fileDiskUsage(file)
		}
	}
	size := m.SizeOf(wanted)
	if err := s.ensureSpace(size, need); err != nil {
		return nil, err
	}
	if err := s.createPartialDir(m, shared, needsSpace, recycled); err != nil {
		return nil, err
	}
	o = &contentRecord{digest: m.digest, size: size, scrubbedAt: time.Now()}
	s.mu.Lock()
	s.objects[m.digest] = o
	c := s.openLocked(o)
	c.updatesLastUsed, c.newlyCreated = true, true
	s.mu.Unlock()
	return c.ensureLoaded()
}

// createPartialDir creates the directory for new content, with the manifest and all data files. Only
// the files that satisfy needsSpace are preallocated.
func (s *Store) createPartialDir(m *Manifest, shared map[int]string, needsSpace func(file int) bool, recycled recycledFiles) error {
	tmp, err := s.TempDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	allocate := func(f *os.File, file int) error {
		if !needsSpace(file) {
			return f.Truncate(m.Entries[file].Size)
		}
		return m.AllocateFile(f, file)
	}
	linkSnapshotFiles(tmp, m, shared)
	if err := createContentFiles(tmp, m, allocate); err != nil {
		return err
	}
	if err := recycled.moveTo(tmp); err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(tmp, manifestFile), m.Encode(), 0o600); err != nil {
		return err
	}
	if err := os.Rename(tmp, s.contentDir(m.digest, false)); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Join(s.dir, partialDir))
}

// createContentFiles creates the missing data files of m in dir and calls resize on each new file.
func createContentFiles(dir string, m *Manifest, resize func(f *os.File, file int) error) error {
	for i, e := range m.Entries {
		if e.Dir {
			continue
		}
		f, err := os.OpenFile(filepath.Join(dir, dataFileName(i)), os.O_WRONLY|os.O_CREATE|os.O_EXCL, filePerm)
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		if err != nil {
			return err
		}
		if err = errors.Join(resize(f, i), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// preallocateFile sets the size of f and allocates its blocks if the file system supports
// allocation. On tmpfs, only the free space is checked, because allocation would zero the pages and
// take as long as writing the data.
func preallocateFile(f *os.File, size int64) error {
	if size == 0 {
		return nil
	}
	if free, ok := tmpfsFreeBytes(f); ok {
		if size > free {
			return syscall.ENOSPC
		}
		return f.Truncate(size)
	}
	if err := preallocateRange(f, 0, size); err != nil {
		return err
	}
	return f.Truncate(size) // for file systems without fallocate
}

// loadPartialState loads the bitmap of chunks that earlier attempts stored.
func (c *Content) loadPartialState() error {
	data, err := c.root.ReadFile(bitmapFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	m := c.manifest
	c.present = decodeBitmap(data, m.numChunks)
	for i, e := range m.Entries {
		if e.Dir {
			continue
		}
		changed, err := c.repairFileSize(i)
		if err != nil {
			return err
		}
		for r := m.FileChunks(i); changed && r.From < r.To; r.From++ {
			c.present.clear(r.From)
		}
	}
	there := c.present.count()
	c.missing, c.resumed = m.numChunks-there, there > 0
	return nil
}

// repairFileSize restores the size of a data file that is missing or has the wrong size, and
// reports whether a repair was needed.
func (c *Content) repairFileSize(file int) (changed bool, err error) {
	size := c.manifest.Entries[file].Size
	if info, err := c.root.Stat(dataFileName(file)); err == nil && info.Size() == size {
		return false, nil
	} else if err == nil && HasOtherLinks(info) { // a task may be rewriting the file through another hard link
		_ = c.root.Remove(dataFileName(file))
	}
	f, err := c.root.OpenFile(dataFileName(file), os.O_WRONLY|os.O_CREATE, filePerm)
	if err != nil {
		return false, err
	}
	return true, errors.Join(f.Truncate(size), f.Close())
}

// syncProgress syncs the chunks that have arrived, then either saves the bitmap or marks the
// content as complete. If wait is false and another goroutine is already syncing, syncProgress
// returns immediately.
func (c *Content) syncProgress(wait bool) error {
	if wait {
		c.syncMu.Lock()
	} else if !c.syncMu.TryLock() {
		return nil
	}
	defer c.syncMu.Unlock()
	if c.defersSync {
		return c.recordUnsyncedFiles()
	}
	c.mu.Lock()
	if c.complete || c.missing > 0 && len(c.dirtyFiles) == 0 && !c.bitmapIsStale {
		c.mu.Unlock()
		return nil
	}
	have, all, dirty, pending := slices.Clone(c.present), c.missing == 0, c.dirtyFiles, c.dirtyBytes
	c.dirtyFiles, c.dirtyBytes = map[int]bool{}, 0
	c.bitmapIsStale = false
	c.mu.Unlock()
	if err := syncFiles(c.root, dirty); err != nil {
		c.syncFailed.Store(true)
		return errors.Join(err, c.resetFiles(dirty))
	}
	if all {
		return c.markComplete()
	}
	dir := c.store.contentDir(c.object.digest, false)
	err := atomicfile.SyncDir(dir) // the bitmap can include files that were just linked from other content
	if err == nil {
		err = atomicfile.Write(filepath.Join(dir, bitmapFile), have.encode(), 0o600)
	}
	if err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.dirtyBytes += pending
		for i := range dirty {
			c.dirtyFiles[i] = true
		}
	}
	return err
}

// resetFiles recreates files and marks their chunks as missing. A failed sync requires that, because
// Linux reports a writeback error only once. c.syncMu must be held.
func (c *Content) resetFiles(files map[int]bool) (err error) {
	for i := range files {
		c.clearChunks(c.manifest.FileChunks(i))
		if rerr := c.root.Remove(dataFileName(i)); rerr != nil {
			err = errors.Join(err, rerr)
			continue
		}
		_, merr := c.repairFileSize(i)
		err = errors.Join(err, merr)
	}
	return err
}

// syncFiles syncs the given data files to disk.
func syncFiles(root *os.Root, files map[int]bool) error {
	if len(files) > maxIndividualSyncs && canSyncFileSystem {
		return syncFileSystem(root)
	}
	for i := range files {
		f, err := root.Open(dataFileName(i))
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// markComplete moves fully synced content from partialDir to objectsDir. c.syncMu must be held.
func (c *Content) markComplete() error {
	if err := c.verifyCompletedFiles(); err != nil {
		return err
	}
	d := c.object.digest
	from, to := c.store.contentDir(d, false), c.store.contentDir(d, true)
	if err := atomicfile.SyncDir(from); err != nil {
		return err
	}
	if err := c.store.renameContentDir(c.object, from, to, true); err != nil {
		return err
	}
	_ = os.Remove(filepath.Join(to, bitmapFile))
	c.store.mu.Lock()
	c.object.size = c.manifest.TotalSize()
	c.store.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.complete = true
	c.notifyWaiters()
	return nil
}

// verifyCompletedFiles runs when the last chunk has arrived. Version 1 files have no chunk hashes
// and can be verified only at this point. In later versions, each chunk was verified when written,
// so the written files are recorded as verified unless the fetch was resumed.
func (c *Content) verifyCompletedFiles() (err error) {
	for i, e := range c.manifest.Entries {
		switch {
		case e.Dir:
		case c.manifest.version == manifestV1:
			if cerr := c.verifyV1File(context.Background(), i, nil); cerr != nil {
				c.clearChunks(c.manifest.FileChunks(i))
				err = errors.Join(err, fmt.Errorf("%s: %w", e.Path, cerr))
			}
		case !c.resumed && !c.unreadFiles[i]:
			if modified, err := backdateRecentMtime(c.root, i); err == nil {
				c.store.recordVerification(c.object, i, len(c.manifest.Entries), fileVerification{time.Now(), modified})
			}
		}
	}
	return err
}

// renameContentDir moves the directory of content that has become complete or incomplete, and
// updates o.
func (s *Store) renameContentDir(o *contentRecord, from, to string, complete bool) error {
	s.mu.Lock()
	err := os.Rename(from, to)
	if err == nil {
		o.complete = complete
		if complete {
			o.damage = nil
		}
	}
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncDir(filepath.Join(s.dir, objectsDir)), atomicfile.SyncDir(filepath.Join(s.dir, partialDir)))
}

// handleCorruption marks the chunks r of a corrupt file as missing. All chunks of the file are
// marked if the file has the wrong size or has no chunk hashes.
func (c *Content) handleCorruption(file int, r Range, cause error) error {
	c.store.recordDamage(c.object, cause)
	changed, err := c.repairFileSize(file)
	if changed || c.manifest.version == manifestV1 {
		r = c.manifest.FileChunks(file)
	}
	defer c.store.MarkSuspect(c.object.digest)
	return errors.Join(err, c.persistMissingChunks(r))
}

// persistMissingChunks durably marks the chunks r as missing, so that a fetch can replace them.
// Complete content moves back to partialDir.
func (c *Content) persistMissingChunks(r Range) error {
	c.syncMu.Lock()
	defer c.syncMu.Unlock()
	was := c.IsComplete()
	if !c.clearChunks(r) {
		return nil
	}
	c.mu.Lock()
	have := slices.Clone(c.present)
	c.mu.Unlock()
	d := c.object.digest
	err := atomicfile.Write(filepath.Join(c.store.contentDir(d, was), bitmapFile), have.encode(), 0o600)
	if !was {
		return err
	}
	// The content is incomplete even if a full disk has no space for the bitmap. The next fetch
	// then finds the intact chunks by their hashes.
	return errors.Join(err, c.store.renameContentDir(c.object, c.store.contentDir(d, true), c.store.contentDir(d, false), false))
}

// clearChunks marks the chunks r as missing in memory and reports whether any was present. c.syncMu
// must be held.
func (c *Content) clearChunks(r Range) (lost bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := r.From; i < r.To; i++ {
		if c.present.has(i) {
			c.present.clear(i)
			c.missing++
			lost = true
		}
	}
	c.complete = c.complete && !lost
	return lost
}

// WrapNoSpace makes the error of a full disk wrap ErrNoSpace.
func WrapNoSpace(err error) error {
	if IsDiskFull(err) {
		return DetailedError{Kind: ErrNoSpace, Detail: err}
	}
	return err
}
