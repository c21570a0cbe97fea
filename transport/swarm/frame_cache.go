package swarm

import (
	"context"
	"os"
	"sync"
	"sync/atomic"

	"llmos/proto/util/lru"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// bufferSizes are the size classes of frame buffers, so that a small file does not occupy the
// memory of a full chunk.
var bufferSizes = [...]int{16 << 10, 128 << 10, maxFrameBytes}

var bufferPools [len(bufferSizes)]sync.Pool

// getBuffer returns an empty buffer with a capacity of at least size. Buffers up to maxFrameBytes
// are pooled.
func getBuffer(size int) []byte {
	for i, class := range bufferSizes {
		if size > class {
			continue
		}
		if b, ok := bufferPools[i].Get().(*[]byte); ok {
			return (*b)[:0]
		}
		return make([]byte, 0, class)
	}
	return make([]byte, 0, size)
}

// putBuffer returns a buffer from getBuffer to its pool.
func putBuffer(b []byte) {
	for i, class := range bufferSizes {
		if cap(b) == class {
			b = b[:0]
			bufferPools[i].Put(&b)
			return
		}
	}
}

// frameKey identifies the sealed frame of a chunk in the frameCache.
type frameKey struct {
	content chunk.Digest
	key     string // encryption key
	index   int
	base    chunk.Digest // digest of the delta base, or zero
	// headerTag is true if the frame has a header tag. In a lookup, the receiver accepts such a frame.
	headerTag bool
}

// frame is an encoded and sealed chunk, ready to send. A frame is immutable and reference counted;
// each holder must call release once.
type frame struct {
	frameKey
	kind  frameKind
	size  int // decoded size of the chunk
	bytes []byte
	// availableBase is the base that the encoder could have used, or zero.
	availableBase chunk.Digest
	// If file is not nil, bytes holds only the header and the tag, and the payload is the next size
	// bytes of file. Such a frame is sent once and is not cached.
	file *os.File
	refs atomic.Int32
}

// wireBytes returns the size of the frame on the wire.
func (f *frame) wireBytes() int {
	if f.file != nil {
		return len(f.bytes) + f.size
	}
	return len(f.bytes)
}

// newFrame returns a frame with one reference. base is the delta base of the frame's connection.
func newFrame(key frameKey, h frameHeader, base chunk.Digest, bytes []byte) *frame {
	f := &frame{frameKey: key, kind: h.kind, size: h.size, bytes: bytes, availableBase: base}
	f.headerTag = h.integrity.hasHeaderTag()
	if h.codec == codec.Delta {
		f.base = base
	}
	f.refs.Store(1)
	return f
}

func (f *frame) retain() *frame {
	f.refs.Add(1)
	return f
}

func (f *frame) release() {
	if f.refs.Add(-1) == 0 {
		putBuffer(f.bytes)
		if f.bytes = nil; f.file != nil {
			_ = f.file.Close()
		}
	}
}

// frameCache holds the frames that the node most recently received or built, so that a chunk sent
// to several nodes is encoded and sealed only once. After a frame is evicted, a late receiver
// causes the chunk to be read from disk and encoded again.
type frameCache struct {
	maxBytes int
	shared   atomic.Bool // some content has several transfers; if false, unsharedFrameCacheBytes applies

	mu       sync.Mutex
	frames   lru.Cache[frameKey, *frame] // only put counts as a use; the cost is the buffer's capacity
	inFlight map[frameKey]chan struct{}  // frames being built; closed on success or failure
}

func newFrameCache(max int) *frameCache {
	return &frameCache{maxBytes: max, inFlight: map[frameKey]chan struct{}{}}
}

// has reports whether the cache holds a frame for a receiver with the given delta base.
func (c *frameCache) has(key frameKey, base chunk.Digest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.usableFrameLocked(key, base) != nil
}

// usableFrameLocked is like lookupLocked, but ignores a whole chunk whose encoder lacked base. A delta
// could be much smaller than such a frame.
func (c *frameCache) usableFrameLocked(key frameKey, base chunk.Digest) *frame {
	f := c.lookupLocked(key, base)
	if f != nil && base != (chunk.Digest{}) && f.availableBase != base {
		return nil
	}
	return f
}

// lookupLocked looks up a delta frame against base, then a non-delta frame, then a frame with a
// header tag if key accepts one. c.mu must be held.
func (c *frameCache) lookupLocked(key frameKey, base chunk.Digest) *frame {
	delta := key
	full := key
	delta.base, delta.headerTag = base, false
	full.base, full.headerTag = chunk.Digest{}, false
	key.base = chunk.Digest{}
	for _, candidate := range [...]frameKey{delta, full, key} {
		if f, ok := c.frames.Peek(candidate); ok {
			return f
		}
	}
	return nil
}

// put adds f as the newest frame. The cache takes its own reference, and the caller keeps the
// caller's.
func (c *frameCache) put(f *frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old, ok := c.frames.Remove(f.frameKey); ok {
		old.release()
	}
	c.frames.Put(f.frameKey, f.retain(), cap(f.bytes))
	limit := c.maxBytes
	if !c.shared.Load() { // reusing a few buffers keeps them in the CPU caches
		limit = min(limit, unsharedFrameCacheBytes)
	}
	c.frames.Trim(limit, (*frame).release)
}

// getOrEncode returns a cached frame or builds the frame with encode. Concurrent calls for the same
// frame share one call to encode. The caller must release the result.
func (c *frameCache) getOrEncode(ctx context.Context, key frameKey, base chunk.Digest, encode func() (*frame, error)) (*frame, error) {
	key.base = base
	for {
		c.mu.Lock()
		if f := c.usableFrameLocked(key, base); f != nil {
			f.retain()
			c.mu.Unlock()
			return f, nil
		}
		busy := c.inFlight[key]
		if busy == nil {
			done := make(chan struct{})
			c.inFlight[key] = done
			c.mu.Unlock()
			f, err := encode()
			if err == nil && f.file == nil {
				c.put(f)
			}
			c.mu.Lock()
			delete(c.inFlight, key)
			c.mu.Unlock()
			close(done)
			return f, err
		}
		c.mu.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// evictChunk drops every frame of a corrupt chunk that a receiver with the given delta base could
// get.
func (c *frameCache) evictChunk(key frameKey, base chunk.Digest) {
	key.headerTag = true
	c.mu.Lock()
	defer c.mu.Unlock()
	for f := c.lookupLocked(key, base); f != nil; f = c.lookupLocked(key, base) {
		c.frames.Remove(f.frameKey)
		f.release()
	}
}

// evictContent drops all frames of content d.
func (c *frameCache) evictContent(d chunk.Digest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, f := range c.frames.All() {
		if key.content == d {
			c.frames.Remove(key)
			f.release()
		}
	}
}
