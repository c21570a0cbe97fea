package swarm

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/ctxtime"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// downloadConn is a connection to one source of a fetch.
type downloadConn struct {
	fetch       *activeFetch
	source      Source
	id          int // source ID in the chunkPicker
	conn        *transport.BulkConn
	reader      *bufio.Reader
	grant       *accessGrant // from the ticket that opened this connection
	controlOut  controlStream
	controlIn   controlStream
	wake        *broadcastSignal // wakes requestLoop
	cancel      context.CancelCauseFunc
	prefetched  int      // number of leading chunks requested before the content was opened
	headerTags  bool     // the source may send frames with a header tag
	isStripe    bool     // this is an additional connection to the source
	stripeAddrs []string // addresses of the source for additional connections

	duplicates atomic.Int32 // count of received chunks that were not pending

	// Guarded by fetch.mu:
	meter        rateMeter // rate of chunk bytes from this source
	lastActivity time.Time // when a chunk last arrived, or when nothing was last pending
	offered      bool      // the source has offered stripes
	toCancel     []int     // chunks reassigned to another source

	corruptChunks []int // corrupt chunks to report to the source
	corruptErr    error // if not nil, the connection ends with this error after the report
}

// downloadFrom connects to a source and downloads chunks until the connection ends. moved reports
// whether the fetch received any new chunk during that time.
func (f *activeFetch) downloadFrom(ctx context.Context, worker *sourceWorker) (moved bool, err error) {
	in, manifestBytes, err := f.dial(ctx, worker.source, false)
	if err != nil {
		return false, err
	}
	before := f.receivedBytes.Load()
	var striping sync.WaitGroup
	defer striping.Wait()
	err = in.download(ctx, manifestBytes, func(ctx context.Context) {
		worker.connected.Store(true)
		f.setSourceFailing(worker.source.NodeID, nil)
		striping.Go(func() { in.maintainStripes(ctx) })
	})
	return f.receivedBytes.Load() > before, err
}

// dial opens a connection to a source. The caller must call download on the result.
func (f *activeFetch) dial(ctx context.Context, source Source, stripe bool) (in *downloadConn, manifestBytes int64, err error) {
	f.mu.Lock()
	hello := &pb.BulkHello{Ticket: f.request.Ticket, Background: !f.foreground.Load(), HeaderTags: !f.fullTags, ControlTags: true, AcceptsStripes: !stripe, Stripe: stripe}
	if base := f.request.Base; base != (chunk.Digest{}) {
		hello.BaseSha256 = base[:]
	}
	f.mu.Unlock()
	// The source encrypts with the key in this ticket, which can be newer than the fetch's first ticket.
	_, grant, err := parseTicket(hello.Ticket)
	if err != nil {
		return nil, 0, err
	}
	hello.HeaderTags = hello.HeaderTags && !grant.sealer.encrypts()
	message, err := proto.Marshal(hello)
	if err != nil {
		return nil, 0, err
	}
	conn, answer, err := transport.DialBulk(ctx, source.Addr, f.swarm.Creds, pb.MemberRole_MEMBER_ROLE_AGENT, source.NodeID, message)
	if err != nil {
		return nil, 0, err
	}
	welcome := &pb.BulkWelcome{}
	if err := proto.Unmarshal(answer, welcome); err != nil {
		_ = conn.Close()
		return nil, 0, fmt.Errorf("cannot decode the source node's response: %w", err)
	}
	in = &downloadConn{fetch: f, source: source, grant: grant, conn: conn, reader: bufio.NewReaderSize(conn, 16<<10), wake: newBroadcastSignal(),
		headerTags: hello.HeaderTags, isStripe: stripe, stripeAddrs: stripeAddrs(source.Addr, welcome.StripeIps)}
	in.controlOut, in.controlIn = newControlStreams(conn, welcome.ControlTags)
	return in, welcome.ManifestBytes, nil
}

// download receives chunks until the connection ends, and closes the connection. It calls onReady
// when the connection can receive chunks, with a context that ends with the connection.
func (d *downloadConn) download(ctx context.Context, manifestBytes int64, onReady func(context.Context)) error {
	f := d.fetch
	defer d.conn.Close()
	ctx, d.cancel = context.WithCancelCause(ctx)
	defer d.cancel(nil)
	stop := context.AfterFunc(ctx, func() { _ = d.conn.Close() })
	defer stop()
	if err := d.ensureContentOpen(ctx, manifestBytes); err != nil {
		return cancelCauseOr(ctx, err)
	}
	f.addConn(d)
	defer f.removeConn(d)
	onReady(ctx)
	f.wake.broadcast() // sources that are not in the request can be dropped at this point
	var asking sync.WaitGroup
	defer asking.Wait()
	defer d.cancel(nil)
	asking.Go(func() {
		if err := d.requestLoop(ctx); err != nil {
			d.cancel(err)
		}
	})
	return cancelCauseOr(ctx, d.receiveLoop(ctx))
}

