// Package swarm transfers content between nodes. A node can serve content to other nodes while
// still fetching that content. See transport/DESIGN.md for the protocol.
//
// Each agent has one Swarm. Serve sends complete or partial content to members that present a valid
// ticket. Fetch downloads content from several sources at once, resumes earlier attempts and
// reassigns chunks from slow sources to faster sources. UpdateSources changes the sources of a
// running fetch. A received frame is relayed unchanged once its tag is verified, even before the
// chunk is written to disk.
//
// Memory use is bounded regardless of how peers behave. Measured in buffers of about 1 MiB, a fetch
// uses one per connection and three per core, for at most 4 cores per connection. An upload uses at
// most 11 buffers per connection, or 15 with delta encoding. On hosts with 128 cores, delta encoding uses
// four times as many cores and buffers. In addition, the node caches up to
// Config.FrameCacheBytes of frames for relaying.
//
// This package contains no policy. Servers sign the tickets that grant read access, and
// server/controller chooses the sources. All file access goes through package chunk.
package swarm

import (
	"context"
	"log/slog"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"llmos/transport"
	"llmos/transport/chunk"
)

// Resource limits, timeouts and tuning parameters.
const (
	maxUploads                  = 64                              // connections served concurrently
	maxAcceptedConns            = 2*maxUploads + maxStripeUploads // includes connections that are still in the handshake
	maxUploadsPerPeer           = 16                              // connections served concurrently for one member
	maxStripeUploads            = 32                              // stripes served concurrently, in addition to maxUploads
	maxCoresPerConn             = 4                               // codec workers per connection
	defaultFrameCacheBytes      = 64 << 20                        // default for Config.FrameCacheBytes
	unsharedFrameCacheBytes     = 8 << 20                         // cache limit while no content has more than one transfer
	idleTimeout                 = 10 * time.Second                // maximum wait for any frame, including keepalives, from a source
	keepaliveInterval           = 2 * time.Second
	frameTimeout                = 30 * time.Second // maximum transfer time of one frame, which requires at least 35 KB/s
	manifestWaitTimeout         = time.Second      // how long an upload waits for the manifest of a fetch that has just started
	unavailableTimeout          = 2 * time.Second  // how long an upload waits for a missing chunk that no local fetch will supply
	minBackgroundBytesPerSecond = 1 << 20          // minimum total rate of throttled background transfers
	backgroundShare             = 0.05             // background rate as a fraction of the foreground rate
	foregroundActiveWindow      = 500 * time.Millisecond
	ewmaWeight                  = 0.3 // weight of the newest sample in a rateMeter
	pollInterval                = 250 * time.Millisecond
	explanationInterval         = time.Second
	requestWindowSeconds        = 0.5 // outstanding requests, in seconds of the source's rate
	minRequestWindowBytes       = 4 << 20
	maxRequestWindowBytes       = 64 << 20
	defaultGoodput              = 125e6 // bytes per second; assumed until a connection has been measured
)

// Store holds a node's content. It is implemented by a chunk.Store or a combination of stores.
type Store interface {
	Has(chunk.Digest) bool
	Open(chunk.Digest) (*chunk.Content, error)
	Manifest(chunk.Digest) (*chunk.Manifest, error)
	HasFiles(chunk.Digest, chunk.FileSet) bool
	OpenFilesForWrite(context.Context, *chunk.Manifest, chunk.FileSet) (*chunk.Content, error)
}

// Config configures a Swarm.
type Config struct {
	Creds *transport.Credentials
	Store Store
	Log   *slog.Logger
	// OnCorrupt, if not nil, is called when an upload finds that local content is corrupt.
	OnCorrupt func(d chunk.Digest, err error)
	// FrameCacheBytes limits the size of the frames cached for relaying. Zero means 64 MiB.
	FrameCacheBytes int
	// PeerBytesPerSecond limits the upload rate to each member, across all of that member's
	// connections. Zero means no limit.
	PeerBytesPerSecond int64
	// StripeIPs lists further addresses of this node, over which receivers spread their stripes.
	StripeIPs []netip.Addr
}

// Swarm fetches and serves content for one node. A Swarm is safe for concurrent use.
type Swarm struct {
	Config
	cache    *frameCache
	throttle *backgroundThrottle

	mu           sync.Mutex
	fetches      map[chunk.Digest]*activeFetch
	frameSignals map[chunk.Digest]*broadcastSignal // signaled when a frame of the content arrives
	contentRefs  map[chunk.Digest]int              // number of fetches and uploads of the content
	peers        map[string]*peerState             // by member identity
	numUploads   int                               // total across all peers
	numStripes   int                               // stripes being served; not included in numUploads
}

// New returns a Swarm. A Swarm does not need to be closed.
func New(c Config) *Swarm {
	if c.FrameCacheBytes == 0 {
		c.FrameCacheBytes = defaultFrameCacheBytes
	}
	return &Swarm{Config: c, cache: newFrameCache(c.FrameCacheBytes), throttle: newBackgroundThrottle(),
		fetches: map[chunk.Digest]*activeFetch{}, frameSignals: map[chunk.Digest]*broadcastSignal{},
		contentRefs: map[chunk.Digest]int{}, peers: map[string]*peerState{}}
}

// numCodecWorkers returns the number of goroutines that encode or decode for one connection.
func numCodecWorkers() int { return min(max(runtime.GOMAXPROCS(0), 2), maxCoresPerConn) }

// numDeltaWorkers is like numCodecWorkers for a connection with a delta base, if a task waits for the
// transfer. Deltas are too small to trigger stripes, which give other transfers more cores.
func numDeltaWorkers() int { return max(numCodecWorkers(), chunk.ScaleWorkers(maxCoresPerConn)/2) }

// acquireContent registers a transfer of content d and returns the signal that fires when a frame
// of d arrives. Call done when the transfer ends. After the last transfer, the content's frames are
// evicted from the cache.
func (s *Swarm) acquireContent(d chunk.Digest) (frameSignal *broadcastSignal, done func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.contentRefs[d]++; s.frameSignals[d] == nil {
		s.frameSignals[d] = newBroadcastSignal()
	}
	s.cache.shared.Store(s.hasSharedContentLocked())
	return s.frameSignals[d], func() {
		s.mu.Lock()
		s.contentRefs[d]--
		last := s.contentRefs[d] == 0
		if last {
			delete(s.contentRefs, d)
			delete(s.frameSignals, d)
		}
		s.cache.shared.Store(s.hasSharedContentLocked())
		s.mu.Unlock()
		if last {
			s.cache.evictContent(d)
		}
	}
}

// hasSharedContentLocked reports whether any content has more than one transfer. s.mu must be held.
func (s *Swarm) hasSharedContentLocked() bool {
	for _, n := range s.contentRefs {
		if n > 1 {
			return true
		}
	}
	return false
}

// broadcastSignal is a reusable, channel-based notification that wakes all current waiters.
type broadcastSignal struct {
	mu sync.Mutex
	ch chan struct{}
}

func newBroadcastSignal() *broadcastSignal { return &broadcastSignal{ch: make(chan struct{})} }

// waitChan returns a channel that the next broadcast closes.
func (s *broadcastSignal) waitChan() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ch
}

func (s *broadcastSignal) broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.ch)
	s.ch = make(chan struct{})
}
