package chunk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Content is an open handle to complete or incomplete content in a Store. Open content is not
// evicted. A Content is safe for concurrent use and must be closed.
type Content struct {
	store  *Store
	object *contentRecord
	*openContentState
	updatesLastUsed bool        // false for internal scans, which must not affect the eviction order
	wrote           atomic.Bool // whether this handle wrote a chunk that Close must sync
	defersSync      bool        // see BeginUpdate
	closeOnce       sync.Once
}

// openContentState is the state shared by all open handles to one content.
type openContentState struct {
	loadOnce  sync.Once
	loadErr   error // result of loadState
	manifest  *Manifest
	root      *os.Root // the content's directory; stays valid across renames
	checksums checksumTable

	syncFailed  atomic.Bool
	syncMu      sync.Mutex   // held while chunks are synced to disk
	unreadFiles map[int]bool // files that linkSharedFiles has linked; guarded by syncMu
	// writeMu serializes the writes to each file. Linux does that too, but with a lock whose waiters
	// spin. The length is prime, so that the large files of directories with the same layout rarely
	// share a mutex.
	writeMu [61]sync.Mutex

	mu         sync.Mutex
	complete   bool // the content is in objectsDir
	present    bitmap
	missing    int
	hasArrived bool          // a chunk has arrived while the content has been open
	changed    chan struct{} // closed when the next chunk arrives; nil if there are no waiters
	dirtyFiles map[int]bool  // files with chunks that may not be synced yet
	dirtyBytes int64         // total size of the unsynced chunks
	resumed    bool          // some chunks were written before the content was opened and may be unverified
	// The bitmap on disk may lack chunks that need no sync.
	bitmapIsStale bool

	verifyMu     sync.Mutex // held while a whole file is verified
	reuseMu      sync.Mutex
	reuseDone    bool // reuseLocalChunks has run
	newlyCreated bool // the data files were created by this open, with holes for the all-zero chunks

	uploadRecordsMu sync.Mutex // held while an upload record is written
}

// Open opens complete or incomplete content. The error wraps ErrNotFound if the store does not have
// the content.
func (s *Store) Open(d Digest) (*Content, error) { return s.open(d, true) }

func (s *Store) open(d Digest, updatesLastUsed bool) (*Content, error) {
	s.mu.Lock()
	o := s.objects[d]
	if o == nil || o.removed {
		s.mu.Unlock()
		return nil, fmt.Errorf("open %s: %w", d, ErrNotFound)
	}
	c := s.openLocked(o)
	c.updatesLastUsed = updatesLastUsed
	s.mu.Unlock()
	return c.ensureLoaded()
}

// openLocked returns a new handle to o and increments the open count. s.mu must be held.
func (s *Store) openLocked(o *contentRecord) *Content {
	if o.state == nil {
		o.state = &openContentState{complete: o.complete, dirtyFiles: map[int]bool{}}
	}
	o.openCount++
	return &Content{store: s, object: o, openContentState: o.state}
}

// ensureLoaded loads the shared state on first use and returns c. On failure, c is closed. Content
// with a missing or corrupt manifest is also removed from the store.
func (c *Content) ensureLoaded() (*Content, error) {
	c.loadOnce.Do(func() { c.loadErr = c.loadState() })
	if c.loadErr == nil {
		return c, nil
	}
	if errors.Is(c.loadErr, ErrCorrupt) {
		c.store.mu.Lock()
		c.object.removed = true
		c.store.mu.Unlock()
		c.store.notifySuspects()
	}
	return nil, errors.Join(fmt.Errorf("open %s: %w", c.object.digest, c.loadErr), c.Close())
}

func (c *Content) loadState() error {
	var data []byte
	root, err := os.OpenRoot(c.store.contentDir(c.object.digest, c.complete))
	if err == nil {
		c.root = root
		data, err = root.ReadFile(manifestFile)
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EIO) {
		return fmt.Errorf("%w: cannot read the manifest: %w", ErrCorrupt, err)
	}
	if err != nil {
		return err
	}
	if c.manifest, err = DecodeManifest(c.object.digest, data); err != nil {
		return err
	}
	c.attachChecksums()
	if c.complete {
		c.present, c.resumed = fullBitmap(c.manifest.numChunks), true
		return nil
	}
	return c.loadPartialState()
}

// Manifest returns the content's manifest.
func (c *Content) Manifest() *Manifest { return c.manifest }

// IsComplete reports whether all chunks are present and synced to disk.
func (c *Content) IsComplete() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.complete
}

// HasChunk reports whether chunk i is present.
func (c *Content) HasChunk(i int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.present.has(i)
}

// MissingChunks returns the ranges of chunks that are not present.
func (c *Content) MissingChunks() []Range {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.missing == 0 {
		return nil
	}
	return c.present.unsetRanges(c.manifest.numChunks)
}

// NextArrival returns a channel that is closed when another chunk arrives, or nil if no chunk is missing.
func (c *Content) NextArrival() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.missing == 0 {
		return nil
	}
	if c.changed == nil {
		c.changed = make(chan struct{})
	}
	return c.changed
}

