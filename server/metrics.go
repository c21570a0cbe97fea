package server

import (
	"context"
	"net"
	"slices"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/autopilot"
	"llmos/server/gateway"
	"llmos/server/metrics"
)

// openMetrics opens the plain HTTP listener for Prometheus, if MetricsAddr is set.
func (s *Server) openMetrics(context.Context) (err error) {
	if s.cfg.MetricsAddr == "" {
		return nil
	}
	if s.metricsListener, err = net.Listen("tcp", s.cfg.MetricsAddr); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot listen on %s for Prometheus metrics: %w", s.cfg.MetricsAddr, err).At("metrics", 0).
			Hint("choose an unused address on this host, such as 127.0.0.1:7390")
	}
	return nil
}

// serveMetrics serves Prometheus metrics until ctx is done.
func (s *Server) serveMetrics(ctx context.Context) {
	if err := metrics.Serve(ctx, s.metricsListener, s, s.cfg.MetricsToken); err != nil {
		s.log.Error("the Prometheus metrics endpoint failed", "err", err)
	}
}

// ServerStatus returns this server's status for the metrics endpoint.
func (s *Server) ServerStatus() metrics.ServerStatus {
	_, _, leads := s.Leader()
	free, size := metrics.DiskSpace(s.dir.Path())
	members, _, _ := s.raft.Members() // fails only during shutdown
	voters := len(slices.DeleteFunc(members, func(m autopilot.Member) bool { return !m.Voter }))
	return metrics.ServerStatus{Voters: voters, Servers: s.Servers(), BackupStoreFailing: s.backups.IsStoreFailing(), ServerID: s.ServerID(), Version: s.cfg.Version, IsLeader: leads, Term: s.raft.Term(),
		Commit: s.raft.CommitIndex(), Applied: s.fsm.State().Index(), NowMS: s.Now().UnixMilli(),
		CertExpiry: s.dir.creds.NotAfter(), CAExpiry: s.dir.creds.CA().NotAfter, DiskFree: free, DiskSize: size, LastBackup: s.backups.LastBackupTime(), AuditLost: s.audit.LostLines()}
}

// GatewayStats returns the per-service request statistics of this server's gateway.
func (s *Server) GatewayStats() []gateway.ServiceStats {
	if s.gateway == nil {
		return nil
	}
	return s.gateway.ServiceStats()
}
