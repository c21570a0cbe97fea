package swarm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
)

// downloadConn is a connection to one source of a fetch.
type downloadConn struct {
	*sourceConn
	fetch       *activeFetch
	source      Source
	id          int              // source ID in the chunkPicker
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
	hello := &pb.BulkHello{Ticket: f.request.Ticket, Background: !f.foreground.Load(), HeaderTags: !f.fullTags,
		AcceptsStripes: !stripe, Stripe: stripe}
	if base := f.request.Base; base != (chunk.Digest{}) {
		hello.BaseSha256 = base[:]
	}
	f.mu.Unlock()
	conn, err := f.swarm.dialSource(ctx, source, hello)
	if err != nil {
		return nil, 0, err
	}
	in = &downloadConn{sourceConn: conn, fetch: f, source: source, wake: newBroadcastSignal(), headerTags: hello.HeaderTags, isStripe: stripe,
		stripeAddrs: stripeAddrs(source.Addr, conn.welcome.StripeIps)}
	return in, conn.welcome.ManifestBytes, nil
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
	// The connection can end while the store is working. The next connection would repeat the work.
	if err := f.openContent(f.ctx, m); err != nil {
		f.fail(err)
		return err
	}
	return nil
}

// requestInitialChunks requests the first chunks of new content, so that data arrives while the
// store allocates disk space. It requests nothing if the node may not need those chunks: a tree
// begins with the saves that the node already has.
func (d *downloadConn) requestInitialChunks(m *chunk.Manifest) error {
	if d.fetch.files != nil || m.IsTree() {
		return nil
	}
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
