package clienttransfer

import (
	"cmp"
	"context"
	"errors"
	"io"
	"iter"
	"slices"
	"sync"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file reads content from a node or a store.

const (
	// windowChunks is the number of chunks that a sequential reader requests at a time.
	windowChunks = 32
	// maxIndexWindowBytes limits an index that is requested as a whole.
	maxIndexWindowBytes = 64 << 20
)

// OpenStreamFunc opens a read stream for content that the function has already identified. The
// arguments select the manifest, chunk ranges or both.
type OpenStreamFunc func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error)

// OpenOfferFunc sends a ReadContentRequest with direct for content that the function has already identified.
type OpenOfferFunc func(ctx context.Context) (grpc.ServerStreamingClient[pb.ContentPart], error)

// Source is the origin of content. Offer and Creds are optional, and enable direct connections to a node.
type Source struct {
	Read  OpenStreamFunc
	Offer OpenOfferFunc
	Creds *transport.Credentials
	// FailsFast returns a transient error at once, because a server leaves the retries to its client.
	FailsFast bool
	// Batcher is optional, and reads Version in one transfer with the other sources that have the same Batcher.
	Batcher *Batcher
	Version *pb.ArtifactRef
}

func (s Source) retry(ctx context.Context, read func() error) error {
	if s.FailsFast {
		return read()
	}
	return RetryTransient(ctx, read)
}

// Remote is a dirtree.Content on a node or in a store.
type Remote struct {
	Source
	ctx      context.Context // of ReadChunk
	manifest *chunk.Manifest

	mu     sync.Mutex
	next   int // the chunk that continues the last read
	window chunkWindow
}

// OpenRemote reads the manifest of the content with the given digest.
func OpenRemote(ctx context.Context, digest []byte, source Source) (*Remote, error) {
	d, err := chunk.DigestFromBytes(digest)
	if err != nil {
		return nil, err
	}
	r := &Remote{Source: source, ctx: ctx}
	err = source.retry(ctx, func() (err error) {
		r.manifest, err = FetchManifest(ctx, d, source.Read)
		return err
	})
	r.window.manifest = r.manifest
	return r, err
}

// Manifest returns the content's manifest.
func (r *Remote) Manifest() *chunk.Manifest { return r.manifest }

// ReadChunk implements dirtree.Content. It requests further chunks of an index, or of a file that is read in order.
func (r *Remote) ReadChunk(i int, _ []byte) ([]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.manifest
	wanted := chunk.Range{From: i, To: i + 1}
	if index := dirtree.IndexChunks(m); i == index.From && index.To > i && sizeOfRanges(m, []chunk.Range{index}) <= maxIndexWindowBytes {
		wanted = index
	} else if r.next <= i && i < r.next+windowChunks && r.next > 0 { // concurrent readers can arrive out of order
		wanted.To = min(i+windowChunks, m.FileChunks(m.Chunk(i).File).To)
	}
	r.next = max(i+1, min(r.next, i+windowChunks))
	if data, isPresent := r.window.chunks.LoadAndDelete(i); isPresent {
		return data.([]byte), nil
	}
	r.window.chunks.Range(func(k, _ any) bool {
		if k := k.(int); k < i-windowChunks || k > i+windowChunks {
			r.window.chunks.Delete(k)
		}
		return true
	})
	var data any
	err := r.retry(r.ctx, func() error {
		err := r.fetchRanges(r.ctx, &r.window, []chunk.Range{wanted}, &progressTracker{})
		if data, _ = r.window.chunks.LoadAndDelete(i); data == nil {
			return cmp.Or(err, incompleteTransferError())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return data.([]byte), nil
}

// chunkWindow keeps chunks in memory.
type chunkWindow struct {
	manifest *chunk.Manifest
	chunks   sync.Map
}

func (w *chunkWindow) Manifest() *chunk.Manifest { return w.manifest }

func (w *chunkWindow) WriteChunk(i int, raw []byte) error {
	if w.manifest.HasChunkHashes() && !w.manifest.MatchesChunk(i, raw) {
		return chunk.ErrCorrupt
	}
	w.chunks.Store(i, slices.Clone(raw))
	return nil
}

func incompleteTransferError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the transfer ended before all data was received").
		Hint("run the same command again to resume the transfer")
}

// FetchToStore downloads the parts of content d that store lacks. On success, the content is complete and pinned once
// for the caller.
func FetchToStore(ctx context.Context, d chunk.Digest, store *chunk.Store, read OpenStreamFunc) error {
	m, err := store.Manifest(d)
	if err != nil {
		m, err = FetchManifest(ctx, d, read)
	}
	if err != nil {
		return err
	}
	c, err := store.OpenForWrite(ctx, m)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := (Source{Read: read}).fetch(ctx, c, c.MissingChunks(), &progressTracker{}); err != nil {
		return err
	}
	if !c.IsComplete() {
		return incompleteTransferError()
	}
	return store.Pin(d)
}

// fetch writes the wanted chunks to c, over direct connections if there are enough chunks.
func (s Source) fetch(ctx context.Context, c chunkWriter, wanted []chunk.Range, progress *progressTracker) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t := &directTransfer{creds: s.Creds, manifest: c.Manifest(), progress: progress}
	if sizeOfRanges(t.manifest, wanted) >= minDirectBytes {
		t.offer = s.fetchOffer(ctx)
	}
	t.request = func(_ *directConn, i int) (*pb.ContentChunk, error) { return &pb.ContentChunk{Number: int32(i)}, nil }
	t.handleResponse = func(conn *directConn, i int, k *pb.ContentChunk) error {
		k.Number = int32(i)
		return conn.decoder.write(c, k)
	}
	t.throughServer = func(ranges []chunk.Range) error { return s.fetchRanges(ctx, c, ranges, progress) }
	return t.run(ctx, wanted)
}

// fetchOffer returns an offer that is valid until ctx is done, or nil. Errors are ignored, because
// the read through the server reports them.
func (s Source) fetchOffer(ctx context.Context) *pb.DirectOffer {
	if s.Creds != nil && s.Offer != nil {
		for part, err := range readParts(s.Offer(ctx)) {
			if err == nil {
				return part.GetOffer()
			}
		}
	}
	return nil
}

// fetchRanges reads chunks of c from a stream.
func (s Source) fetchRanges(ctx context.Context, c chunkWriter, ranges []chunk.Range, t *progressTracker) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return receiveChunks(ctx, c, t, readParts(s.Read(ctx, false, rangesToProto(ranges))))
}

// FetchManifest downloads and verifies the manifest of content d.
func FetchManifest(ctx context.Context, d chunk.Digest, read OpenStreamFunc) (*chunk.Manifest, error) {
	var text []byte
	for part, err := range readParts(read(ctx, true, nil)) {
		if err != nil {
			return nil, err
		}
		if text = append(text, part.GetManifest()...); len(text) > chunk.MaxManifestBytes {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the manifest is larger than %d bytes", chunk.MaxManifestBytes)
		}
	}
	return chunk.DecodeManifest(d, text)
}

// readParts iterates over a stream that was opened with the result err. An error is a fault, and ends the sequence.
func readParts[M any](stream interface{ Recv() (*M, error) }, err error) iter.Seq2[*M, error] {
	return func(yield func(*M, error) bool) {
		for err == nil {
			var part *M
			part, err = stream.Recv()
			if errors.Is(err, io.EOF) || err == nil && !yield(part, nil) {
				return
			}
		}
		yield(nil, fault.Crossed(err, false))
	}
}
