package content

import (
	"context"
	"errors"
	"sync"

	"llmos/agent/checkpoint"
	"llmos/transport/chunk"
)

// tieredStore presents the disk and memory tiers to other nodes as a single store. It is safe for
// concurrent use.
type tieredStore struct {
	disk   *checkpoint.Store
	memory *checkpoint.MemoryTier

	mu            sync.Mutex
	memoryTargets map[*memoryTarget]bool
}

// memoryTarget directs content that is being fetched to a store in the memory tier.
type memoryTarget struct {
	digest chunk.Digest
	store  *checkpoint.Store
}

// preferMemory directs fetches of d to the job's memory store, space permitting, until done is
// called.
func (s *tieredStore) preferMemory(job string, d chunk.Digest) (done func()) {
	store, release, err := s.memory.AcquireStore(job)
	if err != nil {
		return func() {}
	}
	w := &memoryTarget{d, store}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.memoryTargets[w] = true
	return func() {
		defer release()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.memoryTargets, w)
	}
}

// preferredMemoryStore returns the memory store that should receive d, or nil if d goes to disk.
func (s *tieredStore) preferredMemoryStore(d chunk.Digest) *checkpoint.Store {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := range s.memoryTargets {
		if w.digest == d {
			return w.store
		}
	}
	return nil
}

// Has reports whether either tier has the complete content d.
func (s *tieredStore) Has(d chunk.Digest) bool {
	return s.disk.Has(d) || s.memory.FindStoreWith(d) != nil
}

// Open opens the content d. It prefers a complete copy on disk, which no task can have modified,
// then a complete copy in memory, and then a partial copy.
func (s *tieredStore) Open(d chunk.Digest) (*chunk.Content, error) {
	if s.disk.Has(d) {
		return s.disk.Open(d)
	}
	for _, held := range []*checkpoint.Store{s.memory.FindStoreWith(d), s.preferredMemoryStore(d)} {
		if held == nil {
			continue
		}
		if c, err := held.Open(d); !errors.Is(err, chunk.ErrNotFound) {
			return c, err
		}
	}
	return s.disk.Open(d)
}

// Manifest returns the manifest of complete or partial content.
func (s *tieredStore) Manifest(d chunk.Digest) (*chunk.Manifest, error) {
	c, err := s.Open(d)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Manifest(), nil
}

// HasFiles reports whether either tier has the selected files of the content d.
func (s *tieredStore) HasFiles(d chunk.Digest, files chunk.FileSet) bool {
	return s.disk.HasFiles(d, files) || s.memory.FindStoreWith(d) != nil
}

// OpenFilesForWrite opens content for receiving chunks. It uses the memory tier for the whole content if
// preferMemory requested that and there is space, and otherwise the disk.
func (s *tieredStore) OpenFilesForWrite(ctx context.Context, m *chunk.Manifest, files chunk.FileSet) (*chunk.Content, error) {
	if held := s.preferredMemoryStore(m.Digest()); held != nil && files == nil && s.memory.NoSpaceReason(m.DiskUsage()) == "" {
		if c, err := held.OpenForWrite(ctx, m); !errors.Is(err, chunk.ErrNoSpace) {
			return c, err
		}
	}
	return s.disk.OpenFilesForWrite(ctx, m, files)
}
