package chunk

import (
	"fmt"
	"os"
	"time"
)

const (
	// partialRetention is how long unused incomplete content is kept for another fetch attempt.
	partialRetention = 24 * time.Hour
	// minFreeDiskDivisor sets the low-disk threshold: idle content is evicted while less than
	// 1/minFreeDiskDivisor of the disk is free.
	minFreeDiskDivisor = 10
	// minIdleBeforeTrim is how long content must be unused before EvictIfDiskLow may evict it. The
	// delay protects content that has just arrived.
	minIdleBeforeTrim = 10 * time.Minute
)

// ensureSpace evicts content until size more bytes fit within the store's limit and disk more bytes
// fit on the disk. The caller must hold s.spaceMu until the space is allocated.
func (s *Store) ensureSpace(size, disk int64) error {
	s.evictExpired()
	return s.evictUntilFits(size, disk)
}

// EvictIfDiskLow frees disk space for other programs. While less than 10% of the disk is free, it
// evicts content that is not pinned and has not been used recently. Call it periodically.
func (s *Store) EvictIfDiskLow() {
	s.spaceMu.Lock()
	defer s.spaceMu.Unlock()
	s.evictExpired()
	s.RemoveUnusedCopies()
	for {
		free, all := s.diskSpace()
		if free >= all/minFreeDiskDivisor {
			return
		}
		s.mu.Lock()
		rest := ""
		if o := s.oldestIdleLocked(func(o *contentRecord) bool { return time.Since(o.lastUsed) > minIdleBeforeTrim }); o != nil {
			o.removed = true
			rest = s.detachLocked(o)
		}
		s.mu.Unlock()
		if rest == "" || os.RemoveAll(rest) != nil {
			return
		}
	}
}

// EvictAllIdle removes all complete and incomplete content that is neither pinned nor open.
func (s *Store) EvictAllIdle() {
	s.evictMatching(func(*contentRecord) bool { return true })
}

// MakeRoom evicts content until bytes more fit on the disk. The error wraps ErrNoSpace if they cannot fit.
func (s *Store) MakeRoom(bytes int64) error {
	return s.allocateOutsideStore(bytes, func() error { return nil })
}

// MakeRoomForContent is like MakeRoom for bytes that also count against the store's limit.
func (s *Store) MakeRoomForContent(bytes int64) error {
	s.spaceMu.Lock()
	defer s.spaceMu.Unlock()
	return s.ensureSpace(bytes, bytes)
}

// allocateOutsideStore frees need bytes for a copy outside the store but on the same disk, then
// calls take to allocate the space.
func (s *Store) allocateOutsideStore(need int64, take func() error) error {
	s.spaceMu.Lock()
	defer s.spaceMu.Unlock()
	if err := s.evictUntilFits(0, need); err != nil {
		return err
	}
	return take()
}

// evictUntilFits evicts idle content, least recently used first, until store more bytes fit within
// the store's limit and disk more bytes fit on the disk. If eviction cannot free enough space,
// nothing is evicted and the error wraps ErrNoSpace.
func (s *Store) evictUntilFits(store, disk int64) error {
	if free, _ := s.diskSpace(); disk+s.Reserve > free {
		s.RemoveUnusedCopies()
	}
	for {
		free, _ := s.diskSpace()
		s.mu.Lock()
		used, evictable := s.reservedBytes, int64(0)
		for _, o := range s.objects {
			used += o.size
			if o.isIdle() {
				evictable += o.size
			}
		}
		over := disk + s.Reserve - free
		if s.Bytes > 0 {
			over = max(over, used+store-s.Bytes)
		}
		if over <= 0 || over > evictable {
			s.mu.Unlock()
			if over > 0 {
				return DetailedError{Kind: ErrNoSpace, Detail: fmt.Errorf("%d bytes are needed, which is %d bytes more than can be freed", disk, over-evictable)}
			}
			return nil
		}
		oldest := s.oldestIdleLocked((*contentRecord).isIdle)
		oldest.removed = true
		rest := s.detachLocked(oldest)
		s.mu.Unlock()
		if err := os.RemoveAll(rest); err != nil {
			return fmt.Errorf("evict %s: %w", oldest.digest, err)
		}
	}
}

// isIdle reports whether the content is neither pinned nor open.
func (r *contentRecord) isIdle() bool { return r.pins == 0 && r.openCount == 0 }

// oldestIdleLocked returns the least recently used idle content that satisfies match, or nil. s.mu
// must be held.
func (s *Store) oldestIdleLocked(match func(*contentRecord) bool) (oldest *contentRecord) {
	for _, o := range s.objects {
		if o.isIdle() && match(o) && (oldest == nil || o.lastUsed.Before(oldest.lastUsed)) {
			oldest = o
		}
	}
	return oldest
}

// evictExpired removes incomplete content that has been unused for partialRetention, and the
// retired versions that no update has reused.
func (s *Store) evictExpired() {
	s.evictMatching(func(o *contentRecord) bool {
		if !o.retiredAt.IsZero() {
			return time.Since(o.retiredAt) > retiredRetention
		}
		return !o.complete && time.Since(o.lastUsed) > partialRetention
	})
}

// evictMatching removes all idle content that satisfies match.
func (s *Store) evictMatching(match func(*contentRecord) bool) {
	s.mu.Lock()
	var rest []string
	for _, o := range s.objects {
		if o.isIdle() && match(o) {
			o.removed = true
			rest = append(rest, s.detachLocked(o))
		}
	}
	s.mu.Unlock()
	for _, path := range rest {
		_ = os.RemoveAll(path) // OpenStore removes any leftovers
	}
}