// ReadChunk reads and verifies chunk i, reusing dst if dst has enough capacity. The error wraps
// ErrNotFound if the chunk has not arrived yet. The error wraps ErrCorrupt if the chunk is damaged;
// the chunk is then marked as missing and the content becomes incomplete.
func (c *Content) ReadChunk(i int, dst []byte) ([]byte, error) {
	if !c.HasChunk(i) {
		return nil, fmt.Errorf("read chunk %d of %s: %w", i, c.object.digest, ErrNotFound)
	}
	k := c.manifest.Chunk(i)
	dst = slices.Grow(dst[:0], k.Size)[:k.Size]
	err := readChunkData(c.root, k, dst)
	switch {
	case err == nil:
		err = c.verifyChunk(i, k, dst)
	case errors.Is(err, io.EOF), errors.Is(err, fs.ErrNotExist):
		if _, lerr := c.checkFileSize(k.File); lerr != nil {
			err = lerr
		}
	default:
		err = wrapIOErrorAsCorrupt(err)
	}
	if errors.Is(err, ErrCorrupt) {
		err = errors.Join(err, c.handleCorruption(k.File, Range{i, i + 1}, err))
	}
	if err != nil {
		return nil, fmt.Errorf("read chunk %d of %s: %w", i, c.object.digest, err)
	}
	return dst, nil
}

// wrapIOErrorAsCorrupt treats EIO as corruption, so that the unreadable data is fetched again from
// another node.
func wrapIOErrorAsCorrupt(err error) error {
	if errors.Is(err, syscall.EIO) {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return err
}

// readChunkData reads chunk k into dst without verification.
func readChunkData(root *os.Root, k Chunk, dst []byte) error {
	f, err := root.Open(dataFileName(k.File))
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.ReadAt(dst, k.Offset)
	return err
}

// WriteChunk stores chunk i. Chunks may be written in any order, and a chunk that is already
// present is not rewritten. The error wraps ErrCorrupt if raw does not match the chunk's size or
// hash. The call that completes the content returns only after all of the content is synced to
// disk.
func (c *Content) WriteChunk(i int, raw []byte) error {
	k := c.manifest.Chunk(i)
	if len(raw) != k.Size || c.manifest.sums != nil && c.manifest.version.hashChunk(raw) != k.Sum {
		return fmt.Errorf("write chunk %d of %s: %w", i, c.object.digest, ErrCorrupt)
	}
	checksum := Checksum(0)
	if c.manifest.sums != nil {
		checksum = computeChecksum(raw)
	}
	return c.writeVerifiedChunk(i, raw, checksum)
}

// writeVerifiedChunk stores a chunk that the caller has already verified.
func (c *Content) writeVerifiedChunk(i int, raw []byte, checksum Checksum) error {
	k := c.manifest.Chunk(i)
	c.wrote.Store(true)
	err := error(nil)
	if !c.HasChunk(i) {
		err = c.writeChunkData(k, raw)
	}
	if err == nil {
		c.checksums.set(i, checksum)
		err = c.markPresent(i, k, true)
	}
	if err != nil {
		return fmt.Errorf("write chunk %d of %s: %w", i, c.object.digest, WrapNoSpace(err))
	}
	return nil
}

func (c *Content) writeChunkData(k Chunk, raw []byte) error {
	f, err := c.root.OpenFile(dataFileName(k.File), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	mu := &c.writeMu[k.File%len(c.writeMu)]
	mu.Lock()
	err = WriteWithHoles(f, raw, k.Offset)
	mu.Unlock()
	if err == nil && !c.defersSync {
		// Start writeback early so that the final sync has little left to do. Errors can be
		// ignored, because syncProgress provides the durability.
		startWriteback(f, k.Offset, int64(len(raw)))
	}
	return errors.Join(err, f.Close())
}

// markPresent marks chunk i as present. dirty is false if the chunk's data is already on disk. The content is
// synced after the last chunk and after every syncThresholdBytes.
func (c *Content) markPresent(i int, k Chunk, dirty bool) error {
	c.mu.Lock()
	if !c.present.has(i) {
		c.present.set(i)
		c.missing--
		c.hasArrived = true
		if dirty {
			c.dirtyFiles[k.File] = true
			c.dirtyBytes += int64(k.Size)
		}
		c.notifyWaiters()
	}
	last, due := c.missing == 0 && !c.complete, c.dirtyBytes >= syncThresholdBytes
	c.mu.Unlock()
	if last || due && !c.defersSync {
		return c.syncProgress(last)
	}
	return nil
}

// notifyWaiters wakes the goroutines that wait for chunks. s.mu must be held.
func (s *openContentState) notifyWaiters() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// Close releases the handle. Chunks that have arrived are kept for the next open.
func (c *Content) Close() (err error) {
	c.closeOnce.Do(func() {
		if c.wrote.Load() {
			err = c.syncProgress(true)
		}
		s, o, rest := c.store, c.object, ""
		s.mu.Lock()
		o.openCount--
		if c.updatesLastUsed {
			o.lastUsed = time.Now()
		}
		last, used := o.openCount == 0, o.lastUsed
		if last {
			o.state = nil
			rest = s.detachLocked(o)
		}
		s.mu.Unlock()
		if last && c.root != nil {
			_ = c.root.Chtimes(manifestFile, time.Time{}, used) // persist the last use for the eviction order after a restart
			err = errors.Join(err, c.root.Close())
		}
		if rest != "" {
			_ = os.RemoveAll(rest) // OpenStore removes any leftovers
		}
	})
	return err
}
