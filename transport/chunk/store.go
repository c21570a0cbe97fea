package chunk

import (
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/util/atomicfile"
	"llmos/proto/util/keylock"
)

// Directory and file names in a store.
const (
	objectsDir    = "objects"  // one directory per complete content, named by digest
	partialDir    = "partial"  // one directory per incomplete content, named by digest
	tempDirPrefix = "add-"     // temporary directories in partialDir; removed by OpenStore
	manifestFile  = "manifest" // in a content's directory, next to the numbered data files
	bitmapFile    = "have"     // bitmap of the present chunks of incomplete content
)

// Limits bounds the size of a Store.
type Limits struct {
	Bytes   int64 // maximum total size of all content; 0 means limited only by the disk
	Reserve int64 // bytes to leave free on the disk
}

// Store is a directory that holds a node's content. Only one process may use the directory at a
// time. A Store is safe for concurrent use.
type Store struct {
	Limits // must not change while the store is in use
	// InMemory is true for a store in a tmpfs, whose files are verified less often. InMemory must
	// not change while the store is in use.
	InMemory        bool
	dir             string
	suspectsChanged chan struct{}
	copyLocks       keylock.Locks

	spaceMu       sync.Mutex // held while space is freed and allocated
	mu            sync.Mutex // never held while file data is read or written
	objects       map[Digest]*contentRecord
	updates       map[Digest]*pendingUpdate
	damageFoundAt time.Time // when a read last found corruption
	reservedBytes int64     // size of the content that is being added
	removalCount  int       // makes the temporary names of removed directories unique
}

// contentRecord is the store's in-memory record of one content. The fields are guarded by Store.mu.
type contentRecord struct {
	digest        Digest
	size          int64
	complete      bool
	pins          int
	lastUsed      time.Time
	scrubbedAt    time.Time // end of the last scrub; persisted as the directory's modification time
	suspect       bool      // see MarkSuspect
	damage        error     // see Damage
	openCount     int
	state         *openContentState  // nil unless the content is open
	verifications []fileVerification // by manifest entry; nil if no file has been verified
	checksums     checksumTable      // nil until the content is first opened
	removed       bool               // removed while open; the last Close deletes the files
	series        string             // see BeginUpdate
	retiredAt     time.Time          // when a version of a series was removed; zero while it is in use

	// sumPrefixes holds the sorted hash prefixes of the chunks. It is nil until indexSums has run.
	sumPrefixes atomic.Pointer[[]uint64]
}

// OpenStore opens the store in dir, creating the directory if necessary. Leftovers of interrupted
// additions are deleted. Partially fetched content is kept so that OpenForWrite can resume the
// fetch.
func OpenStore(dir string, limits Limits) (*Store, error) {
	s := &Store{dir: dir, Limits: limits, objects: map[Digest]*contentRecord{}, suspectsChanged: make(chan struct{}, 1)}
	s.updates = map[Digest]*pendingUpdate{}
	if err := os.RemoveAll(filepath.Join(dir, sharedCopiesDir)); err != nil {
		return nil, fmt.Errorf("open the content store: %w", err)
	}
	for _, name := range []string{objectsDir, partialDir} {
		if err := atomicfile.MkdirAllSynced(filepath.Join(dir, name), 0o700); err != nil {
			return nil, fmt.Errorf("open the content store: %w", err)
		}
		if err := s.loadObjects(name); err != nil {
			return nil, fmt.Errorf("open the content store: %w", err)
		}
	}
	return s, nil
}

// loadObjects records the content in the subdirectory dir and deletes any entry that is not valid
// content.
func (s *Store) loadObjects(dir string) error {
	entries, err := os.ReadDir(filepath.Join(s.dir, dir))
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(s.dir, dir, e.Name())
		raw, err := hex.DecodeString(e.Name())
		d, derr := DigestFromBytes(raw)
		info, merr := os.Stat(filepath.Join(path, manifestFile))
		if err != nil || derr != nil || merr != nil || s.objects[d] != nil {
			if err := os.RemoveAll(path); err != nil {
				return err
			}
			continue
		}
		s.objects[d] = &contentRecord{digest: d, size: contentDirSize(path, dir == objectsDir), complete: dir == objectsDir, lastUsed: info.ModTime()}
		if dirInfo, err := e.Info(); err == nil {
			s.objects[d].scrubbedAt = dirInfo.ModTime()
		}
	}
	return nil
}

