package swarm

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// sourceConn is the receiving end of a connection on which a source serves one content.
type sourceConn struct {
	conn       *transport.BulkConn
	reader     *bufio.Reader
	grant      *accessGrant // from the ticket that opened this connection
	welcome    *pb.BulkWelcome
	controlOut controlStream
	controlIn  controlStream
	offered    atomic.Bool // the source has offered stripes
}

// dialSource connects to a source. It clears hello.HeaderTags if the transfer is encrypted.
func (s *Swarm) dialSource(ctx context.Context, source Source, hello *pb.BulkHello) (*sourceConn, error) {
	// The source encrypts with the key in this ticket, which can be newer than a fetch's first ticket.
	_, grant, err := parseTicket(hello.Ticket)
	if err != nil {
		return nil, err
	}
	hello.HeaderTags = hello.HeaderTags && !grant.sealer.encrypts()
	hello.ControlTags = true
	hello.SparseDeltas = true
	message, err := proto.Marshal(hello)
	if err != nil {
		return nil, err
	}
	conn, answer, err := transport.DialBulk(ctx, source.Addr, s.Creds, pb.MemberRole_MEMBER_ROLE_AGENT, source.NodeID, message)
	if err != nil {
		return nil, err
	}
	welcome := &pb.BulkWelcome{}
	if err := proto.Unmarshal(answer, welcome); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("cannot decode the source node's response: %w", err)
	}
	if !welcome.ControlTags {
		_ = conn.Close()
		return nil, compat.OutdatedPeerError("the agent of node " + source.NodeID)
	}
	c := &sourceConn{conn: conn, reader: bufio.NewReaderSize(conn, 16<<10), grant: grant, welcome: welcome}
	c.controlOut, c.controlIn = newControlStreams(conn)
	return c, nil
}

// readFrame reads the next frame that has a payload into a pooled buffer. It handles the
// control frames before that frame.
func (d *sourceConn) readFrame() (h frameHeader, frame []byte, err error) {
	var head [headerBytes]byte
	for {
		if err := d.conn.SetReadDeadline(time.Now().Add(idleTimeout)); err != nil {
			return h, nil, err
		}
		if _, err := io.ReadFull(d.reader, head[:]); err != nil {
			return h, nil, err
		}
		if h, err = parseHeader(head[:]); err != nil {
			return h, nil, err
		}
		if h.kind.hasPayload() {
			break
		}
		if err := d.controlIn.verify(d.reader, head[:], h); err != nil {
			return h, nil, err
		}
		switch h.kind {
		case kindKeepalive:
		case kindUnavailable:
			return h, nil, ErrContentUnavailable
		case kindOfferStripes:
			d.offered.Store(true)
		default:
			return h, nil, fmt.Errorf("%w: unexpected frame type %d from the source node", errInvalidFrame, h.kind)
		}
	}
	frame = append(getBuffer(headerBytes+h.length), head[:]...)[:headerBytes+h.length]
	if err := d.conn.SetReadDeadline(time.Now().Add(frameTimeout)); err != nil {
		return h, nil, err
	}
	if _, err := io.ReadFull(d.reader, frame[headerBytes:]); err != nil {
		putBuffer(frame)
		return h, nil, err
	}
	return h, frame, nil
}

// downloadManifest downloads the encoded manifest. The caller must verify the digest.
func (d *sourceConn) downloadManifest(size int64) ([]byte, error) {
	if size <= 0 || size > chunk.MaxManifestBytes {
		return nil, fmt.Errorf("%w: invalid manifest size of %d bytes", errInvalidFrame, size)
	}
	if _, err := d.conn.Write(d.controlOut.appendFrame(nil, kindRequestManifest, 0, 0)); err != nil {
		return nil, err
	}
	var (
		data []byte
		dec  codec.Decoder
	)
	for i := 0; int64(len(data)) < size; i++ {
		h, frame, err := d.readFrame()
		if err != nil {
			return nil, err
		}
		if h.kind != kindManifest || h.index != i || int64(len(data)+h.size) > size || h.size == 0 {
			return nil, fmt.Errorf("%w: expected part %d of the manifest", errInvalidFrame, i)
		}
		body, err := d.grant.sealer.open(make([]byte, 0, h.length), frame, h, chunk.Digest{})
		if err == nil {
			data = append(data, make([]byte, h.size)...)
			err = dec.Decode(data[len(data)-h.size:], h.codec, codec.Bytes, body)
		}
		putBuffer(frame)
		if err != nil {
			return nil, err
		}
	}
	return data, nil
}
