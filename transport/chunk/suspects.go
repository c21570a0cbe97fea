package chunk

import (
	"context"
	"errors"
	"time"
)

// MarkSuspect selects content for the next call to VerifySuspects. The store itself marks content
// in which a read has found a corrupt chunk, because other chunks may be corrupt too.
func (s *Store) MarkSuspect(d Digest) {
	s.mu.Lock()
	if o := s.objects[d]; o != nil {
		o.suspect = true
	}
	s.mu.Unlock()
	s.notifySuspects()
}

// Damage returns the first corruption that a read found in the content d. The result is nil after
// the content is repaired or removed, and after the store is reopened.
func (s *Store) Damage(d Digest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.objects[d]; o != nil {
		return o.damage
	}
	return nil
}

func (s *Store) recordDamage(o *contentRecord, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.damageFoundAt = time.Now()
	if o.damage == nil {
		o.damage = cause
	}
}

func (s *Store) notifySuspects() {
	select {
	case s.suspectsChanged <- struct{}{}:
	default:
	}
}

// SuspectsChanged returns a channel that is signaled when content becomes suspect, or is removed
// because its manifest is corrupt.
func (s *Store) SuspectsChanged() <-chan struct{} { return s.suspectsChanged }

// VerifySuspects verifies all suspect content. Corrupt content becomes incomplete. The error
// describes the reads that failed for other reasons.
func (s *Store) VerifySuspects(ctx context.Context) (failed error) {
	for _, o := range s.listByLastUse(func(o *contentRecord) bool { return o.suspect }) {
		if err := s.Verify(ctx, o.digest); !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNotFound) {
			failed = errors.Join(failed, err)
		}
		s.mu.Lock()
		o.suspect = false
		s.mu.Unlock()
	}
	return failed
}
