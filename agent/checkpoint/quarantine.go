package checkpoint

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"llmos/proto/util/atomicfile"
)

const quarantineDirName = "quarantine" // subdirectory of the store with one file per QuarantinedRef

// QuarantinedRef refers to content that the servers have no record of.
type QuarantinedRef struct {
	Ref
	ExpiresMS int64 // Unix time at which the content is deleted
}

// Quarantine pins content in a Store independently of the Store's Refs. It can hold different
// content under the same Key. A Quarantine is safe for concurrent use.
type Quarantine struct {
	store *Store

	mu     sync.Mutex
	byPath map[string]QuarantinedRef
}

// OpenQuarantine loads the quarantine of a store.
func OpenQuarantine(s *Store) (*Quarantine, error) {
	q := &Quarantine{store: s, byPath: map[string]QuarantinedRef{}}
	err := s.loadRefs(quarantineDirName, func(f storedRef) { q.byPath[q.path(f.Ref)] = QuarantinedRef{f.Ref, f.ExpiresMS} })
	return q, err
}

func (q *Quarantine) path(r Ref) string {
	return filepath.Join(q.store.dir, quarantineDirName, fmt.Sprintf("%x", sha256.Sum256([]byte(refFileName(r.Key)+r.Digest.String()))))
}

// Add quarantines content that is in the store. Adding the same Ref again keeps the first expiry.
func (q *Quarantine) Add(r QuarantinedRef) error {
	data, err := json.Marshal(storedRef{Ref: r.Ref, Digest: r.Digest.String(), ExpiresMS: r.ExpiresMS})
	if err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	path := q.path(r.Ref)
	if _, known := q.byPath[path]; known {
		return nil
	}
	if err := q.store.Pin(r.Digest); err != nil {
		return err
	}
	if err := atomicfile.Write(path, data, 0o600); err != nil {
		q.store.Unpin(r.Digest)
		return err
	}
	q.byPath[path] = r
	return nil
}

// Remove removes r from the quarantine, and deletes the content unless the content is still pinned.
func (q *Quarantine) Remove(r Ref) {
	q.mu.Lock()
	defer q.mu.Unlock()
	path := q.path(r)
	if _, known := q.byPath[path]; known {
		delete(q.byPath, path)
		_ = os.Remove(path)
		q.store.unpinAndDrop(r.Digest)
	}
}

// Refs returns the quarantined Refs by artifact and job, with the newest first.
func (q *Quarantine) Refs() []QuarantinedRef {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.SortedFunc(maps.Values(q.byPath), func(a, b QuarantinedRef) int {
		return cmp.Or(cmp.Compare(a.Artifact, b.Artifact), cmp.Compare(a.Job, b.Job), cmp.Compare(b.Epoch, a.Epoch), cmp.Compare(b.Step, a.Step),
			cmp.Compare(b.Revision, a.Revision), cmp.Compare(a.Rank, b.Rank), slices.Compare(a.Digest[:], b.Digest[:]))
	})
}
