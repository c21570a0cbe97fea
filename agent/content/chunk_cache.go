package content

import (
	"container/list"
	"context"
	"sync"
	"time"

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
	entries map[chunk.Origin]*cachedChunk
	order   list.List // of *cachedChunk; least recently used first
	bytes   int
}

// cachedChunk is a chunk that is being read or has been read.
type cachedChunk struct {
	origin chunk.Origin
	done   chan struct{} // closed when data and err are set
	data   []byte
	err    error

	// Guarded by chunkCache.mu:
	cost     int
	lastUsed time.Time
	position *list.Element
}

// start returns the entry of a chunk. If the entry is new, read runs in another goroutine, so that one
// reader's cancellation does not fail the others.
func (c *chunkCache) start(origin chunk.Origin, size int, read func() ([]byte, error)) *cachedChunk {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[origin]; e != nil {
		e.lastUsed = time.Now()
		c.order.MoveToBack(e.position)
		return e
	}
	if c.entries == nil {
		c.entries = map[chunk.Origin]*cachedChunk{}
	}
	e := &cachedChunk{origin: origin, done: make(chan struct{}), cost: size + cacheEntryBytes, lastUsed: time.Now()}
	e.position = c.order.PushBack(e)
	c.entries[origin] = e
	c.bytes += e.cost
	for c.bytes > maxCachedBytes {
		c.removeLocked(c.order.Front().Value.(*cachedChunk))
	}
	go func() {
		defer close(e.done)
		if e.data, e.err = read(); e.err != nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.removeLocked(e)
		}
	}()
	return e
}

func (c *chunkCache) removeLocked(e *cachedChunk) {
	if c.entries[e.origin] == e {
		delete(c.entries, e.origin)
		c.order.Remove(e.position)
		c.bytes -= e.cost
	}
}

func (c *chunkCache) dropUnusedSince(since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.order.Len() > 0 {
		oldest := c.order.Front().Value.(*cachedChunk)
		if oldest.lastUsed.After(since) {
			return
		}
		c.removeLocked(oldest)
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
