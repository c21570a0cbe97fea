package server

import (
	"context"
	"net"
	"path/filepath"
	"time"

	"llmos/fsm/state"
	"llmos/proto/gatewaytls"
	pb "llmos/proto/llmos/v1"
	"llmos/server/api"
	"llmos/server/gateway"
	"llmos/server/gateway/routes"
)

// initialRoutesTimeout is how long a starting server waits for a leader before the gateway uses the
// routes in the local, possibly stale, state.
const initialRoutesTimeout = 5 * time.Second

// openGateway opens the gateway's listener, if a gateway is configured.
func (s *Server) openGateway(context.Context) error {
	if s.cfg.Gateway.Listen == "" {
		return nil
	}
	cfg := s.cfg.Gateway
	cfg.ListGateways, cfg.FilesDir = s.gatewayURLs, filepath.Join(s.cfg.DataDir, "files")
	cfg.ReportTraffic, cfg.Log = s.sendTrafficReport, s.log.With("part", "gateway")
	cfg.CA = &gateway.ClusterCA{Issue: s.IssueGatewayCertificate, Trusted: s.dir.creds.TrustedCAs}
	cfg.Relay = func(ctx context.Context, start *pb.ForwardStart) (pb.ClusterService_ConnectReplicaClient, error) {
		return api.OpenReplicaStream(ctx, s, start)
	}
	if host, _, err := net.SplitHostPort(s.addr); err == nil && cfg.Host == "" {
		cfg.Host = host
	}
	g, err := gateway.Listen(cfg)
	if err != nil && s.cfg.GatewayOptional {
		s.log.Warn("failed to start the gateway; this server does not accept requests to services", "err", err)
		return nil
	}
	s.gateway = g
	return err
}

// IssueGatewayCertificate signs a gateway's TLS certificate with each trusted CA.
func (s *Server) IssueGatewayCertificate(_ context.Context, req *pb.IssueGatewayCertificateRequest) (*pb.RenewResponse, error) {
	return s.dir.keys.IssueGatewayCertificates(req.CsrDer, req.Hosts, s.Now())
}

// gatewayCA returns the PEM certificates with which clients verify the gateways.
func (s *Server) gatewayCA() string { return gatewaytls.EncodeCAs(s.dir.creds.TrustedCAs()) }

// startGateway runs the gateway until stopGateway is called. Routes come from this server's local
// state, so the gateway keeps serving while the cluster has no leader.
func (s *Server) startGateway() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	s.stopGateway = func() { cancel(); <-done }
	s.background.Go(func() { s.syncGatewayRoutes(ctx) })
	s.background.Go(func() {
		defer close(done)
		if err := s.gateway.Run(ctx); err != nil {
			s.log.Error("the gateway failed; this server no longer accepts requests to services", "err", err)
		}
	})
}

// Routes returns the gateways' routes for st.
func (s *Server) Routes(st *state.State) *pb.ServiceRoutes {
	return routes.FromState(st, s.deriveAttemptKey)
}

func (s *Server) syncGatewayRoutes(ctx context.Context) {
	select {
	case <-s.ready:
	case <-time.After(initialRoutesTimeout):
	case <-ctx.Done():
		return
	}
	var known *state.State
	for {
		changed := s.fsm.StateChanged()
		if st := s.fsm.State(); known == nil || !known.SameRoutes(st) {
			s.gateway.SetRoutes(s.Routes(st))
			known = st
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// sendTrafficReport reports the gateway's traffic to the leader. The call goes to this server's own
// API, which forwards to the leader.
func (s *Server) sendTrafficReport(ctx context.Context, req *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error) {
	conn, err := s.conns.serverConn(s.addr, s.ServerID())
	if err != nil {
		return nil, err
	}
	return pb.NewClusterServiceClient(conn).ReportTraffic(ctx, req)
}

// gatewayURLs fetches the URLs of the cluster's gateways from the leader.
func (s *Server) gatewayURLs(ctx context.Context) ([]string, error) {
	conn, err := s.conns.serverConn(s.addr, s.ServerID())
	if err != nil {
		return nil, err
	}
	status, err := pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{})
	return status.GetGateways(), err
}

// GatewayURL returns the gateway's base URL, or "" if this server runs no gateway.
func (s *Server) GatewayURL() string {
	if s.gateway == nil {
		return ""
	}
	return s.gateway.URL()
}
