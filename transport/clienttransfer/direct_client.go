package clienttransfer

import (
	"context"
	"math"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
)

const (
	// minDirectBytes is the size below which a transfer is not worth additional handshakes.
	minDirectBytes = 16 << 20
	// After directHeadStart without a connection, the client moves batches through the server while
	// it dials. A firewall that drops packets therefore delays a transfer only by the head start.
	directHeadStart  = 50 * time.Millisecond
	serverBatchBytes = 16 << 20
	// Limits on the unanswered frames of a connection. The frames without data always fit into the
	// socket buffers, so the two ends cannot block each other.
	directWindowBytes  = 8 << 20
	directWindowFrames = 128
	directFrameTimeout = 30 * time.Second
)

// directTransfer is the client's end of a push or a pull. It moves chunks over direct connections
// where possible, and all other chunks through the server.
type directTransfer struct {
	creds    *transport.Credentials
	offer    *pb.DirectOffer // nil if the node has made no offer
	manifest chunkList
	progress *progressTracker

	// request returns the client's frame for chunk i.
	request func(conn *directConn, i int) (*pb.ContentChunk, error)
	// handleResponse, if not nil, receives the node's frame for chunk i.
	handleResponse func(conn *directConn, i int, k *pb.ContentChunk) error
	throughServer  func(ranges []chunk.Range) error
}

// run moves the wanted chunks.
func (t *directTransfer) run(ctx context.Context, wanted []chunk.Range) error {
	queue := newChunkQueue(wanted)
	if t.offer.GetAddr() != "" {
		if err := t.useOffer(ctx, queue); err != nil {
			return err
		}
	}
	rest := queue.takeBytes(t.manifest, math.MaxInt64)
	if len(rest) == 0 {
		return nil
	}
	return t.throughServer(rest)
}

// useOffer moves chunks until the queue is empty or all direct connections have failed.
func (t *directTransfer) useOffer(ctx context.Context, queue *chunkQueue) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	dialCtx, stopDialing := context.WithCancel(ctx)
	defer stopDialing()
	workers, release := reserveConns()
	defer release()
	dialed := make(chan struct{}, workers)
	var conns sync.WaitGroup
	for range min(workers, int(t.offer.Connections)) {
		conns.Go(func() {
			bulk, err := transport.DialDirect(dialCtx, t.offer.Addr, t.creds, t.offer.NodeId, t.offer.Token)
			dialed <- struct{}{}
			if err != nil {
				return
			}
			defer stopDialing()
			defer bulk.Close()
			defer context.AfterFunc(ctx, func() { _ = bulk.Close() })()
			if err := t.exchange(newDirectConn(bulk.Conn, bulk.Keys()), queue); err != nil {
				fail(err)
			}
		})
	}
	select {
	case <-dialed:
	case <-time.After(directHeadStart):
		for len(dialed) == 0 && dialCtx.Err() == nil {
			batch := queue.takeBytes(t.manifest, serverBatchBytes)
			if len(batch) == 0 {
				stopDialing()
			} else if err := t.throughServer(batch); err != nil {
				fail(err)
			}
		}
	}
	conns.Wait()
	return context.Cause(ctx)
}

// pendingChunk is a chunk whose frame the node has not answered.
type pendingChunk struct {
	index, size int
	sentBytes   int
}

// exchange moves chunks over one connection until the queue is empty. A failed connection is not an
// error: exchange then returns the unanswered chunks to the queue.
func (t *directTransfer) exchange(conn *directConn, queue *chunkQueue) error {
	var pending []pendingChunk
	pendingBytes := 0
	defer func() {
		for _, p := range pending {
			queue.putBack(p.index)
		}
	}()
	for {
		for len(pending) < directWindowFrames && pendingBytes < directWindowBytes {
			i, ok := queue.take()
			if !ok {
				break
			}
			request, err := t.request(conn, i)
			if err != nil {
				return err
			}
			size := t.manifest.Chunk(i).Size
			pending = append(pending, pendingChunk{index: i, size: size, sentBytes: len(request.Data)})
			pendingBytes += size
			_ = conn.SetWriteDeadline(time.Now().Add(directFrameTimeout))
			if conn.send(request) != nil {
				return nil
			}
		}
		if len(pending) == 0 {
			return nil
		}
		_ = conn.SetReadDeadline(time.Now().Add(directFrameTimeout))
		response, err := conn.receive()
		if err != nil {
			return nil
		}
		oldest := pending[0]
		if t.handleResponse != nil {
			if err := t.handleResponse(conn, oldest.index, response); err != nil {
				return err
			}
		}
		pending = pending[1:]
		pendingBytes -= oldest.size
		t.progress.recordChunk(oldest.size, oldest.sentBytes+len(response.Data))
	}
}
