package swarm

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/proto"

	"llmos/proto/ctxtime"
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
	swarm          *Swarm
	grant          *accessGrant
	content        *chunk.Content
	manifest       []byte     // encoded manifest
	base           *deltaBase // nil if deltas are not used
	background     bool
	conn           *transport.BulkConn
	frameSignal    *broadcastSignal
	releaseContent func()
	limiter        *rate.Limiter // shared by all connections to this receiver; nil means no limit
	selector       codecSelector
	stats          uploadStats

	mu        sync.Mutex
	requested []int
	changed   *broadcastSignal // signaled when chunks are added to requested
}

func newUploadConn(s *Swarm, p *accessGrant, c *chunk.Content, background bool) *uploadConn {
	o := &uploadConn{swarm: s, grant: p, content: c, manifest: c.Manifest().Encode(), background: background, changed: newBroadcastSignal()}
	o.frameSignal, o.releaseContent = s.acquireContent(p.content)
	s.mu.Lock()
	s.uploads[o] = struct{}{}
	s.mu.Unlock()
	return o
}

func (c *uploadConn) encodeWelcome() []byte {
	out, err := proto.Marshal(&pb.BulkWelcome{ManifestBytes: int64(len(c.manifest)), Base: c.base != nil})
	if err != nil {
		panic(err) // marshaling two scalar fields cannot fail
	}
	return out
}

func (c *uploadConn) close() {
	c.swarm.mu.Lock()
	delete(c.swarm.uploads, c)
	c.swarm.mu.Unlock()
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
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(ctx, func() { _ = c.conn.Close() })
	defer stop()
	c.selector.initForConn(c)
	ready := make(chan *frame, sendQueueDepth)
	var work sync.WaitGroup
	do := func(f func(context.Context) error) {
		work.Go(func() {
			if err := f(ctx); err != nil {
				cancel(err)
			}
		})
	}
	do(c.readRequests)
	for range numCodecWorkers() {
		do(func(ctx context.Context) error { return c.encodeLoop(ctx, ready) })
	}
	do(func(ctx context.Context) error { return c.sendLoop(ctx, ready) })
	work.Wait()
	close(ready)
	for f := range ready {
		if f != nil {
			f.release()
		}
	}
	if err := context.Cause(ctx); !errors.Is(err, errPeerDisconnected) {
		return err
	}
	return nil
}

