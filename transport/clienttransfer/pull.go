package clienttransfer

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// ServeContent serves a ReadContentRequest from store. It sends the manifest, the file fingerprints
// and the chunks, each only if requested. If chunks are corrupt or missing, ServeContent sends all
// intact chunks before it returns the error, so that another node needs to supply only the rest.
func ServeContent(ctx context.Context, store *chunk.Store, req *pb.ReadContentRequest, send func(*pb.ContentPart) error) error {
	c, err := openRequested(store, req)
	if err != nil {
		return err
	}
	defer c.Close()
	m := c.Manifest()
	if err := sendDescription(m, req, send); err != nil {
		return err
	}
	wanted := rangesFromProto(m, req.GetChunks())
	var damage atomic.Pointer[error]
	read := func(i int, dst []byte) ([]byte, error) {
		raw, err := c.ReadChunk(i, dst)
		if errors.Is(err, chunk.ErrCorrupt) || errors.Is(err, chunk.ErrNotFound) {
			damage.CompareAndSwap(nil, new(err))
			return dst, errSkipChunk
		}
		return raw, err
	}
	err = sendChunks(ctx, m, wanted, read, newProgressTracker(m, wanted, nil), func(k *pb.ContentChunk) error {
		return send(&pb.ContentPart{Part: &pb.ContentPart_Chunk{Chunk: k}})
	})
	if found := damage.Load(); found != nil && err == nil {
		return *found
	}
	return err
}

func openRequested(store *chunk.Store, req *pb.ReadContentRequest) (*chunk.Content, error) {
	d, err := chunk.DigestFromBytes(req.GetManifestSha256())
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid content digest: %w", err)
	}
	return store.Open(d)
}

// sendDescription sends the manifest and the file fingerprints, each only if requested.
func sendDescription(m *chunk.Manifest, req *pb.ReadContentRequest, send func(*pb.ContentPart) error) error {
	if req.GetManifest() {
		for piece := range slices.Chunk(m.Encode(), manifestPieceBytes) {
			if err := send(&pb.ContentPart{Part: &pb.ContentPart_Manifest{Manifest: piece}}); err != nil {
				return err
			}
		}
	}
	if req.GetFiles() {
		return sendFingerprints(m, send)
	}
	return nil
}

// OpenStreamFunc opens a read stream for content that the function has already identified. The
// arguments select the manifest, chunk ranges or both.
type OpenStreamFunc func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error)

// OpenOfferFunc sends a ReadContentRequest with direct for content that the function has already identified.
type OpenOfferFunc func(ctx context.Context) (grpc.ServerStreamingClient[pb.ContentPart], error)

// FetchToStore downloads the parts of content d that store lacks and returns the manifest. On
// success, the content is complete and pinned once for the caller.
func FetchToStore(ctx context.Context, d chunk.Digest, store *chunk.Store, read OpenStreamFunc, onProgress func(Progress)) (*chunk.Manifest, error) {
	r := &PullRequest{Digest: d, OpenStream: read, OnProgress: onProgress}
	return r.fetchAll(ctx, store)
}

// fetchAll implements FetchToStore.
func (r *PullRequest) fetchAll(ctx context.Context, store *chunk.Store) (*chunk.Manifest, error) {
	m, err := store.Manifest(r.Digest)
	if err != nil {
		m, err = FetchManifest(ctx, r.Digest, r.OpenStream)
	}
	if err != nil {
		return nil, err
	}
	return m, r.fetchSubset(ctx, m, nil, store)
}

// fetchSubset downloads the content described by part into store and pins the content. indexes maps
// each chunk of part to its index in the full content. A nil indexes means that part is the full
// content.
func (r *PullRequest) fetchSubset(ctx context.Context, part *chunk.Manifest, indexes []int32, store *chunk.Store) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c, err := store.OpenForWrite(ctx, part)
	if err != nil {
		return err
	}
	defer c.Close()
	missing := c.MissingChunks()
	t := &directTransfer{creds: r.Creds, manifest: part, progress: newProgressTracker(part, missing, r.OnProgress)}
	if max(sizeOfRanges(part, missing), r.BatchBytes) >= minDirectBytes {
		t.offer = r.fetchOffer(ctx)
	}
	t.request = func(_ *directConn, i int) (*pb.ContentChunk, error) {
		if indexes != nil {
			return &pb.ContentChunk{Number: indexes[i]}, nil
		}
		return &pb.ContentChunk{Number: int32(i)}, nil
	}
	t.handleResponse = func(conn *directConn, i int, k *pb.ContentChunk) error {
		k.Number = int32(i)
		return conn.decoder.write(c, k)
	}
	t.throughServer = func(ranges []chunk.Range) error {
		return r.fetchRanges(ctx, c, ranges, indexes, t.progress)
	}
	if err := t.run(ctx, missing); err != nil {
		return err
	}
	if !c.IsComplete() {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the transfer ended before all data was received").Hint("run the same command again to resume the transfer")
	}
	return store.Pin(part.Digest())
}

// fetchOffer returns an offer that is valid until ctx is done, or nil. Errors are ignored, because
// the read through the server reports them.
func (r *PullRequest) fetchOffer(ctx context.Context) *pb.DirectOffer {
	if r.Creds == nil || r.OpenOffer == nil {
		return nil
	}
	stream, err := r.OpenOffer(ctx)
	if err != nil {
		return nil
	}
	part, _ := stream.Recv()
	return part.GetOffer()
}

// fetchRanges reads chunks of c from a stream. indexes has the same meaning as for fetchSubset.
func (r *PullRequest) fetchRanges(ctx context.Context, c chunkWriter, ranges []chunk.Range, indexes []int32, t *progressTracker) error {
	stream, err := r.OpenStream(ctx, false, rangesToProto(toOriginalRanges(ranges, indexes)))
	if err != nil {
		return fault.Crossed(err, false)
	}
	return receiveChunks(ctx, c, t, func() (*pb.ContentChunk, error) {
		piece, err := stream.Recv()
		if err != nil && !errors.Is(err, io.EOF) {
			err = fault.Crossed(err, false)
		}
		k := piece.GetChunk()
		if at, found := slices.BinarySearch(indexes, k.GetNumber()); found && k != nil {
			k.Number = int32(at)
		} else if indexes != nil {
			k = nil
		}
		return k, err
	})
}

// toOriginalRanges maps chunk ranges of a subset to chunk ranges of the full content.
func toOriginalRanges(missing []chunk.Range, indexes []int32) (out []chunk.Range) {
	if indexes == nil {
		return missing
	}
	for _, r := range missing {
		for i := r.From; i < r.To; i++ {
			out = appendChunk(out, int(indexes[i]))
		}
	}
	return out
}

// FetchManifest downloads and verifies the manifest of content d.
func FetchManifest(ctx context.Context, d chunk.Digest, read OpenStreamFunc) (*chunk.Manifest, error) {
	stream, err := read(ctx, true, nil)
	if err != nil {
		return nil, fault.Crossed(err, false)
	}
	var text []byte
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return chunk.DecodeManifest(d, text)
		}
		if err != nil {
			return nil, fault.Crossed(err, false)
		}
		if text = append(text, part.GetManifest()...); len(text) > chunk.MaxManifestBytes {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the manifest is larger than %d bytes", chunk.MaxManifestBytes)
		}
	}
}
