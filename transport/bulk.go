package transport

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Limits and marker bytes of the exchange that takes place before a bulk connection leaves TLS.
const (
	bulkStepTimeout     = 10 * time.Second // deadline for the whole exchange
	maxBulkMessageBytes = 64 << 10         // limit for one request or response

	bulkAccepted = 0
	bulkRejected = 1
	// bulkPlaintextMarker is the first byte that the client sends after leaving TLS. The value is
	// not a TLS record type, so a TLS alert cannot be mistaken for the marker.
	bulkPlaintextMarker = 0x4c

	bulkExporterLabel = "EXPORTER-llmos-bulk-keys" // part of the wire protocol
)

// BulkConn is a TCP connection that was authenticated with mutual TLS and then switched to plain
// TCP. The connection no longer encrypts or authenticates data, so the caller must protect the data
// that it sends, for example with the connection's Keys.
type BulkConn struct {
	net.Conn
	keys    BulkKeys
	onClose func() // optional; may be called more than once
}

// BulkKey is a secret that only the two ends of one bulk connection have.
type BulkKey [32]byte

// BulkKeys holds one key for each direction of a bulk connection. The Send key of one end is the
// Receive key of the other end.
type BulkKeys struct{ Send, Receive BulkKey }

// Keys returns the keys that were exported from the connection's TLS session.
func (b *BulkConn) Keys() BulkKeys { return b.keys }

// exportBulkKeys derives the keys of both directions with the TLS exporter (RFC 8446, section 7.5).
func exportBulkKeys(c *tls.Conn) (fromClient, fromServer BulkKey, err error) {
	session := c.ConnectionState()
	secret, err := session.ExportKeyingMaterial(bulkExporterLabel, nil, len(fromClient)+len(fromServer))
	if err != nil {
		return fromClient, fromServer, fmt.Errorf("cannot derive keys from the TLS session: %w", err)
	}
	return BulkKey(secret), BulkKey(secret[len(fromClient):]), nil
}

// WriteBuffers writes and consumes v, using a single writev call if the underlying connection
// supports that. net.Buffers.WriteTo cannot detect writev support through the BulkConn wrapper.
func (b *BulkConn) WriteBuffers(v *net.Buffers) (int64, error) { return v.WriteTo(b.Conn) }

// WriteFile sends the next n bytes of f, with sendfile if the underlying connection supports that.
func (b *BulkConn) WriteFile(f *os.File, n int64) error {
	_, err := io.CopyN(b.Conn, f, n)
	return err
}

// Close closes the connection.
func (b *BulkConn) Close() error {
	if b.onClose != nil {
		b.onClose()
	}
	return b.Conn.Close()
}

// DialBulk connects to a member's ProtoBulk listener and sends request over mutual TLS. It returns
// the connection, which has left TLS, and the response. If the peer rejects the request, the error
// wraps the peer's fault.
//
// TLS reads ahead, so plaintext sent directly after a TLS record would be lost in the TLS buffer.
// The two ends therefore alternate strictly: the client sends the request, the server sends the
// response, the client sends one plaintext byte, and only then may the server send plaintext data.
func DialBulk(ctx context.Context, addr string, creds *Credentials, want pb.MemberRole, memberID string, request []byte) (*BulkConn, []byte, error) {
	return dialBulk(ctx, addr, ProtoBulk, creds, want, memberID, request)
}

// DialDirect is like DialBulk for an agent's ProtoDirect listener. The request is the token of a
// pb.DirectOffer.
func DialDirect(ctx context.Context, addr string, creds *Credentials, nodeID string, token []byte) (*BulkConn, error) {
	conn, _, err := dialBulk(ctx, addr, ProtoDirect, creds, pb.MemberRole_MEMBER_ROLE_AGENT, nodeID, token)
	return conn, err
}

func dialBulk(ctx context.Context, addr, alpn string, creds *Credentials, want pb.MemberRole, memberID string, request []byte) (*BulkConn, []byte, error) {
	if len(request) > maxBulkMessageBytes {
		return nil, nil, fmt.Errorf("cannot open a bulk transfer connection: the request is %d bytes long; the limit is %d", len(request), maxBulkMessageBytes)
	}
	c, err := dialMember(ctx, addr, alpn, creds, want, memberID)
	if err != nil {
		return nil, nil, err
	}
	raw := c.NetConn()
	response, err := leaveTLS(ctx, c, request)
	var keys BulkKeys
	if err == nil {
		keys.Send, keys.Receive, err = exportBulkKeys(c.Conn)
	}
	if err != nil {
		_ = raw.Close()
		return nil, nil, fmt.Errorf("cannot open a bulk transfer connection to %s: %w", addr, err)
	}
	return &BulkConn{Conn: raw, keys: keys}, response, nil
}

