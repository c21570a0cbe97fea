// Package clienttransfer moves content between clients and nodes. It implements both ends of the
// protocol of llmos data push and llmos data pull. Every transfer is an API call through a server.
// The chunks travel over direct connections if the client can reach the node, and in the call otherwise.
//
// Chunks are encoded and sent in any order. Only chunks that the receiver lacks are sent, so an
// interrupted transfer resumes where it stopped. Memory use is bounded because each worker holds
// one chunk at a time.
//
// Servers authorize transfers, and agents manage the stored content. Node-to-node transfers use
// package swarm, which is designed for many concurrent peers.
package clienttransfer

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

const (
	manifestPieceBytes = 1 << 20 // manifest bytes per message
	ewmaWeight         = 0.2     // weight of the newest throughput sample
)

// Progress describes the progress of a transfer.
type Progress struct {
	Bytes int64 // content bytes that the receiver has, including earlier attempts
	Total int64
	Moved int64 // content bytes transferred in this attempt
	Wire  int64 // encoded size of the Moved bytes
}

// progressTracker accumulates and reports the progress of a transfer.
type progressTracker struct {
	mu         sync.Mutex
	progress   Progress
	rate       float64 // moving average of encoded bytes per second
	onProgress func(Progress)
}

func newProgressTracker(m *chunk.Manifest, missing []chunk.Range, onProgress func(Progress)) *progressTracker {
	present := m.TotalSize() - sizeOfRanges(m, missing)
	t := &progressTracker{onProgress: onProgress, progress: Progress{Total: m.TotalSize(), Bytes: present}}
	t.recordChunk(0, 0)
	return t
}

// recordChunk records a transferred chunk with its content size and its encoded size.
func (t *progressTracker) recordChunk(content, wire int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.progress.Bytes += int64(content)
	t.progress.Moved += int64(content)
	t.progress.Wire += int64(wire)
	if t.onProgress != nil {
		t.onProgress(t.progress)
	}
}

// recordSend records the time that an API stream took to accept wire bytes.
func (t *progressTracker) recordSend(wire int, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if rate := float64(wire) / max(took.Seconds(), 1e-6); t.rate == 0 {
		t.rate = rate
	} else {
		t.rate += ewmaWeight * (rate - t.rate)
	}
}

func (t *progressTracker) linkStats(workers int) codec.LinkStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return codec.LinkStats{Goodput: t.rate, IdleCores: workers, Encrypted: true}
}

// readChunkFunc reads chunk i, into dst if dst has enough capacity.
type readChunkFunc func(i int, dst []byte) ([]byte, error)

// errSkipChunk is the error with which a read function makes sendChunks omit one chunk.
var errSkipChunk = errors.New("the chunk is skipped")

// sendChunks encodes the chunks in ranges in parallel and calls send for one chunk at a time.
func sendChunks(ctx context.Context, m *chunk.Manifest, ranges []chunk.Range, read readChunkFunc, t *progressTracker,
	send func(*pb.ContentChunk) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	workers, release := reserveWorkers()
	defer release()
	var sendMu sync.Mutex
	sendOne := func(k *pb.ContentChunk, size int) {
		sendMu.Lock()
		defer sendMu.Unlock()
		if ctx.Err() != nil {
			return
		}
		start := time.Now()
		if err := send(k); err != nil {
			cancel(err)
			return
		}
		t.recordSend(len(k.Data), time.Since(start))
		t.recordChunk(size, len(k.Data))
	}
	queue := newChunkQueue(ranges)
	work := func() {
		encoder := chunkEncoder{selector: codec.NewSelector()}
		var buf []byte
		for i, ok := queue.take(); ok && ctx.Err() == nil; i, ok = queue.take() {
			raw, err := read(i, buf)
			if errors.Is(err, errSkipChunk) {
				continue
			}
			var k *pb.ContentChunk
			if err == nil {
				k, err = encoder.encode(t.linkStats(workers), i, m.Chunk(i).DType, raw)
			}
			if err != nil {
				cancel(err)
				return
			}
			buf = raw
			sendOne(k, len(raw))
		}
	}
	var all sync.WaitGroup
	for range workers {
		all.Go(work)
	}
	all.Wait()
	return context.Cause(ctx)
}

// chunkWriter is the destination of a transfer.
type chunkWriter interface {
	Manifest() *chunk.Manifest
	WriteChunk(i int, raw []byte) error
}

// receiveChunks decodes the chunks of a stream's messages in parallel, and writes them to c.
func receiveChunks[M interface{ GetChunk() *pb.ContentChunk }](
	ctx context.Context, c chunkWriter, t *progressTracker, messages iter.Seq2[M, error],
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	in := make(chan *pb.ContentChunk)
	var all sync.WaitGroup
	workers, release := reserveWorkers()
	defer release()
	for range workers {
		all.Go(func() {
			var decoder chunkDecoder
			for k := range in {
				if err := decoder.write(c, k); err != nil {
					cancel(err)
				}
			}
		})
	}
	for message, err := range messages {
		k := message.GetChunk()
		if err := cmp.Or(err, checkChunkNumber(c.Manifest(), k), context.Cause(ctx)); err != nil {
			cancel(err)
			break
		}
		t.recordChunk(c.Manifest().Chunk(int(k.Number)).Size, len(k.Data))
		in <- k
	}
	close(in)
	all.Wait()
	return context.Cause(ctx)
}

// rangesToProto converts chunk ranges to their protobuf form.
func rangesToProto(all []chunk.Range) *pb.ContentRanges {
	out := &pb.ContentRanges{}
	for _, r := range all {
		out.Ranges = append(out.Ranges, &pb.ContentRange{From: int32(r.From), To: int32(r.To)})
	}
	return out
}

func rangesFromProto(m *chunk.Manifest, all *pb.ContentRanges) (out []chunk.Range) {
	for _, r := range all.GetRanges() {
		from, to := max(int(r.From), 0), min(int(r.To), m.NumChunks())
		if from < to {
			out = append(out, chunk.Range{From: from, To: to})
		}
	}
	return out
}