// contentDirSize returns the total size of the data files in a content's directory. Of incomplete
// content, only the files that use disk space count.
func contentDirSize(dir string, complete bool) (n int64) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0
	}
	for _, e := range entries {
		if _, err := strconv.Atoi(e.Name()); err != nil {
			continue
		}
		if info, err := e.Info(); err == nil && (complete || allocatedBytes(info) > 0) {
			n += info.Size()
		}
	}
	return n
}

// contentDir returns the directory of content, which depends on whether the content is complete.
func (s *Store) contentDir(d Digest, complete bool) string {
	if complete {
		return filepath.Join(s.dir, objectsDir, d.String())
	}
	return filepath.Join(s.dir, partialDir, d.String())
}

func dataFileName(file int) string { return strconv.Itoa(file) }

// Has reports whether the store has the complete content.
func (s *Store) Has(d Digest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.objects[d]
	return o != nil && o.complete && !o.removed
}

// Manifest returns the manifest of complete or incomplete content in the store.
func (s *Store) Manifest(d Digest) (*Manifest, error) {
	c, err := s.Open(d)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Manifest(), nil
}

// Pin protects content from eviction and removal until a matching call to Unpin. Pins are counted.
// Pins are not persisted, so the caller must pin content again after a restart.
func (s *Store) Pin(d Digest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.objects[d]
	if o == nil || o.removed {
		return fmt.Errorf("pin %s: %w", d, ErrNotFound)
	}
	o.pins++
	o.retiredAt = time.Time{}
	return nil
}

// Unpin releases one pin.
func (s *Store) Unpin(d Digest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.objects[d]; o != nil && o.pins > 0 {
		o.pins--
	}
}

// RemoveIfUnpinned removes content unless the content is pinned. Open content is removed when the
// last handle is closed. The last removed version of a series stays evictable for retiredRetention, so
// that the next version can reuse its files.
func (s *Store) RemoveIfUnpinned(d Digest) {
	s.mu.Lock()
	o := s.objects[d]
	if o == nil || o.pins > 0 {
		s.mu.Unlock()
		return
	}
	if o.series != "" && o.complete {
		o.retiredAt = time.Now()
		s.mu.Unlock()
		s.evictMatching(func(other *contentRecord) bool {
			return other != o && other.series == o.series && !other.retiredAt.IsZero()
		})
		return
	}
	o.removed = true
	rest := s.detachLocked(o)
	s.mu.Unlock()
	if rest != "" {
		_ = os.RemoveAll(rest) // OpenStore removes any leftovers
	}
}

// detachLocked drops the record of removed content that is not open, and returns a directory that
// the caller must delete. For any other content, the result is empty. s.mu must be held. Only a
// fast rename happens under the lock, and the digest is immediately free for new content.
func (s *Store) detachLocked(o *contentRecord) (rest string) {
	if !o.removed || o.openCount > 0 {
		return ""
	}
	s.removalCount++
	rest = filepath.Join(s.dir, partialDir, fmt.Sprintf("%sgone-%d", tempDirPrefix, s.removalCount))
	if err := os.Rename(s.contentDir(o.digest, o.complete), rest); err != nil {
		rest = s.contentDir(o.digest, o.complete)
	}
	delete(s.objects, o.digest)
	return rest
}

// Usage summarizes the content of a Store.
type Usage struct {
	Contents int
	Bytes    int64 // total size of all content
	Pinned   int64 // size of the content that is pinned or open and so cannot be evicted
}

// Usage returns the store's current usage.
func (s *Store) Usage() (u Usage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.objects {
		u.Contents++
		u.Bytes += o.size
		if !o.isIdle() {
			u.Pinned += o.size
		}
	}
	return u
}
