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

func (o *uploadConn) encodeWelcome() []byte {
	out, err := proto.Marshal(&pb.BulkWelcome{ManifestBytes: int64(len(o.manifest)), Base: o.base != nil})
	if err != nil {
		panic(err) // marshaling two scalar fields cannot fail
	}
	return out
}

func (o *uploadConn) close() {
	o.swarm.mu.Lock()
	delete(o.swarm.uploads, o)
	o.swarm.mu.Unlock()
	o.releaseContent()
	if o.base != nil {
		_ = o.base.Close()
	}
	_ = o.content.Close()
}

// errPeerDisconnected means that the receiver closed the connection, which is the normal end of an
// upload.
var errPeerDisconnected = errors.New("the reader has gone")

// run serves requests until the receiver disconnects or an error occurs.
func (o *uploadConn) run(ctx context.Context) error {
	defer o.conn.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(ctx, func() { _ = o.conn.Close() })
	defer stop()
	o.selector.initForConn(o)
	ready := make(chan *frame, sendQueueDepth)
	var work sync.WaitGroup
	do := func(f func(context.Context) error) {
		work.Go(func() {
			if err := f(ctx); err != nil {
				cancel(err)
			}
		})
	}
	do(o.readRequests)
	for range numCodecWorkers() {
		do(func(ctx context.Context) error { return o.encodeLoop(ctx, ready) })
	}
	do(func(ctx context.Context) error { return o.sendLoop(ctx, ready) })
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
func (o *uploadConn) readRequests(context.Context) error {
	in := bufio.NewReaderSize(o.conn, 4<<10)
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
			err = o.queueChunks(h.index, h.size)
		case kindCancelChunks:
			o.cancelChunks(h.index, h.size)
		case kindReportCorrupt:
			o.verifyReportedChunk(h.index)
		case kindRequestManifest:
			err = o.queueChunks(manifestIndex, 1)
		default:
			err = fmt.Errorf("%w: a reader sends none of kind %d", errInvalidFrame, h.kind)
		}
		if err != nil {
			return err
		}
	}
}

// manifestIndex represents a request for the manifest in uploadConn.requested.
const manifestIndex = -1

func (o *uploadConn) queueChunks(from, count int) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if from+count > o.content.Manifest().NumChunks() || len(o.requested)+count > maxQueuedRequests {
		return fmt.Errorf("%w: the reader wants chunks %d to %d, and waits for %d", errInvalidFrame, from, from+count-1, len(o.requested))
	}
	for i := from; i < from+count; i++ {
		o.requested = append(o.requested, i)
	}
	o.changed.broadcast()
	return nil
}

func (o *uploadConn) cancelChunks(from, count int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.requested = slices.DeleteFunc(o.requested, func(i int) bool { return i >= from && i < from+count })
}

// verifyReportedChunk verifies the local copy of a chunk that the receiver reported as corrupt, and
// evicts the chunk's cached frames. If the local copy is corrupt, the store marks the chunk as
// missing.
func (o *uploadConn) verifyReportedChunk(i int) {
	if i >= o.content.Manifest().NumChunks() {
		return
	}
	o.swarm.cache.evictChunk(o.frameKeyFor(i), o.base.digestOrZero())
	if _, err := o.content.ReadChunk(i, nil); errors.Is(err, chunk.ErrCorrupt) && o.swarm.OnCorrupt != nil {
		o.swarm.OnCorrupt(o.grant.content, err)
	}
}

