package content

import (
	"context"
	"sync"
	"time"

	"llmos/proto/util/lru"
	"llmos/transport/chunk"
)

const (
	maxCachedBytes = 256 << 20
	// cacheEntryBytes is charged for each chunk besides its data, which bounds the number of small chunks.
	cacheEntryBytes = 4 << 10
)

// chunkCache holds the chunks that the node has read recently. The kernel reads a chunk in several
// pieces, and the node's ranks often read the same chunks. The zero value is ready for use, and is safe for
// concurrent use.
type chunkCache struct {
	mu      sync.Mutex
	entries lru.Cache[chunk.Origin, *cachedChunk]
}

// cachedChunk is a chunk that is being read or has been read.
type cachedChunk struct {
	done chan struct{} // closed when data and err are set
	data []byte
	err  error

	lastUsed time.Time // guarded by chunkCache.mu
}

// start returns the entry of a chunk. If the entry is new, read runs in another goroutine, so that one
// reader's cancellation does not fail the others.
func (c *chunkCache) start(origin chunk.Origin, size int, read func() ([]byte, error)) *cachedChunk {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.entries.Get(origin); ok {
		e.lastUsed = time.Now()
		return e
	}
	e := &cachedChunk{done: make(chan struct{}), lastUsed: time.Now()}
	c.entries.Put(origin, e, size+cacheEntryBytes)
	c.entries.Trim(maxCachedBytes, nil)
	go func() {
		defer close(e.done)
		if e.data, e.err = read(); e.err != nil {
			c.dropFailed(origin, e)
		}
	}()
	return e
}

// dropFailed removes e, unless a newer read of the chunk has replaced e.
func (c *chunkCache) dropFailed(origin chunk.Origin, e *cachedChunk) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if current, _ := c.entries.Peek(origin); current == e {
		c.entries.Remove(origin)
	}
}

func (c *chunkCache) dropUnusedSince(since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for origin, e := range c.entries.All() {
		if e.lastUsed.After(since) {
			return
		}
		c.entries.Remove(origin)
	}
}

// wait returns the chunk's data, which the caller must not modify.
func (e *cachedChunk) wait(ctx context.Context) ([]byte, error) {
	select {
	case <-e.done:
		return e.data, e.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
