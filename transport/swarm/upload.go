package swarm

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
)

const (
	maxQueuedRequests = 4 * maxPendingPerSource // outstanding chunk requests per receiver
	sendQueueDepth    = 2                       // encoded frames waiting to be sent
	writeBatchBytes   = 256 << 10               // small frames are batched into writes of about this size

	maxExplanationBytes  = 256
	throttlePollInterval = 10 * time.Millisecond
)

// uploadConn is a connection that serves one receiver. Each requested chunk is sent as soon as the
// chunk is available locally.
type uploadConn struct {
	swarm           *Swarm
	grant           *accessGrant
	content         *chunk.Content
	manifest        []byte     // encoded manifest; nil for a stripe
	base            *deltaBase // nil if deltas are not used
	background      bool
	headerTags      bool          // the transfer is unencrypted, and the receiver accepts header tags
	controlOut      controlStream // used only by sendLoop
	controlIn       controlStream // used only by readRequests
	mayOfferStripes bool          // cleared by sendLoop when it has sent the offer
	goodput         recentMax     // used only by sendLoop
	conn            *transport.BulkConn
	frameSignal     *broadcastSignal
	releaseContent  func()
	limiter         *rate.Limiter // shared by all connections to this receiver; nil means no limit
	selector        codecSelector

	lastExplanation   string    // used only by sendLoop
	nextExplanationAt time.Time // used only by sendLoop

	mu        sync.Mutex
	requested []int
	changed   *broadcastSignal // signaled when chunks are added to requested
}

func newUploadConn(s *Swarm, p *accessGrant, c *chunk.Content, hello *pb.BulkHello) *uploadConn {
	o := &uploadConn{swarm: s, grant: p, content: c, background: hello.Background, changed: newBroadcastSignal(),
		headerTags:      hello.HeaderTags && !p.sealer.encrypts() && c.Manifest().HasChunkHashes(),
		mayOfferStripes: hello.AcceptsStripes && !hello.Background && s.PeerBytesPerSecond == 0}
	if !hello.Stripe {
		o.manifest = c.Manifest().Encode()
	}
	o.frameSignal, o.releaseContent = s.acquireContent(p.content)
	return o
}

func (c *uploadConn) encodeWelcome() []byte {
	welcome := &pb.BulkWelcome{ManifestBytes: int64(len(c.manifest)), Base: c.base != nil, ControlTags: true}
	for _, ip := range c.swarm.StripeIPs {
		welcome.StripeIps = append(welcome.StripeIps, ip.String())
	}
	out, err := proto.Marshal(welcome)
	if err != nil {
		panic(err) // only invalid UTF-8 can fail
	}
	return out
}

func (c *uploadConn) close() {
	c.releaseContent()
	if c.base != nil {
		_ = c.base.Close()
	}
	_ = c.content.Close()
}

// errPeerDisconnected means that the receiver closed the connection, which is the normal end of an
// upload.
var errPeerDisconnected = errors.New("the receiving node disconnected")

// run serves requests until the receiver disconnects or an error occurs.
func (c *uploadConn) run(ctx context.Context) error {
	defer c.conn.Close()
	work, ctx := errgroup.WithContext(ctx)
	stop := context.AfterFunc(ctx, func() { _ = c.conn.Close() })
	defer stop()
	c.controlOut, c.controlIn = newControlStreams(c.conn)
	c.selector.initForConn(c)
	c.nextExplanationAt = time.Now().Add(pollInterval) // a short transfer needs no explanation
	ready := make(chan *frame, sendQueueDepth)
	work.Go(c.readRequests)
	workers := numCodecWorkers()
	if c.base != nil && !c.background {
		workers = numDeltaWorkers()
	}
	for range workers {
		work.Go(func() error { return c.encodeLoop(ctx, ready) })
	}
	work.Go(func() error { return c.sendLoop(ctx, ready) })
	err := work.Wait()
	close(ready)
	for f := range ready {
		if f != nil {
			f.release()
		}
	}
	if !errors.Is(err, errPeerDisconnected) {
		return err
	}
	return nil
}

// readRequests reads and handles the receiver's control frames.
func (c *uploadConn) readRequests() error {
	in := bufio.NewReaderSize(c.conn, 4<<10)
	head := make([]byte, headerBytes)
	for {
		if _, err := io.ReadFull(in, head); err != nil {
			return errors.Join(errPeerDisconnected, err)
		}
		h, err := parseHeader(head)
		if err == nil {
			err = c.controlIn.verify(in, head, h)
		}
		if err != nil {
			return err
		}
		switch h.kind {
		case kindRequestChunks:
			err = c.queueChunks(h.index, h.size)
		case kindCancelChunks:
			c.cancelChunks(h.index, h.size)
		case kindReportCorrupt:
			c.verifyReportedChunk(h.index)
		case kindRequestManifest:
			err = c.queueChunks(manifestIndex, 1)
		default:
			err = fmt.Errorf("%w: unexpected frame type %d from the receiving node", errInvalidFrame, h.kind)
		}
		if err != nil {
			return err
		}
	}
}

