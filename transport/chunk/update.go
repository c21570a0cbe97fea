package chunk

import (
	"context"
	"errors"
)

// This file lets a task use a new version of large content before that version is durable. Such content
// stays in partialDir, so a restarted store trusts only the chunks that match their hashes.

// pendingUpdate is the state that all callers of BeginUpdate share for one content. Store.mu guards it.
type pendingUpdate struct {
	series  string
	callers int
	content *Content // keeps the unsynced chunks marked as present; nil until a fetch has begun
}

// BeginUpdate announces that d is the next version of a series, such as the weights of a service. Until
// release is called, a handle from OpenFilesForWrite overwrites the files of an unused earlier version,
// and syncs nothing. Stage accepts the result, but Has reports false until Sync or release returns.
func (s *Store) BeginUpdate(d Digest, series string) (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.updates[d]
	if u == nil {
		u = &pendingUpdate{series: series}
		s.updates[d] = u
	}
	u.callers++
	return func() { s.releaseUpdate(d, u) }
}

func (s *Store) releaseUpdate(d Digest, u *pendingUpdate) {
	s.mu.Lock()
	u.callers--
	isLast := u.callers == 0
	if isLast {
		delete(s.updates, d)
	}
	c := u.content
	s.mu.Unlock()
	if isLast && c != nil {
		c.wrote.Store(true)
		_ = c.Close() // a later fetch repeats the chunks that Close could not sync
	}
}

// IsUpdating reports whether d is a pending update.
func (s *Store) IsUpdating(d Digest) bool { return s.updateSeries(d) != "" }

// updateSeries returns the series of which d is a pending update, or "".
func (s *Store) updateSeries(d Digest) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if u := s.updates[d]; u != nil {
		return u.series
	}
	return ""
}

// joinUpdate makes c defer its syncs if its content is a pending update.
func (c *Content) joinUpdate() {
	s := c.store
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.updates[c.object.digest]
	if u == nil || !c.manifest.HasChunkHashes() {
		return
	}
	if u.content == nil {
		u.content = s.openLocked(c.object)
	}
	c.object.series = u.series
	c.defersSync = true
}

// recordUnsyncedFiles replaces syncProgress for a handle that defers its syncs. After the last chunk it
// records that the files are verified, so that staging does not read them again. c.syncMu must be held.
func (c *Content) recordUnsyncedFiles() error {
	if c.MissingChunks() != nil {
		return nil
	}
	err := c.verifyCompletedFiles()
	c.resumed = true // the later sync verifies nothing
	return err
}

// Sync makes the chunks of d durable, including the chunks that an earlier process has written but not
// recorded. The content is complete afterwards if no chunk is missing. Sync ignores unknown content.
func (s *Store) Sync(ctx context.Context, d Digest) error {
	if s.Has(d) {
		return nil
	}
	c, err := s.open(d, false)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.reuseLocalChunks(ctx, nil, s.sharedTreeFiles(c.manifest, nil)); err != nil {
		return err
	}
	return c.syncProgress(true)
}

// HasFailedSync reports whether a sync of the pending update d has failed. Files that were staged before
// that sync can return old data, even if the store has fetched the content again.
func (s *Store) HasFailedSync(d Digest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.updates[d]
	return u != nil && u.content != nil && u.content.syncFailed.Load()
}