// readRequests reads and handles the receiver's control frames.
func (c *uploadConn) readRequests(context.Context) error {
	in := bufio.NewReaderSize(c.conn, 4<<10)
	head := make([]byte, headerBytes)
	for {
		if _, err := io.ReadFull(in, head); err != nil {
			return errors.Join(errPeerDisconnected, err)
		}
		h, err := parseHeader(head)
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
		_, arrived := c.content.ArrivedSince(0)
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
	return frameKey{content: c.grant.content, key: c.grant.key, index: i}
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

// sendLoop writes the frames from ready, and sends keepalives while there are no frames.
func (c *uploadConn) sendLoop(ctx context.Context, ready <-chan *frame) error {
	idle := time.NewTicker(keepaliveInterval)
	defer idle.Stop()
	quiet := true
	for {
		select {
		case f := <-ready:
			if quiet = false; f == nil {
				return errors.Join(ErrContentUnavailable, c.sendControlFrame(kindUnavailable))
			}
			if err := c.writeFrameBatch(ctx, f, ready); err != nil {
				return err
			}
		case <-idle.C:
			if quiet {
				if err := c.sendControlFrame(kindKeepalive); err != nil {
					return err
				}
			}
			quiet = true
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// sendControlFrame sends a frame that has no payload.
func (c *uploadConn) sendControlFrame(k frameKind) error {
	var b [headerBytes]byte
	(&frameHeader{kind: k}).marshalTo(b[:])
	_ = c.conn.SetWriteDeadline(time.Now().Add(frameTimeout))
	_, err := c.conn.Write(b[:])
	return err
}

// waitForBandwidth blocks until the background throttle and the peer's rate limit allow sending the
// given number of bytes. Keepalives are sent during the wait.
func (c *uploadConn) waitForBandwidth(ctx context.Context, bytes int) error {
	if !c.background {
		c.swarm.throttle.recordForegroundBytes(bytes)
	}
	passed := !c.background
	for lastKeepalive := time.Now(); ; {
		passed = passed || c.swarm.throttle.allow(bytes)
		if passed && (c.limiter == nil || c.limiter.AllowN(time.Now(), min(bytes, maxFrameBytes))) {
			return nil
		}
		if ctxtime.Sleep(ctx, throttlePollInterval) != nil {
			return ctx.Err()
		}
		if time.Since(lastKeepalive) > keepaliveInterval {
			if err := c.sendControlFrame(kindKeepalive); err != nil {
				return err
			}
			lastKeepalive = time.Now()
		}
	}
}

// writeFrameBatch sends f in a single write, together with further queued frames up to about
// writeBatchBytes.
func (c *uploadConn) writeFrameBatch(ctx context.Context, f *frame, ready <-chan *frame) error {
	frames := []*frame{f}
	defer func() {
		for _, f := range frames {
			f.release()
		}
	}()
	bytes, out := len(f.bytes), net.Buffers{f.bytes}
gather:
	for bytes < writeBatchBytes {
		select {
		case more := <-ready:
			if more == nil {
				return ErrContentUnavailable
			}
			frames, out, bytes = append(frames, more), append(out, more.bytes), bytes+len(more.bytes)
		default:
			break gather
		}
	}
	if err := c.waitForBandwidth(ctx, bytes); err != nil {
		return err
	}
	if err := c.conn.SetWriteDeadline(time.Now().Add(frameTimeout)); err != nil {
		return err
	}
	if _, err := c.conn.WriteBuffers(&out); err != nil {
		return err
	}
	return c.recordSentFrames(frames, bytes)
}

// uploadStats holds the statistics of an uploadConn.
type uploadStats struct {
	mu              sync.Mutex
	wireBytes       int64     // bytes sent on the wire
	decodedBytes    int64     // decoded size of the sent frames
	meter           rateMeter // rate of decoded bytes
	lastExplanation string
	explainedAt     time.Time // when lastExplanation was sent
}

// recordSentFrames updates the statistics and passes the connection's goodput to the codec
// selector. If the explanation of the codec choice has changed, the new explanation is sent to the
// receiver, at most once per explanationInterval.
func (c *uploadConn) recordSentFrames(frames []*frame, bytes int) error {
	now := time.Now()
	c.stats.mu.Lock()
	c.stats.wireBytes += int64(bytes)
	for _, f := range frames {
		c.stats.decodedBytes += int64(f.size)
		c.stats.meter.add(f.size)
	}
	_, updated := c.stats.meter.updateRate(now)
	note := ""
	if updated && now.Sub(c.stats.explainedAt) >= explanationInterval {
		if _, reason := c.selector.explainSelection(); reason != c.stats.lastExplanation {
			note, c.stats.lastExplanation, c.stats.explainedAt = reason, reason, now
		}
	}
	c.stats.mu.Unlock()
	if updated {
		if goodput := transport.TCPDeliveryRate(c.conn.Conn); goodput > 0 {
			c.selector.observeGoodput(goodput)
		}
	}
	if note == "" {
		return nil
	}
	text := note[:min(len(note), maxExplanationBytes)]
	buf := append(getBuffer(headerBytes + len(text) + tagBytes)[:headerBytes], text...)
	buf = c.grant.sealer.seal(buf, frameHeader{kind: kindCodecExplanation, size: len(text)}, chunk.Digest{})
	_, err := c.conn.Write(buf)
	putBuffer(buf)
	return err
}
