package swarm

import (
	"context"
	"fmt"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// readTimeout limits the wait for one chunk. A source that lacks the chunk can keep the connection alive.
const readTimeout = sourceStallTimeout + frameTimeout

// Reader reads single chunks of content from one source, and stores nothing. After an error, the caller
// must close the Reader. A Reader is not safe for concurrent use.
type Reader struct {
	*sourceConn
	throttle *backgroundThrottle
	decoder  codec.Decoder
}

// OpenReader connects to a source of the content that ticket names.
func (s *Swarm) OpenReader(ctx context.Context, source Source, ticket *pb.SignedTicket) (*Reader, error) {
	conn, err := s.dialSource(ctx, source, &pb.BulkHello{Ticket: ticket})
	if err != nil {
		return nil, err
	}
	return &Reader{sourceConn: conn, throttle: s.throttle}, nil
}

// Close closes the connection.
func (r *Reader) Close() error { return r.conn.Close() }

// Manifest downloads and verifies the manifest.
func (r *Reader) Manifest(ctx context.Context) (*chunk.Manifest, error) {
	defer context.AfterFunc(ctx, func() { _ = r.Close() })()
	data, err := r.downloadManifest(r.welcome.ManifestBytes)
	if err != nil {
		return nil, fmt.Errorf("fetch the manifest: %w", err)
	}
	return chunk.DecodeManifest(r.grant.content, data)
}

// ReadChunk downloads chunk i of m, and verifies the chunk against its hash. The error wraps
// chunk.ErrCorrupt or ErrContentUnavailable if the source has no intact copy.
func (r *Reader) ReadChunk(ctx context.Context, m *chunk.Manifest, i int) ([]byte, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, readTimeout, errSourceStalled)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = r.Close() })()
	if err := r.sendRequest(kindRequestChunks, i); err != nil {
		return nil, cancelCauseOr(ctx, err)
	}
	for {
		h, frame, err := r.readFrame()
		if err != nil {
			return nil, cancelCauseOr(ctx, err)
		}
		if h.kind == kindCodecExplanation {
			putBuffer(frame)
			continue
		}
		r.throttle.recordForegroundBytes(len(frame))
		raw, err := r.decodeChunk(m, i, h, frame)
		putBuffer(frame)
		return raw, err
	}
}

func (r *Reader) sendRequest(kind frameKind, i int) error {
	if err := r.conn.SetWriteDeadline(time.Now().Add(frameTimeout)); err != nil {
		return err
	}
	_, err := r.conn.Write(r.controlOut.appendFrame(nil, kind, i, 1))
	return err
}

func (r *Reader) decodeChunk(m *chunk.Manifest, i int, h frameHeader, frame []byte) ([]byte, error) {
	k := m.Chunk(i)
	if h.kind != kindChunk || h.index != i || h.size != k.Size {
		return nil, fmt.Errorf("%w: expected chunk %d", errInvalidFrame, i)
	}
	opened := getBuffer(h.length)
	defer putBuffer(opened)
	body, err := r.grant.sealer.open(opened, frame, h, chunk.Digest{})
	if err != nil {
		return nil, err
	}
	raw := make([]byte, k.Size)
	if r.decoder.Decode(raw, h.codec, k.DType, body) == nil && m.MatchesChunk(i, raw) {
		return raw, nil
	}
	_ = r.sendRequest(kindReportCorrupt, i) // the source then verifies its copy
	return nil, fmt.Errorf("%w: chunk %d does not match its hash", chunk.ErrCorrupt, i)
}
