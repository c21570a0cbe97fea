package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/transport"
)

const (
	packetBufferBytes = 64 << 10         // size limit for a received UDP packet
	maxReadRetryDelay = time.Second      // longest backoff after a socket error
	minReadRetryDelay = time.Millisecond // initial backoff after a socket error
	resolveTimeout    = 2 * time.Second  // timeout for a host name lookup
)

// portTransport implements memberlist's transport on a transport.Port.
type portTransport struct {
	creds     *transport.Credentials
	advertise string
	log       *slog.Logger
	udp       net.PacketConn
	listener  net.Listener
	packets   chan *memberlist.Packet
	conns     chan net.Conn
	done      chan struct{}
	once      sync.Once
	readers   sync.WaitGroup
}

var _ memberlist.NodeAwareTransport = (*portTransport)(nil)

func newPortTransport(port *transport.Port, creds *transport.Credentials, advertise string, log *slog.Logger) *portTransport {
	return &portTransport{creds: creds, advertise: advertise, log: log, udp: port.PacketConn(),
		listener: port.Listener(transport.ProtoGossip), packets: make(chan *memberlist.Packet),
		conns: make(chan net.Conn), done: make(chan struct{})}
}

// startReaders starts delivering packets and streams to memberlist. Call it only after memberlist
// has registered the local member. Otherwise a message about the member's previous incarnation can
// leave the member marked dead in its own list.
func (t *portTransport) startReaders() {
	// Clear the deadline that an earlier Shutdown may have set.
	_ = t.udp.SetReadDeadline(time.Time{})
	t.readers.Add(2)
	go t.readPackets()
	go t.acceptStreams()
}

func (t *portTransport) readPackets() {
	defer t.readers.Done()
	buf := make([]byte, packetBufferBytes)
	retry := backoff.New(minReadRetryDelay, maxReadRetryDelay)
	for {
		n, from, err := t.udp.ReadFrom(buf)
		now := time.Now()
		if err != nil {
			if t.isShutDown(err) {
				return
			}
			t.log.Debug("failed to read a gossip packet", "error", err)
			select {
			case <-t.done:
				return
			case <-time.After(retry.Next()):
			}
			continue
		}
		retry.Reset()
		if n == 0 {
			continue
		}
		p := &memberlist.Packet{Buf: append([]byte(nil), buf[:n]...), From: from, Timestamp: now}
		select {
		case t.packets <- p:
		case <-t.done:
			return
		}
	}
}

func (t *portTransport) acceptStreams() {
	defer t.readers.Done()
	for {
		c, err := t.listener.Accept()
		if err != nil {
			return // Accept fails only when the listener is closed.
		}
		select {
		case t.conns <- c:
		case <-t.done:
			_ = c.Close()
			return
		}
	}
}

func (t *portTransport) isShutDown(err error) bool {
	select {
	case <-t.done:
		return true
	default:
		return errors.Is(err, net.ErrClosed)
	}
}

// FinalAdvertiseAddr returns the IP address and port to advertise to other members.
func (t *portTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	host, portText, err := net.SplitHostPort(t.advertise)
	if err != nil {
		return nil, 0, fmt.Errorf("invalid advertise address %q: %w", t.advertise, err)
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return nil, 0, fmt.Errorf("invalid advertise address %q: %w", t.advertise, err)
	}
	ips, err := lookupHostIPs(host)
	if err != nil {
		return nil, 0, fmt.Errorf("cannot resolve the advertise address %q: %w", host, err)
	}
	if v4 := ips[0].To4(); v4 != nil {
		return v4, int(port), nil
	}
	return ips[0], int(port), nil
}

func lookupHostIPs(host string) ([]net.IP, error) {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	return net.DefaultResolver.LookupIP(ctx, "ip", host)
}

// resolveHostPort resolves host:port to one IP:port per address of the host.
func resolveHostPort(addr string) ([]string, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, fmt.Errorf("invalid address %q: %w", addr, err)
	}
	ips, err := lookupHostIPs(host)
	if err != nil {
		return nil, fmt.Errorf("cannot resolve the address %q: %w", addr, err)
	}
	out := make([]string, 0, len(ips))
	for _, ip := range ips {
		out = append(out, net.JoinHostPort(ip.String(), port))
	}
	return out, nil
}

// WriteTo sends one packet.
func (t *portTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// WriteToAddress sends one packet.
func (t *portTransport) WriteToAddress(b []byte, addr memberlist.Address) (time.Time, error) {
	select {
	case <-t.done:
		return time.Time{}, net.ErrClosed
	default:
	}
	to, err := net.ResolveUDPAddr("udp", addr.Addr)
	if err != nil {
		return time.Time{}, fmt.Errorf("cannot send gossip to %s: %w", addr.Addr, err)
	}
	_, err = t.udp.WriteTo(b, to)
	return time.Now(), err
}

// DialTimeout opens a stream to a member.
func (t *portTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout opens a stream to a member and verifies the member ID if addr.Name is set.
func (t *portTransport) DialAddressTimeout(addr memberlist.Address, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	go func() {
		select {
		case <-t.done:
			cancel()
		case <-ctx.Done():
		}
	}()
	return transport.DialMember(ctx, addr.Addr, transport.ProtoGossip, t.creds, pb.MemberRole_MEMBER_ROLE_UNSPECIFIED, addr.Name)
}

// PacketCh returns the channel of received packets.
func (t *portTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh returns the channel of accepted streams.
func (t *portTransport) StreamCh() <-chan net.Conn { return t.conns }

// Shutdown stops the reader goroutines and waits for them to exit. The Port and its UDP socket stay
// open.
func (t *portTransport) Shutdown() error {
	t.once.Do(func() {
		close(t.done)
		_ = t.listener.Close()
		// The Port owns the socket, so unblock the reader with a past deadline instead of closing
		// the socket.
		if err := t.udp.SetReadDeadline(time.Unix(1, 0)); err != nil && !errors.Is(err, os.ErrClosed) && !errors.Is(err, net.ErrClosed) {
			t.log.Warn("failed to stop reading from the gossip socket", "error", err)
		}
	})
	t.readers.Wait()
	return nil
}
