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
	d, err := chunk.DigestFromBytes(req.GetManifestSha256())
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid content digest: %w", err)
	}
	c, err := store.Open(d)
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

// FetchToStore downloads the parts of content d that store lacks and returns the manifest. On
// success, the content is complete and pinned once for the caller.
func FetchToStore(ctx context.Context, d chunk.Digest, store *chunk.Store, read OpenStreamFunc, onProgress func(Progress)) (*chunk.Manifest, error) {
	m, err := store.Manifest(d)
	if err != nil {
		if m, err = FetchManifest(ctx, d, read); err != nil {
			return nil, err
		}
	}
	return m, fetchSubset(ctx, m, nil, store, read, onProgress)
}

// fetchSubset downloads the content described by part into store and pins the content. indexes maps
// each chunk of part to its index in the full content. A nil indexes means that part is the full
// content.
func fetchSubset(ctx context.Context, part *chunk.Manifest, indexes []int32, store *chunk.Store, read OpenStreamFunc, onProgress func(Progress)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c, err := store.OpenForWrite(ctx, part)
	if err != nil {
		return err
	}
	defer c.Close()
	missing := c.MissingChunks()
	t := newProgressTracker(part, missing, onProgress)
	if len(missing) > 0 {
		stream, err := read(ctx, false, rangesToProto(toOriginalRanges(missing, indexes)))
		if err != nil {
			return fault.Crossed(err, false)
		}
		err = receiveChunks(ctx, c, t, func() (*pb.ContentChunk, error) {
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
		if err != nil {
			return err
		}
	}
	if !c.IsComplete() {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the transfer ended before all data was received").Hint("run the same command again to resume the transfer")
	}
	return store.Pin(part.Digest())
}

// toOriginalRanges maps chunk ranges of a subset to chunk ranges of the full content.
func toOriginalRanges(missing []chunk.Range, indexes []int32) (out []chunk.Range) {
	if indexes == nil {
		return missing
	}
	for _, r := range missing {
		for i := r.From; i < r.To; i++ {
			if n := int(indexes[i]); len(out) > 0 && out[len(out)-1].To == n {
				out[len(out)-1].To++
			} else {
				out = append(out, chunk.Range{From: n, To: n + 1})
			}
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
