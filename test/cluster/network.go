package cluster

import (
	"context"
	"fmt"
	"net"
	"sync"

	"llmos/transport"
)

// Network simulates partitions between the servers of a cluster, which it identifies by listen
// address. When a server is cut off, its connections to other servers close, new connections fail,
// and packets are dropped. Clients and agents bypass Network, so they can still reach that server.
type Network struct {
	mu    sync.Mutex
	cut   map[string]bool
	conns map[*trackedConn]struct{}
}

func newNetwork() *Network {
	return &Network{cut: map[string]bool{}, conns: map[*trackedConn]struct{}{}}
}

// Cut partitions the server at addr from the other servers.
func (n *Network) Cut(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[addr] = true
	for l := range n.conns {
		if l.from == addr || l.to == addr {
			_ = l.Conn.Close()
		}
	}
}

// Heal reconnects the server at addr.
func (n *Network) Heal(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.cut, addr)
}

// IsCut reports whether the server at addr is partitioned.
func (n *Network) IsCut(addr string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cut[addr]
}

// reachable reports whether from can reach to. The caller must hold n.mu.
func (n *Network) reachable(from, to string) bool { return from == to || !n.cut[from] && !n.cut[to] }

// endpoint implements transport.Network for the server at addr.
type endpoint struct {
	network *Network
	addr    string
}

var _ transport.Network = endpoint{}

// DialContext connects to another server. It fails if either server is partitioned.
func (e endpoint) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	var d net.Dialer
	raw, err := d.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	e.network.mu.Lock()
	defer e.network.mu.Unlock()
	if !e.network.reachable(e.addr, addr) {
		_ = raw.Close()
		return nil, fmt.Errorf("dial %s: it is cut off from %s", addr, e.addr)
	}
	l := &trackedConn{Conn: raw, network: e.network, from: e.addr, to: addr}
	e.network.conns[l] = struct{}{}
	return l, nil
}

// WrapPacketConn wraps udp so that packets sent across a partition are dropped.
func (e endpoint) WrapPacketConn(udp net.PacketConn) net.PacketConn {
	return &filteredPacketConn{PacketConn: udp, endpoint: e}
}

// trackedConn is a connection between two servers that Network.Cut can close.
type trackedConn struct {
	net.Conn
	network  *Network
	from, to string
}

// Close closes the connection.
func (c *trackedConn) Close() error {
	c.network.mu.Lock()
	delete(c.network.conns, c)
	c.network.mu.Unlock()
	return c.Conn.Close()
}

type filteredPacketConn struct {
	net.PacketConn
	endpoint endpoint
}

// WriteTo sends a packet, or silently drops it if the destination is unreachable.
func (p *filteredPacketConn) WriteTo(b []byte, to net.Addr) (int, error) {
	board := p.endpoint.network
	board.mu.Lock()
	open := board.reachable(p.endpoint.addr, to.String())
	board.mu.Unlock()
	if !open {
		return len(b), nil
	}
	return p.PacketConn.WriteTo(b, to)
}
