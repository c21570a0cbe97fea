package server

import (
	"context"
	"net"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

// peerAddressTimeout limits the wait for another server's addresses.
const peerAddressTimeout = 2 * time.Second

// peerHostInterval is how often a server learns the hosts of the others.
const peerHostInterval = 2 * time.Second

// trackPeerHosts keeps what the other servers report about their hosts. A new leader needs those
// reports before its first probe, and for a server that no longer responds.
func (s *Server) trackPeerHosts(ctx context.Context) {
	for ctxtime.Sleep(ctx, peerHostInterval) == nil {
		s.fetchPeerHosts(ctx)
	}
}

// ServerHosts returns the names and IP addresses of the hosts of all servers. For a server that does not
// respond, it returns the addresses from the last response, and the server's Raft address.
func (s *Server) ServerHosts(ctx context.Context) []string {
	s.fetchPeerHosts(ctx)
	hosts := transport.HostAddresses()
	for _, server := range s.Servers() {
		host, _, _ := net.SplitHostPort(server.Addr)
		hosts = append(hosts, host)
		hosts = append(hosts, s.peerHost(server.Id).GetAddresses()...)
	}
	return hosts
}

// peerHost returns another server's last report about itself, or nil.
func (s *Server) peerHost(id string) *pb.ServerStatus {
	value, _ := s.peerHosts.Load(id)
	report, _ := value.(*pb.ServerStatus)
	return report
}

func (s *Server) fetchPeerHosts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, peerAddressTimeout)
	defer cancel()
	var fetches sync.WaitGroup
	for _, id := range s.peerServers().IDs() {
		fetches.Go(func() { s.fetchPeerHost(ctx, id) })
	}
	fetches.Wait()
}

func (s *Server) fetchPeerHost(ctx context.Context, id string) {
	status, _ := s.peerServers().FetchStatus(ctx, id) // a failure keeps the earlier report
	for _, server := range status.GetServers() {
		if server.Id == id {
			s.peerHosts.Store(id, server)
		} else if server.BootId != "" && server.Id != s.ServerID() { // that server may have been down since this one started
			s.peerHosts.LoadOrStore(server.Id, server)
		}
	}
}