// cancelCauseOr returns the cause with which ctx was canceled, or err if there is no specific
// cause. The cause is more informative than the I/O error that results from closing the connection.
func cancelCauseOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) {
		return cause
	}
	return err
}

func (f *activeFetch) addConn(in *downloadConn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastConnID++
	in.id, in.lastActivity = f.lastConnID, time.Now()
	f.conns[in.id] = in
	f.picker.addSource(in.id)
	f.picker.assignInitialChunks(in.id, in.prefetched)
}

func (f *activeFetch) removeConn(in *downloadConn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.conns, in.id)
	f.picker.removeSource(in.id)
	f.wakeConnsLocked()
}

// wakeConnsLocked wakes the request loop of every connection, so that unassigned chunks are
// requested. f.mu must be held.
func (f *activeFetch) wakeConnsLocked() {
	for _, in := range f.conns {
		in.wake.broadcast()
	}
}

// requestLoop requests chunks from the source, keeping enough requests outstanding that the
// connection is never idle.
func (d *downloadConn) requestLoop(ctx context.Context) error {
	f := d.fetch
	for {
		wake := d.wake.waitChan()
		f.mu.Lock()
		if d.isStripe && !f.stripes.active && !f.picker.hasPending(d.id) && d.corruptErr == nil {
			f.mu.Unlock()
			return errStripeRetired
		}
		window := d.requestWindowLocked()
		if window > 0 && !f.foreground.Load() && f.swarm.throttle.isForegroundActive() {
			window = 1 // request one chunk at a time, as the throttle allows
		}
		if window == 1 && d.corruptErr == nil && !f.swarm.throttle.allow(chunk.MaxSize) {
			f.mu.Unlock()
			if ctxtime.Sleep(ctx, throttlePollInterval) != nil {
				return nil
			}
			continue
		}
		var want, taken []int
		var from int
		if window > 0 {
			want, from, taken = f.picker.pickChunks(d.id, window)
		}
		if victim := f.conns[from]; victim != nil && len(taken) > 0 {
			victim.toCancel = append(victim.toCancel, taken...)
			victim.wake.broadcast()
		}
		drops, corrupt, corruptErr := d.toCancel, d.corruptChunks, d.corruptErr
		d.toCancel = nil
		f.mu.Unlock()
		out := d.controlOut.appendChunkRanges(nil, kindCancelChunks, drops)
		out = d.controlOut.appendChunkRanges(out, kindReportCorrupt, corrupt)
		out = d.controlOut.appendChunkRanges(out, kindRequestChunks, want)
		if len(out) > 0 {
			_ = d.conn.SetWriteDeadline(time.Now().Add(frameTimeout))
			if _, err := d.conn.Write(out); err != nil {
				return err
			}
		}
		if corruptErr != nil {
			return corruptErr
		}
		select {
		case <-wake:
		case <-ctx.Done():
			return nil
		}
	}
}

// requestWindowLocked returns the number of bytes that should be pending, or zero if no request is
// due. fetch.mu must be held.
func (d *downloadConn) requestWindowLocked() int {
	window := int(d.meter.rate * requestWindowSeconds)
	if d.meter.rate == 0 { // until the first measurement, grow with the received data
		window = d.meter.bytes / 2
	}
	window = min(max(window, minRequestWindowBytes), maxRequestWindowBytes)
	if d.isStripe && !d.fetch.stripes.active || !d.fetch.picker.needsRequests(d.id, window) {
		return 0
	}
	return window
}

