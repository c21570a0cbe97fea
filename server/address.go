package server

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/transport/datadir"
)

const (
	serversFile          = "servers.json" // last known addresses of the other servers
	addressCheckInterval = 5 * time.Second
)

// ErrAddressChanged is returned by Run when the server's detected address has changed. A new Server
// on the same data directory detects the new address. A server with an explicitly configured
// address never returns this error.
var ErrAddressChanged = errors.New("this server's address has changed")

// knownPeerAddrs returns the configured and saved addresses of other servers. It can be called
// before Raft is opened.
func (s *Server) knownPeerAddrs() []string {
	var saved []string
	if _, err := datadir.ReadJSON(s.dir.Path(serversFile), &saved); err != nil {
		s.log.Warn("failed to read the saved server addresses; using only the --join addresses", "err", err)
	}
	return slices.Concat(s.cfg.Join, saved)
}

// savePeerAddrs saves the addresses of the other servers for the next start, if the addresses have
// changed.
func (s *Server) savePeerAddrs(addrs []string) {
	var saved []string
	_, err := datadir.ReadJSON(s.dir.Path(serversFile), &saved)
	if slices.Sort(addrs); err == nil && slices.Equal(addrs, saved) {
		return
	}
	if err := s.dir.WriteJSON(serversFile, addrs); err != nil {
		s.log.Warn("failed to save the addresses of the other servers", "err", err)
	}
}

// watchAddress stops the server with ErrAddressChanged when the host loses the advertised address
// and gains another. The loop also saves the peer addresses and requests dial-backs.
func (s *Server) watchAddress(ctx context.Context) {
	if host, _, err := net.SplitHostPort(s.addr); err == nil && net.ParseIP(host).IsLoopback() {
		s.log.Warn("this server has a loopback address, so other hosts cannot connect; to allow other hosts, set --listen to an address that those hosts can reach", "addr", s.addr)
	}
	for ctxtime.Sleep(ctx, addressCheckInterval) == nil {
		known := s.members.seedAddrs()
		s.savePeerAddrs(slices.Clone(known))
		s.requestDialBack(ctx, known)
		if s.advertiser.CheckAddrLost(known) {
			s.log.Warn("the host's address has changed; restarting the server with the new address", "was", s.addr)
			s.failFatally(ErrAddressChanged)
			return
		}
	}
}
