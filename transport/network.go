package transport

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"llmos/proto/limits"
)

// Network abstracts the host's network so that tests can simulate partitions. Production code
// always uses hostNetwork. A Network need not be trusted, because TLS runs on top of it.
type Network interface {
	// DialContext opens a TCP connection, like net.Dialer.DialContext.
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
	// WrapPacketConn returns the connection that gossip uses in place of the port's UDP socket.
	WrapPacketConn(udp net.PacketConn) net.PacketConn
}

// hostNetwork is the Network that uses the host's sockets directly.
type hostNetwork struct{ net.Dialer }

// WrapPacketConn returns udp unchanged.
func (*hostNetwork) WrapPacketConn(udp net.PacketConn) net.PacketConn { return udp }

// SetNetwork sets the Network for all later connections and ports that use c. It must be called
// before c is shared between goroutines.
func (c *Credentials) SetNetwork(n Network) { c.network = n }

// HostAddresses returns the IP addresses at which other hosts may reach this host, sorted.
func HostAddresses() (addresses []string) {
	all, _ := net.InterfaceAddrs() // without addresses, the cluster knows only the advertised one
	for _, a := range all {
		if own, err := netip.ParsePrefix(a.String()); err == nil && own.Addr().IsGlobalUnicast() {
			addresses = append(addresses, own.Addr().String())
		}
	}
	slices.Sort(addresses)
	addresses = slices.Compact(addresses)
	return addresses[:min(len(addresses), limits.NodeAddresses)]
}
