package chunk

import (
	"context"
	"errors"
	"time"
)

const (
	// scrubInterval is the minimum time between two scrubs of the same content.
	scrubInterval = 24 * time.Hour
	// scrubStepBytes is the amount of work in one call to Scrubber.Step. The content is closed
	// between steps, so a scrub does not delay eviction.
	scrubStepBytes = 64 << 20
	// minScrubReadBytes is the minimum cost of one read, which bounds the rate of small reads.
	minScrubReadBytes = 64 << 10
)

// Scrubber reads all complete content of a store in small steps, to find corruption in content
// that no task reads. A Scrubber is not safe for concurrent use.
type Scrubber struct {
	store   *Store
	current *contentRecord // nil between contents
	next    int            // next chunk of current
}

// NewScrubber returns a Scrubber for s.
func NewScrubber(s *Store) *Scrubber { return &Scrubber{store: s} }

// Step verifies the next part of the content whose last scrub is the oldest. It returns the cost in
// bytes, from which the caller computes the pause before the next step. The cost is 0 if no content
// is due. Corrupt content becomes incomplete and suspect. After any error, the next step continues
// with other content.
func (s *Scrubber) Step(ctx context.Context, now time.Time) (cost int64, err error) {
	if s.current == nil {
		if s.current, s.next = s.store.nextToScrub(now), 0; s.current == nil {
			return 0, nil
		}
	}
	c, err := s.store.open(s.current.digest, false)
	if err == nil {
		defer c.Close()
		var buf []byte
		for ; err == nil && s.next < c.manifest.numChunks; s.next++ {
			if cost >= scrubStepBytes || ctx.Err() != nil {
				return cost, ctx.Err()
			}
			buf, err = c.ReadChunk(s.next, buf)
			cost += int64(max(len(buf), minScrubReadBytes))
		}
		_ = c.root.Chtimes(".", time.Time{}, now) // a failure only repeats the scrub after a restart
	}
	s.store.mu.Lock()
	s.current.scrubbedAt = now
	s.store.mu.Unlock()
	s.current = nil
	if errors.Is(err, ErrNotFound) { // the content was removed, or another reader found the damage
		err = nil
	}
	return max(cost, minScrubReadBytes), err
}

// nextToScrub returns the complete content that has been due for the longest time, or nil.
func (s *Store) nextToScrub(now time.Time) (oldest *contentRecord) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.objects {
		// The absolute value covers a scrub time that a wrong clock placed in the future.
		if o.complete && !o.removed && now.Sub(o.scrubbedAt).Abs() >= scrubInterval && (oldest == nil || o.scrubbedAt.Before(oldest.scrubbedAt)) {
			oldest = o
		}
	}
	return oldest
}
