package clienttransfer

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/codec"
	"llmos/transport/dirtree"
)

// This file is a node's end of a batch.

// ServeBatch serves ReadContentRequest.batch from store. It omits the parts that the store cannot supply. The data of a
// part is valid only until send returns.
func ServeBatch(ctx context.Context, store *chunk.Store, req *pb.ReadContentRequest, send func(*pb.ContentPart) error) error {
	s := &batchServer{req: req, sendPart: send, encoder: chunkEncoder{selector: codec.NewSelector()}}
	for position, read := range req.GetBatch() {
		c, err := openRequested(store, &pb.ReadContentRequest{ManifestSha256: read.Artifact.GetManifestSha256()})
		if err != nil {
			continue
		}
		s.position = int32(position)
		if err := errors.Join(s.serve(c, read.Chunks), c.Close(), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// batchServer has one encoder for a whole batch, because a new encoder costs more than a small version.
type batchServer struct {
	req      *pb.ReadContentRequest
	sendPart func(*pb.ContentPart) error
	position int32 // of the current read
	encoder  chunkEncoder
	link     progressTracker
	buf      []byte
}

func (s *batchServer) send(part *pb.ContentPart) error {
	part.BatchPosition = s.position
	return s.sendPart(part)
}

func (s *batchServer) serve(c *chunk.Content, requested *pb.ContentRanges) error {
	m := c.Manifest()
	if err := sendDescription(m, s.req, s.send); err != nil {
		return err
	}
	wanted := rangesFromProto(m, requested)
	if index := []chunk.Range{dirtree.IndexChunks(m)}; s.req.Manifest && isSmall(m, index) {
		wanted = append(wanted, index...)
	}
	for _, r := range wanted {
		for i := r.From; i < r.To; i++ {
			raw, err := c.ReadChunk(i, s.buf)
			if err != nil {
				continue
			}
			s.buf = raw
			k, err := s.encoder.encode(s.link.linkStats(1), i, m.Chunk(i).DType, raw)
			if err != nil {
				return err
			}
			start := time.Now()
			if err := s.send(&pb.ContentPart{Part: &pb.ContentPart_Chunk{Chunk: k}}); err != nil {
				return err
			}
			s.link.recordSend(len(k.Data), time.Since(start))
		}
	}
	return nil
}

// OfferBatch is like OfferContent for the contents of ReadContentRequest.batch.
func (s *DirectServer) OfferBatch(
	ctx context.Context, store *chunk.Store, req *pb.ReadContentRequest, send func(*pb.ContentPart) error,
) error {
	isOffered := map[string]bool{}
	for _, read := range req.GetBatch() {
		isOffered[string(read.Artifact.GetManifestSha256())] = true
	}
	var open sync.Map // the content that each connection has read last
	defer func() {
		for _, c := range open.Range {
			_ = c.(*chunk.Content).Close() // the content was only read
		}
	}()
	return s.holdOffer(ctx, send, func(conn *directConn, k *pb.ContentChunk) (*pb.ContentChunk, error) {
		d, err := chunk.DigestFromBytes(k.Data)
		if err != nil || !isOffered[string(k.Data)] {
			return nil, chunk.ErrNotFound
		}
		c, err := store.Open(d) // shares the state of a handle that is still open
		if err != nil {
			return nil, err
		}
		if previous, exists := open.Swap(conn, c); exists {
			_ = previous.(*chunk.Content).Close()
		}
		if err := checkChunkNumber(c.Manifest(), k); err != nil {
			return nil, err
		}
		return conn.load(c.Manifest(), int(k.Number), c.ReadChunk)
	})
}
