package clienttransfer

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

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
	err = sendChunks(ctx, m, wanted, read, &progressTracker{}, func(k *pb.ContentChunk) error {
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
