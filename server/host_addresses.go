package server

import (
	"context"
	"net"
	"sync"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

// peerAddressTimeout limits the wait for another server's addresses.
const peerAddressTimeout = 2 * time.Second

// peerAddressInterval is how often a server learns the addresses of the others.
const peerAddressInterval = time.Minute

// trackPeerAddresses keeps the addresses of the other servers, for the time when they do not respond.
func (s *Server) trackPeerAddresses(ctx context.Context) {
	for ctxtime.Sleep(ctx, peerAddressInterval) == nil {
		s.ServerHosts(ctx)
	}
}

// ServerHosts returns the names and IP addresses of the hosts of all servers. For a server that does not
// respond, it returns the addresses from the last response, and the server's Raft address.
func (s *Server) ServerHosts(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, peerAddressTimeout)
	defer cancel()
	servers := s.Servers()
	var fetches sync.WaitGroup
	for _, server := range servers {
		if server.Id != s.ServerID() {
			fetches.Go(func() { s.fetchPeerAddresses(ctx, server.Id) })
		}
	}
	fetches.Wait()
	hosts := transport.HostAddresses()
	for _, server := range servers {
		host, _, _ := net.SplitHostPort(server.Addr)
		hosts = append(hosts, host)
		if addresses, isKnown := s.peerAddresses.Load(server.Id); isKnown {
			hosts = append(hosts, addresses.([]string)...)
		}
	}
	return hosts
}

func (s *Server) fetchPeerAddresses(ctx context.Context, id string) {
	status, _ := s.peerServers().FetchStatus(ctx, id) // a failure keeps the earlier addresses
	for _, server := range status.GetServers() {
		if server.Id == id {
			s.peerAddresses.Store(id, server.Addresses)
		}
	}
}