// readFrame reads the next frame that has a payload into a pooled buffer. It handles the
// control frames before that frame.
func (d *downloadConn) readFrame() (h frameHeader, frame []byte, err error) {
	var head [headerBytes]byte
	for {
		if err := d.conn.SetReadDeadline(time.Now().Add(idleTimeout)); err != nil {
			return h, nil, err
		}
		if _, err := io.ReadFull(d.reader, head[:]); err != nil {
			return h, nil, err
		}
		if h, err = parseHeader(head[:]); err != nil {
			return h, nil, err
		}
		if h.kind.hasPayload() {
			break
		}
		if err := d.controlIn.verify(d.reader, head[:], h); err != nil {
			return h, nil, err
		}
		switch h.kind {
		case kindKeepalive:
		case kindUnavailable:
			return h, nil, ErrContentUnavailable
		case kindOfferStripes:
			d.fetch.mu.Lock()
			d.offered = true
			d.fetch.mu.Unlock()
		default:
			return h, nil, fmt.Errorf("%w: unexpected frame type %d from the source node", errInvalidFrame, h.kind)
		}
	}
	frame = append(getBuffer(headerBytes+h.length), head[:]...)[:headerBytes+h.length]
	if err := d.conn.SetReadDeadline(time.Now().Add(frameTimeout)); err != nil {
		return h, nil, err
	}
	if _, err := io.ReadFull(d.reader, frame[headerBytes:]); err != nil {
		putBuffer(frame)
		return h, nil, err
	}
	return h, frame, nil
}

// ensureContentOpen returns once the fetch has opened its content. If no other connection supplies
// the manifest, this connection downloads the manifest and opens the content.
func (d *downloadConn) ensureContentOpen(ctx context.Context, manifestBytes int64) error {
	f := d.fetch
	hedge := time.NewTimer(manifestHedgeDelay)
	defer hedge.Stop()
	select {
	case <-f.contentReady:
		return nil
	case f.manifestSlot <- struct{}{}:
		defer func() { <-f.manifestSlot }()
	case <-hedge.C: // the connection that is downloading the manifest is slow
	case <-ctx.Done():
		return ctx.Err()
	}
	if f.isContentReady() {
		return nil
	}
	data, err := d.downloadManifest(manifestBytes)
	if err != nil {
		return fmt.Errorf("fetch the manifest: %w", err)
	}
	m, err := chunk.DecodeManifest(f.digest, data)
	if err != nil {
		return err
	}
	if err := d.requestInitialChunks(m); err != nil {
		return err
	}
	f.contentMu.Lock()
	defer f.contentMu.Unlock()
	if f.isContentReady() {
		return nil
	}
	c, err := f.swarm.Store.OpenForWrite(ctx, m)
	if err != nil {
		f.fail(err)
		return err
	}
	f.setContent(c)
	return nil
}

// requestInitialChunks requests the first chunks of new content, so that data arrives while the
// store allocates disk space.
func (d *downloadConn) requestInitialChunks(m *chunk.Manifest) error {
	for bytes := 0; d.prefetched < min(m.NumChunks(), maxChunksPerRequest) && bytes < minRequestWindowBytes; d.prefetched++ {
		bytes += m.Chunk(d.prefetched).Size
	}
	if d.prefetched == 0 {
		return nil
	}
	_, err := d.conn.Write(d.controlOut.appendFrame(nil, kindRequestChunks, 0, d.prefetched))
	return err
}

func (f *activeFetch) isContentReady() bool {
	select {
	case <-f.contentReady:
		return true
	default:
		return false
	}
}

// downloadManifest downloads the encoded manifest. The caller must verify the digest.
func (d *downloadConn) downloadManifest(size int64) ([]byte, error) {
	if size <= 0 || size > chunk.MaxManifestBytes {
		return nil, fmt.Errorf("%w: invalid manifest size of %d bytes", errInvalidFrame, size)
	}
	if _, err := d.conn.Write(d.controlOut.appendFrame(nil, kindRequestManifest, 0, 0)); err != nil {
		return nil, err
	}
	var (
		data []byte
		dec  codec.Decoder
	)
	for i := 0; int64(len(data)) < size; i++ {
		h, frame, err := d.readFrame()
		if err != nil {
			return nil, err
		}
		if h.kind != kindManifest || h.index != i || int64(len(data)+h.size) > size || h.size == 0 {
			return nil, fmt.Errorf("%w: expected part %d of the manifest", errInvalidFrame, i)
		}
		body, err := d.grant.sealer.open(make([]byte, 0, h.length), frame, h, chunk.Digest{})
		if err == nil {
			data = append(data, make([]byte, h.size)...)
			err = dec.Decode(data[len(data)-h.size:], h.codec, codec.Bytes, body)
		}
		putBuffer(frame)
		if err != nil {
			return nil, err
		}
	}
	return data, nil
}
