package content

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"llmos/transport/chunk"
)

// sharedResultLifetime is how long later calls reuse a finished download. It covers the time until the
// first caller has published the content, and is much shorter than the content's pin.
const sharedResultLifetime = uploadRetention / 6

// sharedImports makes concurrent imports of the same content share one download.
type sharedImports struct {
	calls atomic.Int32 // number of active FetchContent calls

	mu    sync.Mutex
	byKey map[string]*sharedImport
}

type sharedImport struct {
	progress *importProgress
	done     chan struct{}
	manifest *chunk.Manifest // set before done is closed; nil after a failure
}

// run returns the result of a current or recent download with the same key, or else calls download. If
// the other download fails or its caller disconnects, one of the waiting calls downloads instead.
func (s *sharedImports) run(ctx context.Context, key string, progress *atomic.Pointer[importProgress], isStored func(chunk.Digest) bool, download func() (*chunk.Manifest, error)) (*chunk.Manifest, error) {
	for {
		shared, isNew := s.join(key)
		progress.Store(shared.progress)
		if isNew {
			defer close(shared.done)
			m, err := download()
			if shared.manifest = m; err != nil {
				s.forget(key, shared)
			} else {
				time.AfterFunc(sharedResultLifetime, func() { s.forget(key, shared) })
			}
			return m, err
		}
		select {
		case <-shared.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if shared.manifest != nil && isStored(shared.manifest.Digest()) {
			return shared.manifest, nil
		}
		s.forget(key, shared)
	}
}

func (s *sharedImports) join(key string) (shared *sharedImport, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if shared := s.byKey[key]; shared != nil {
		return shared, false
	}
	if s.byKey == nil {
		s.byKey = map[string]*sharedImport{}
	}
	s.byKey[key] = &sharedImport{progress: &importProgress{}, done: make(chan struct{})}
	return s.byKey[key], true
}

func (s *sharedImports) forget(key string, shared *sharedImport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byKey[key] == shared {
		delete(s.byKey, key)
	}
}
