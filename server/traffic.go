package server

import (
	"context"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// usageFlushTimeout limits the proposal in flushServiceUsage.
const usageFlushTimeout = 2 * time.Second

// ReportTraffic passes a gateway's traffic report to the controller. A leader that is about to
// transfer leadership rejects the report, so the gateway resends the report to the next leader.
func (s *Server) ReportTraffic(_ context.Context, req *pb.ReportTrafficRequest) (resp *pb.ReportTrafficResponse, err error) {
	if s.usageFlushed.Load() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s is transferring leadership", s.ServerID()).Hint("send the traffic report to the new leader")
	}
	if !s.queryController(func(c *controller.Controller) { resp = c.ReportTraffic(req) }) {
		return nil, s.notLeaderError()
	}
	return resp, nil
}

// ServiceView returns the traffic and autoscaling status of a service, or nil if this server is not
// the leader.
func (s *Server) ServiceView(jobID string) (view *pb.ServiceView) {
	s.queryController(func(c *controller.Controller) { view = c.ServiceView(jobID) })
	return view
}

// ServiceSeries returns the recent latency and request rate of a service. It works only on the
// leader.
func (s *Server) ServiceSeries(jobID string) (resp *pb.GetSeriesResponse, err error) {
	if !s.queryController(func(c *controller.Controller) { resp = c.ServiceSeries(jobID) }) {
		return nil, s.notLeaderError()
	}
	return resp, nil
}

// flushServiceUsage commits the service usage accumulated since the last per-minute charge. It runs
// before a leadership transfer.
func (s *Server) flushServiceUsage() {
	s.usageFlushed.Store(true)
	var charges []*pb.TokenCharge
	if !s.queryController(func(c *controller.Controller) { charges = c.TakeUnbilledCharges() }) || len(charges) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), usageFlushTimeout)
	defer cancel()
	if _, err := s.proposer.Propose(ctx, &pb.Command{Op: &pb.Command_ChargeTokens{ChargeTokens: &pb.ChargeTokens{Charges: charges}}}); err != nil {
		s.log.Warn("failed to record the last minute of service usage", "err", err)
	}
}