// nextAvailableChunk waits until a requested chunk is in the store or the frame cache, then
// dequeues that chunk.
func (o *uploadConn) nextAvailableChunk(ctx context.Context) (int, error) {
	for {
		changed, frameSignal := o.changed.waitChan(), o.frameSignal.waitChan()
		_, arrived := o.content.ArrivedSince(0)
		o.mu.Lock()
		for at, i := range o.requested {
			if i == manifestIndex || o.content.HasChunk(i) || o.swarm.cache.has(o.frameKeyFor(i), o.base.digestOrZero()) {
				o.requested = slices.Delete(o.requested, at, at+1)
				o.mu.Unlock()
				return i, nil
			}
		}
		waiting := len(o.requested) > 0
		o.mu.Unlock()
		select {
		case <-changed:
		case <-frameSignal:
		case <-arrived:
		case <-time.After(unavailableTimeout):
			if waiting && !o.swarm.isFetching(o.grant.content) {
				return 0, ErrContentUnavailable
			}
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// ErrContentUnavailable means that a source lacks a requested chunk and is not fetching the
// content.
var ErrContentUnavailable = errors.New("the source will not have all of it")

func (o *uploadConn) frameKeyFor(i int) frameKey {
	return frameKey{content: o.grant.content, key: o.grant.key, index: i}
}

// encodeLoop builds a frame for each requested chunk and sends the frame to ready. A nil frame
// signals ErrContentUnavailable.
func (o *uploadConn) encodeLoop(ctx context.Context, ready chan<- *frame) error {
	enc := &frameEncoder{upload: o}
	for {
		i, err := o.nextAvailableChunk(ctx)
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
			if f, err = o.swarm.cache.getOrEncode(ctx, o.frameKeyFor(i), o.base.digestOrZero(), func() (*frame, error) { return enc.buildChunkFrame(i) }); err == nil {
				err = enqueueFrame(ctx, ready, f)
			}
		}
		if err = o.requeueIfMissing(i, err); err != nil {
			return err
		}
	}
}

// requeueIfMissing handles the error from sending chunk i. A corrupt or missing chunk is queued
// again, because the node may fetch a good copy. Any other error is returned.
func (o *uploadConn) requeueIfMissing(i int, err error) error {
	switch {
	case errors.Is(err, chunk.ErrCorrupt):
		if o.swarm.OnCorrupt != nil {
			o.swarm.OnCorrupt(o.grant.content, err)
		}
	case !errors.Is(err, chunk.ErrNotFound):
		return err
	}
	return o.queueChunks(i, 1)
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
func (o *uploadConn) sendLoop(ctx context.Context, ready <-chan *frame) error {
	idle := time.NewTicker(keepaliveInterval)
	defer idle.Stop()
	quiet := true
	for {
		select {
		case f := <-ready:
			if quiet = false; f == nil {
				return errors.Join(ErrContentUnavailable, o.sendControlFrame(kindUnavailable))
			}
			if err := o.writeFrameBatch(ctx, f, ready); err != nil {
				return err
			}
		case <-idle.C:
			if quiet {
				if err := o.sendControlFrame(kindKeepalive); err != nil {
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
func (o *uploadConn) sendControlFrame(k frameKind) error {
	var b [headerBytes]byte
	(&frameHeader{kind: k}).marshalTo(b[:])
	_ = o.conn.SetWriteDeadline(time.Now().Add(frameTimeout))
	_, err := o.conn.Write(b[:])
	return err
}

// waitForBandwidth blocks until the background throttle and the peer's rate limit allow sending the
// given number of bytes. Keepalives are sent during the wait.
func (o *uploadConn) waitForBandwidth(ctx context.Context, bytes int) error {
	if !o.background {
		o.swarm.throttle.recordForegroundBytes(bytes)
	}
	passed := !o.background
	for lastKeepalive := time.Now(); ; {
		passed = passed || o.swarm.throttle.allow(bytes)
		if passed && (o.limiter == nil || o.limiter.AllowN(time.Now(), min(bytes, maxFrameBytes))) {
			return nil
		}
		if ctxtime.Sleep(ctx, throttlePollInterval) != nil {
			return ctx.Err()
		}
		if time.Since(lastKeepalive) > keepaliveInterval {
			if err := o.sendControlFrame(kindKeepalive); err != nil {
				return err
			}
			lastKeepalive = time.Now()
		}
	}
}

// writeFrameBatch sends f in a single write, together with further queued frames up to about
// writeBatchBytes.
func (o *uploadConn) writeFrameBatch(ctx context.Context, f *frame, ready <-chan *frame) error {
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
	if err := o.waitForBandwidth(ctx, bytes); err != nil {
		return err
	}
	if err := o.conn.SetWriteDeadline(time.Now().Add(frameTimeout)); err != nil {
		return err
	}
	if _, err := o.conn.WriteBuffers(&out); err != nil {
		return err
	}
	return o.recordSentFrames(frames, bytes)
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
func (o *uploadConn) recordSentFrames(frames []*frame, bytes int) error {
	now := time.Now()
	o.stats.mu.Lock()
	o.stats.wireBytes += int64(bytes)
	for _, f := range frames {
		o.stats.decodedBytes += int64(f.size)
		o.stats.meter.add(f.size)
	}
	_, updated := o.stats.meter.updateRate(now)
	note := ""
	if updated && now.Sub(o.stats.explainedAt) >= explanationInterval {
		if _, reason := o.selector.explainSelection(); reason != o.stats.lastExplanation {
			note, o.stats.lastExplanation, o.stats.explainedAt = reason, reason, now
		}
	}
	o.stats.mu.Unlock()
	if updated {
		if goodput := transport.TCPDeliveryRate(o.conn.Conn); goodput > 0 {
			o.selector.observeGoodput(goodput)
		}
	}
	if note == "" {
		return nil
	}
	text := note[:min(len(note), maxExplanationBytes)]
	buf := append(getBuffer(headerBytes + len(text) + tagBytes)[:headerBytes], text...)
	buf = o.grant.sealer.seal(buf, frameHeader{kind: kindCodecExplanation, size: len(text)}, chunk.Digest{})
	_, err := o.conn.Write(buf)
	putBuffer(buf)
	return err
}