// manifestIndex represents a request for the manifest in uploadConn.requested.
const manifestIndex = -1

func (c *uploadConn) queueChunks(from, count int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if from+count > c.content.Manifest().NumChunks() || len(c.requested)+count > maxQueuedRequests {
		return fmt.Errorf("%w: the request for chunks %d to %d is out of range or exceeds the queue limit (%d already queued)", errInvalidFrame, from, from+count-1, len(c.requested))
	}
	for i := from; i < from+count; i++ {
		c.requested = append(c.requested, i)
	}
	c.changed.broadcast()
	return nil
}

func (c *uploadConn) cancelChunks(from, count int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requested = slices.DeleteFunc(c.requested, func(i int) bool { return i >= from && i < from+count })
}

// verifyReportedChunk verifies the local copy of a chunk that the receiver reported as corrupt, and
// evicts the chunk's cached frames. If the local copy is corrupt, the store marks the chunk as
// missing.
func (c *uploadConn) verifyReportedChunk(i int) {
	if i >= c.content.Manifest().NumChunks() {
		return
	}
	c.swarm.cache.evictChunk(c.frameKeyFor(i), c.base.digestOrZero())
	if _, err := c.content.ReadChunk(i, nil); errors.Is(err, chunk.ErrCorrupt) && c.swarm.OnCorrupt != nil {
		c.swarm.OnCorrupt(c.grant.content, err)
	}
}

// nextAvailableChunk waits until a requested chunk is in the store or the frame cache, then
// dequeues that chunk.
func (c *uploadConn) nextAvailableChunk(ctx context.Context) (int, error) {
	for {
		changed, frameSignal := c.changed.waitChan(), c.frameSignal.waitChan()
		arrived := c.content.NextArrival()
		c.mu.Lock()
		for at, i := range c.requested {
			if i == manifestIndex || c.content.HasChunk(i) || c.swarm.cache.has(c.frameKeyFor(i), c.base.digestOrZero()) {
				c.requested = slices.Delete(c.requested, at, at+1)
				c.mu.Unlock()
				return i, nil
			}
		}
		waiting := len(c.requested) > 0
		c.mu.Unlock()
		select {
		case <-changed:
		case <-frameSignal:
		case <-arrived:
		case <-time.After(unavailableTimeout):
			if waiting && !c.swarm.isFetching(c.grant.content) {
				return 0, ErrContentUnavailable
			}
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// ErrContentUnavailable means that a source lacks a requested chunk and is not fetching the
// content.
var ErrContentUnavailable = errors.New("the source node cannot provide the complete content")

func (c *uploadConn) frameKeyFor(i int) frameKey {
	return frameKey{content: c.grant.content, key: c.grant.key, index: i, headerTag: c.headerTags}
}

// encodeLoop builds a frame for each requested chunk and sends the frame to ready. A nil frame
// signals ErrContentUnavailable.
func (c *uploadConn) encodeLoop(ctx context.Context, ready chan<- *frame) error {
	enc := &frameEncoder{upload: c}
	for {
		i, err := c.nextAvailableChunk(ctx)
		if errors.Is(err, ErrContentUnavailable) {
			select {
			case ready <- nil:
			case <-ctx.Done():
			}
			return nil
		}
		if err != nil {
			return err
		}
		if i == manifestIndex {
			err = enc.sendManifest(ctx, ready)
		} else {
			var f *frame
			if f, err = c.swarm.cache.getOrEncode(ctx, c.frameKeyFor(i), c.base.digestOrZero(), func() (*frame, error) { return enc.buildChunkFrame(i) }); err == nil {
				err = enqueueFrame(ctx, ready, f)
			}
		}
		if err = c.requeueIfMissing(i, err); err != nil {
			return err
		}
	}
}

// requeueIfMissing handles the error from sending chunk i. A corrupt or missing chunk is queued
// again, because the node may fetch a good copy. Any other error is returned.
func (c *uploadConn) requeueIfMissing(i int, err error) error {
	switch {
	case errors.Is(err, chunk.ErrCorrupt):
		if c.swarm.OnCorrupt != nil {
			c.swarm.OnCorrupt(c.grant.content, err)
		}
	case !errors.Is(err, chunk.ErrNotFound):
		return err
	}
	return c.queueChunks(i, 1)
}

func enqueueFrame(ctx context.Context, ready chan<- *frame, f *frame) error {
	select {
	case ready <- f:
		return nil
	case <-ctx.Done():
		f.release()
		return ctx.Err()
	}
}
