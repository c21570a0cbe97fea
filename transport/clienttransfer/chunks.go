// Package clienttransfer moves content between clients and nodes over API streams. It implements both
// ends of the protocol that llmos data push and llmos data pull use to reach an agent through any
// server.
//
// Chunks are encoded and sent in any order. Only chunks that the receiver lacks are sent, so an
// interrupted transfer resumes where it stopped. Memory use is bounded because each worker holds
// one chunk at a time.
//
// Servers authorize transfers, and agents manage the stored content. Node-to-node transfers use
// package swarm, which is designed for many concurrent peers.
package clienttransfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/codec"

	pb "llmos/proto/llmos/v1"
)

const (
	manifestPieceBytes = 1 << 20 // manifest bytes per message
	maxWorkers         = 4       // encoding or decoding goroutines per transfer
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
	start      time.Time
	rate       float64 // moving average of encoded bytes per second
	onProgress func(Progress)
}

func newProgressTracker(m *chunk.Manifest, missing []chunk.Range, onProgress func(Progress)) *progressTracker {
	t := &progressTracker{start: time.Now(), onProgress: onProgress, progress: Progress{Total: m.TotalSize(), Bytes: m.TotalSize()}}
	for _, r := range missing {
		for i := r.From; i < r.To; i++ {
			t.progress.Bytes -= int64(m.Chunk(i).Size)
		}
	}
	t.recordChunk(0, 0, 0)
	return t
}

// recordChunk records a transferred chunk with its content size, encoded size and the time spent
// sending or receiving it.
func (t *progressTracker) recordChunk(content, wire int, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.progress.Bytes += int64(content)
	t.progress.Moved += int64(content)
	t.progress.Wire += int64(wire)
	if rate := float64(wire) / max(took.Seconds(), 1e-6); t.rate == 0 {
		t.rate = rate
	} else {
		t.rate += ewmaWeight * (rate - t.rate)
	}
	if t.onProgress != nil {
		t.onProgress(t.progress)
	}
}

func (t *progressTracker) linkStats() codec.LinkStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return codec.LinkStats{Goodput: t.rate, IdleCores: numWorkers(), Encrypted: true}
}

func numWorkers() int { return min(maxWorkers, runtime.NumCPU()) }

// encodedChunk is a chunk ready to send. After the send, the buffer is returned through recycle.
type encodedChunk struct {
	message *pb.ContentChunk
	size    int
	recycle chan<- []byte
}

// errSkipChunk is the error with which a read function makes sendChunks omit one chunk.
var errSkipChunk = errors.New("the chunk is skipped")

// sendChunks encodes the chunks in ranges in parallel and calls send for one chunk at a time.
func sendChunks(ctx context.Context, m *chunk.Manifest, ranges []chunk.Range, read func(i int, dst []byte) ([]byte, error), t *progressTracker,
	send func(*pb.ContentChunk) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	indexes, out := make(chan int), make(chan encodedChunk)
	var all sync.WaitGroup
	all.Go(func() {
		defer close(indexes)
		for _, r := range ranges {
			for i := r.From; i < r.To; i++ {
				select {
				case indexes <- i:
				case <-ctx.Done():
					return
				}
			}
		}
	})
	var encoding sync.WaitGroup
	for range numWorkers() {
		encoding.Go(func() {
			if err := encodeChunks(ctx, m, indexes, read, t, out); err != nil {
				cancel(err)
			}
		})
	}
	all.Go(func() { encoding.Wait(); close(out) })
	err := error(nil)
	for e := range out {
		if err == nil {
			start := time.Now()
			if err = send(e.message); err != nil {
				cancel(err)
			} else {
				t.recordChunk(e.size, len(e.message.Data), time.Since(start))
			}
		}
		e.recycle <- e.message.Data
	}
	all.Wait()
	if err == nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return err
}

// encodeChunks runs one encoding worker. The worker waits until its chunk is sent before reading
// the next chunk.
func encodeChunks(ctx context.Context, m *chunk.Manifest, indexes <-chan int, read func(i int, dst []byte) ([]byte, error), t *progressTracker, out chan<- encodedChunk) error {
	var enc codec.Encoder
	chooser := codec.NewSelector(localCodecRates())
	raw, buf, recycle := []byte(nil), []byte(nil), make(chan []byte, 1)
	for i := range indexes {
		k := m.Chunk(i)
		var err error
		if raw, err = read(i, raw); errors.Is(err, errSkipChunk) {
			continue
		} else if err != nil {
			return err
		}
		selected, err := chooser.Select(t.linkStats(), k.DType, nil, raw)
		if err != nil {
			return fmt.Errorf("choose how to encode chunk %d: %w", i, err)
		}
		start := time.Now()
		data, used, err := enc.Encode(buf[:0], selected, k.DType, raw)
		if err != nil {
			return fmt.Errorf("encode chunk %d: %w", i, err)
		}
		chooser.ObserveEncode(used, k.DType, k.Size, len(data), time.Since(start))
		select {
		case out <- encodedChunk{&pb.ContentChunk{Number: int32(i), Codec: int32(used), Data: data}, k.Size, recycle}:
			buf = <-recycle
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

// localCodecRates benchmarks the codecs on this machine on first use.
var localCodecRates = sync.OnceValue(func() codec.Rates {
	start := time.Now()
	r, err := codec.BenchmarkRates(func() time.Duration { return time.Since(start) })
	if err != nil {
		return codec.Rates{} // With zero rates, chunks are sent uncompressed.
	}
	return r
})

// chunkWriter is the destination of a transfer.
type chunkWriter interface {
	Manifest() *chunk.Manifest
	WriteChunk(i int, raw []byte) error
}

// receiveChunks decodes chunks in parallel and writes them to c until next returns io.EOF.
func receiveChunks(ctx context.Context, c chunkWriter, t *progressTracker, next func() (*pb.ContentChunk, error)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	in := make(chan *pb.ContentChunk)
	var all sync.WaitGroup
	for range numWorkers() {
		all.Go(func() {
			var dec codec.Decoder
			raw := make([]byte, chunk.MaxSize)
			for k := range in {
				if err := decodeAndWriteChunk(c, &dec, raw, k); err != nil {
					cancel(err)
				}
			}
		})
	}
	err := error(nil)
	for err == nil {
		var k *pb.ContentChunk
		start := time.Now()
		if k, err = next(); err != nil {
			break
		}
		if k == nil || k.GetNumber() < 0 || int(k.GetNumber()) >= c.Manifest().NumChunks() {
			err = fmt.Errorf("there is no chunk %d: %w", k.GetNumber(), codec.ErrCorrupt)
			break
		}
		t.recordChunk(c.Manifest().Chunk(int(k.Number)).Size, len(k.Data), time.Since(start))
		select {
		case in <- k:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	close(in)
	all.Wait()
	if errors.Is(err, io.EOF) {
		err = nil
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
	}
	return err
}

func decodeAndWriteChunk(c chunkWriter, dec *codec.Decoder, raw []byte, k *pb.ContentChunk) error {
	at := c.Manifest().Chunk(int(k.Number))
	if k.Codec < 0 || k.Codec > 255 {
		return fmt.Errorf("decode chunk %d: %w", k.Number, codec.ErrUnknownCodec)
	}
	if err := dec.Decode(raw[:at.Size], codec.Codec(k.Codec), at.DType, k.Data); err != nil {
		return fmt.Errorf("decode chunk %d: %w", k.Number, err)
	}
	return c.WriteChunk(int(k.Number), raw[:at.Size])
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
