package transport_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// fragmentingNetwork is a network that delivers a few bytes at a time and merges separate writes. A
// bulk connection must leave TLS correctly however its bytes are segmented.
type fragmentingNetwork struct{ net.Dialer }

func (ch *fragmentingNetwork) WrapPacketConn(udp net.PacketConn) net.PacketConn { return udp }

func (ch *fragmentingNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := ch.Dialer.DialContext(ctx, network, addr)
	return &fragmentingConn{Conn: c, random: rand.New(rand.NewPCG(1, 2))}, err
}

type fragmentingConn struct {
	net.Conn
	random *rand.Rand
}

func (c *fragmentingConn) Read(b []byte) (int, error) {
	return c.Conn.Read(b[:min(len(b), 1+c.random.IntN(700))])
}

func randomBytes(n int, seed uint64) []byte {
	out := make([]byte, n)
	random := rand.New(rand.NewPCG(seed, 0))
	for i := range out {
		out[i] = byte(random.Uint32())
	}
	return out
}

// TestBulkTransferConnectionDeliversAllBytesBothWays makes both ends send as early as the protocol
// allows, in writes of many sizes. Each end must receive every byte, including the first bytes
// after the handshake.
func TestBulkTransferConnectionDeliversAllBytesBothWays(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := openPort(t, newMemberCredentials(t, authority, agentRole, "n-1"))
	l := p.Listener(transport.ProtoBulk)
	up, down := randomBytes(300_000, 1), randomBytes(500_000, 2)
	served := make(chan error, 1)
	var serverKeys transport.BulkKeys
	usedKeys := map[transport.BulkKey]bool{}
	serve := func() error {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		r, err := transport.ReadBulkRequest(c)
		if err != nil {
			return err
		}
		if r.Peer.MemberID != "n-2" || string(r.Message) != "give me that" {
			return errors.New(r.Peer.String() + " says " + string(r.Message))
		}
		b, err := r.Accept([]byte("here it comes"))
		if err != nil {
			return err
		}
		defer b.Close()
		serverKeys = b.Keys()
		v := net.Buffers{down[:1], down[1:100_000], down[100_000:]}
		if _, err := b.WriteBuffers(&v); err != nil {
			return err
		}
		got := make([]byte, len(up))
		if _, err := io.ReadFull(b, got); err != nil {
			return err
		}
		if !bytes.Equal(got, up) {
			return errors.New("the server read other bytes from the bulk connection, want the bytes that the client sent")
		}
		return nil
	}
	for i := range 40 {
		creds := newMemberCredentials(t, authority, agentRole, "n-2")
		if i%2 == 1 {
			creds.SetNetwork(&fragmentingNetwork{})
		}
		go func() { served <- serve() }()
		b, response, err := transport.DialBulk(context.Background(), p.Addr().String(), creds, agentRole, "n-1", []byte("give me that"))
		if err != nil {
			t.Fatal(err)
		}
		if string(response) != "here it comes" {
			t.Fatalf("DialBulk() returned the response %q, want \"here it comes\"", response)
		}
		sent := make(chan error, 1)
		go func() { _, err := b.Write(up); sent <- err }()
		got := make([]byte, len(down))
		if _, err := io.ReadFull(b, got); err != nil || !bytes.Equal(got, down) {
			t.Fatalf("ReadFull() on the bulk connection returned error %v or other bytes, want the bytes that the server sent", err)
		}
		if err := errors.Join(<-sent, <-served, b.Close()); err != nil {
			t.Fatal(err)
		}
		keys := b.Keys()
		if want := (transport.BulkKeys{Send: serverKeys.Receive, Receive: serverKeys.Send}); keys != want {
			t.Fatalf("Keys() = %x, want %x", keys, want)
		}
		if usedKeys[keys.Send], usedKeys[keys.Receive] = true, true; len(usedKeys) != 2*(i+1) {
			t.Fatalf("Keys() returned %d distinct keys for %d connections, want 2 for each", len(usedKeys), i+1)
		}
	}
}

func TestDialerLearnsWhyBulkConnectionWasRejected(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := openPort(t, newMemberCredentials(t, authority, agentRole, "n-1"))
	l := p.Listener(transport.ProtoBulk)
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		if r, err := transport.ReadBulkRequest(c); err == nil {
			r.Reject(fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no such thing here").Hint("ask elsewhere"))
		}
	}()
	_, _, err := transport.DialBulk(context.Background(), p.Addr().String(), newMemberCredentials(t, authority, agentRole, "n-2"), agentRole, "", nil)
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND || !strings.Contains(err.Error(), "there is no such thing here (hint: ask elsewhere)") {
		t.Errorf("DialBulk() returned %v, want the server's NOT_FOUND error with its hint", err)
	}
}

// TestBulkHandshakeRejectsProtocolViolations checks that a peer is rejected if it keeps
// using TLS after the response or sends an oversized request. The dialer's context must end its
// wait for a response.
func TestBulkHandshakeRejectsProtocolViolations(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := openPort(t, newMemberCredentials(t, authority, agentRole, "n-1"))
	l := p.Listener(transport.ProtoBulk)
	creds := newMemberCredentials(t, authority, agentRole, "n-2")
	dial := func() (*tls.Conn, net.Conn) {
		c, err := transport.Dial(context.Background(), p.Addr().String(), transport.ProtoBulk, creds, agentRole)
		if err != nil {
			t.Fatal(err)
		}
		got, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		return c.(*transport.Conn).Conn, got
	}

	c, got := dial()
	if _, err := c.Write([]byte{0, 0, 0, 1, 'x'}); err != nil {
		t.Fatal(err)
	}
	r, err := transport.ReadBulkRequest(got)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = c.Write([]byte("still in TLS")); err != nil {
		t.Fatal(err)
	}
	if _, err = r.Accept(nil); err == nil || !strings.Contains(err.Error(), "received byte 0x17 instead of the plaintext marker") {
		t.Errorf("Accept() for a peer that keeps using TLS returned %v, want an error about the plaintext marker", err)
	}

	c, got = dial()
	if _, err = c.Write([]byte{0xff, 0, 0, 1, 'x'}); err != nil {
		t.Fatal(err)
	}
	if _, err = transport.ReadBulkRequest(got); err == nil || !strings.Contains(err.Error(), "the limit is 65536") {
		t.Errorf("ReadBulkRequest() of a 4 GiB request returned %v, want a size limit error", err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		if silent, err := l.Accept(); err == nil {
			if _, err = transport.ReadBulkRequest(silent); err == nil {
				cancel()
			}
		}
	}()
	begun := time.Now()
	if _, _, err = transport.DialBulk(ctx, p.Addr().String(), creds, agentRole, "", nil); !errors.Is(err, context.Canceled) {
		t.Errorf("DialBulk() returned %v after %s, want context.Canceled", err, time.Since(begun))
	}
}