// leaveTLS sends request and returns the response. The caller then uses c.NetConn(). leaveTLS closes
// the connection on error.
func leaveTLS(ctx context.Context, c *Conn, request []byte) ([]byte, error) {
	raw := c.NetConn()
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	response, err := sendBulkRequest(c.Conn, raw, request)
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	return response, nil
}

// sendBulkRequest performs the client side of the exchange and returns the response.
func sendBulkRequest(c *tls.Conn, raw net.Conn, request []byte) ([]byte, error) {
	if err := raw.SetDeadline(time.Now().Add(bulkStepTimeout)); err != nil {
		return nil, err
	}
	if _, err := c.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(request))), request...)); err != nil {
		return nil, err
	}
	head := make([]byte, 1)
	if _, err := io.ReadFull(c, head); err != nil {
		return nil, err
	}
	response, err := readBulkMessage(c)
	if err != nil {
		return nil, err
	}
	if head[0] != bulkAccepted {
		f := &pb.Fault{}
		if err := proto.Unmarshal(response, f); err != nil || f.Kind == pb.ErrorKind_ERROR_KIND_UNSPECIFIED {
			return nil, errors.New("the peer rejected the request without a reason")
		}
		return nil, fault.Of(f)
	}
	if _, err := raw.Write([]byte{bulkPlaintextMarker}); err != nil {
		return nil, err
	}
	return response, raw.SetDeadline(time.Time{})
}

func readBulkMessage(r io.Reader) ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(head[:])
	if size > maxBulkMessageBytes {
		return nil, fmt.Errorf("the message is %d bytes long; the limit is %d", size, maxBulkMessageBytes)
	}
	message := make([]byte, size)
	_, err := io.ReadFull(r, message)
	return message, err
}

// BulkRequest is a request received on a ProtoBulk connection. The receiver must call either Accept
// or Reject.
type BulkRequest struct {
	Peer    Identity
	Message []byte
	conn    *Conn
}

// ReadBulkRequest reads the request from a connection accepted by a Port's ProtoBulk listener. It
// waits at most 10 seconds and closes the connection on error.
func ReadBulkRequest(c net.Conn) (*BulkRequest, error) {
	conn, ok := c.(*Conn)
	if !ok {
		_ = c.Close()
		return nil, errors.New("the connection did not come through a transport.Port")
	}
	err := conn.SetDeadline(time.Now().Add(bulkStepTimeout))
	var message []byte
	if err == nil {
		message, err = readBulkMessage(conn)
	}
	if err != nil {
		conn.closeWithoutAlert()
		return nil, fmt.Errorf("cannot read the bulk transfer request from %s: %w", conn.RemoteAddr(), err)
	}
	return &BulkRequest{Peer: conn.peer, Message: message, conn: conn}, nil
}

// Accept sends the response, leaves TLS and returns the plain connection. It closes the connection
// on error.
func (r *BulkRequest) Accept(response []byte) (*BulkConn, error) {
	if len(response) > maxBulkMessageBytes {
		r.conn.closeWithoutAlert()
		return nil, fmt.Errorf("cannot accept the bulk transfer connection: the response is %d bytes long; the limit is %d", len(response), maxBulkMessageBytes)
	}
	raw := r.conn.NetConn()
	err := r.writeResponse(bulkAccepted, response)
	if err == nil {
		// The client has sent nothing since its request, so the TLS layer has no buffered data and
		// the marker is the next byte on the raw connection.
		var mark [1]byte
		if _, err = io.ReadFull(raw, mark[:]); err == nil && mark[0] != bulkPlaintextMarker {
			err = fmt.Errorf("received byte %#x instead of the plaintext marker", mark[0])
		}
	}
	if err == nil {
		err = raw.SetDeadline(time.Time{})
	}
	var keys BulkKeys
	if err == nil {
		keys.Receive, keys.Send, err = exportBulkKeys(r.conn.Conn)
	}
	if err != nil {
		r.conn.closeWithoutAlert()
		return nil, fmt.Errorf("cannot switch the connection with %s from TLS to plaintext: %w", r.Peer, err)
	}
	return &BulkConn{Conn: raw, keys: keys, onClose: r.conn.onClose}, nil
}

// Reject sends reason to the peer as a fault and closes the connection.
func (r *BulkRequest) Reject(reason error) {
	if message, err := proto.Marshal(fault.From(reason).Fault); err == nil && len(message) <= maxBulkMessageBytes {
		_ = r.writeResponse(bulkRejected, message)
	}
	_ = r.conn.Close()
}

func (r *BulkRequest) writeResponse(kind byte, message []byte) error {
	out := binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(message)))
	_, err := r.conn.Write(append(out, message...))
	return err
}

// closeWithoutAlert closes the connection without a TLS close_notify alert, because the peer may
// already have left TLS.
func (c *Conn) closeWithoutAlert() {
	if c.onClose != nil {
		c.onClose()
	}
	_ = c.NetConn().Close()
}
