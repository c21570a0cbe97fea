package server

import (
	"context"
	"slices"
	"time"
	_ "time/tzdata" // cron jobs need time zone data, which a host may lack

	"google.golang.org/grpc"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/archive"
	"llmos/server/clock"
	"llmos/server/consensus"
	"llmos/server/controller"
	"llmos/server/pools"
	"llmos/server/scheduler"
	"llmos/server/serving"
	"llmos/transport"
)

const leaderReadyTimeout = 2 * time.Second // how long a call waits for a new leader's barrier

// Propose replicates the commands as part of a single log entry. See consensus.Proposer.Propose.
func (s *Server) Propose(ctx context.Context, cmds ...*pb.Command) ([]*pb.Result, error) {
	if err := s.waitLeaderReady(ctx); err != nil {
		return nil, err
	}
	free, size := s.diskSpace()
	if err := checkDiskSpaceForSubmit(cmds, s.ServerID(), s.dir.Path(), free, size); err != nil {
		return nil, err
	}
	return s.proposer.Propose(ctx, cmds...)
}

// ConsistentState returns the state for a linearizable read. See consensus.LinearizableReader.
func (s *Server) ConsistentState(ctx context.Context) (*state.State, error) {
	if err := s.waitLeaderReady(ctx); err != nil {
		return nil, err
	}
	return s.reader.Read(ctx)
}

// waitLeaderReady waits for the short period between winning an election and being ready to serve.
// It returns an error if this server is not the leader.
func (s *Server) waitLeaderReady(ctx context.Context) error {
	if s.leaderTerm.Load() != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, leaderReadyTimeout)
	defer cancel()
	for s.raft.IsLeader() {
		if s.leaderTerm.Load() != nil {
			return nil
		}
		select {
		case <-s.stopping:
			return consensus.StoppingError()
		default:
		}
		if ctxtime.Sleep(ctx, readyPollInterval) != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s has just become the leader and is not ready yet", s.ServerID()).
				Hint("nothing was changed; try again in a moment")
		}
	}
	return s.notLeaderError()
}

// LocalState returns this server's copy of the state, which may lag behind the leader.
func (s *Server) LocalState() *state.State { return s.fsm.State() }

// StateChanged returns a channel that is closed when the state next changes.
func (s *Server) StateChanged() <-chan struct{} { return s.fsm.StateChanged() }

// Leader returns the leader known to this server. isSelf is true only if this server is the leader
// and is ready to serve.
func (s *Server) Leader() (id, addr string, isSelf bool) {
	id, addr = s.raft.Leader()
	if id == s.ServerID() {
		return id, addr, s.leaderTerm.Load() != nil && s.raft.IsLeader()
	}
	if now, ok := s.members.gossipAddr(id); ok {
		addr = now
	}
	return id, addr, false
}

// LeaderConn returns a connection to the leader. It fails if no leader is known or this server is
// the leader.
func (s *Server) LeaderConn(context.Context) (*grpc.ClientConn, error) {
	id, addr, _ := s.Leader()
	if id == "" || id == s.ServerID() {
		return nil, s.notLeaderError()
	}
	return s.conns.serverConn(addr, id)
}

// ExplainPending returns the controller's explanation of why a job is pending, or nil if no
// explanation is available.
func (s *Server) ExplainPending(jobID string) (x *pb.Explanation) {
	if t := s.leaderTerm.Load(); t != nil && t.queryController(func(c *controller.Controller) { x = c.Explain(jobID) }) {
		x = t.pools.Explain(jobID, x)
	}
	return x
}

// CheckPoolCommand returns an error if this server cannot run a program for a node pool.
func (s *Server) CheckPoolCommand(program string) error {
	_, err := pools.FindProgram(s.cfg.PoolCommandDir, program)
	return err
}

// ExpectedEndMS returns the predicted end time of a running job in Unix milliseconds, or 0 if
// unknown.
func (s *Server) ExpectedEndMS(jobID string) (ms int64) {
	s.queryController(func(c *controller.Controller) { ms = c.ExpectedEnd(jobID) })
	return ms
}

// DryRunJob predicts how a job with the given spec would be scheduled, without submitting the job.
func (s *Server) DryRunJob(ctx context.Context, spec *pb.JobSpec, user, serviceID string) (*pb.PlanJobResponse, error) {
	var plan *pb.PlanJobResponse
	err := s.dryRun(ctx, func(c *controller.Controller) func() {
		run := c.PrepareDryRun(spec, user, serviceID)
		return func() { plan = run() }
	})
	if err != nil || serviceID == "" || plan.StartsNow || len(slices.Collect(s.fsm.State().Pools())) == 0 {
		return plan, err
	}
	err = s.dryRun(ctx, func(c *controller.Controller) func() {
		st, snapshot, policy, jobID := c.DryRunPoolSnapshot(spec, user)
		// The new replica takes the place of the service's pending replicas.
		snapshot.Pending = slices.DeleteFunc(snapshot.Pending, func(j scheduler.Job) bool { return j.Group == serviceID })
		return func() { plan.UsesNewHosts = pools.StartsOnNewHosts(st, snapshot, policy, jobID) }
	})
	if plan.UsesNewHosts {
		plan.RequiresDowntime = false
		plan.BlockedAfterStop = nil
	}
	return plan, err
}

// ForecastUpdate predicts whether an update leaves a service with fewer ready replicas.
func (s *Server) ForecastUpdate(ctx context.Context, serviceID string, spec *pb.JobSpec, keptRevision uint64) (shortfall *serving.Shortfall, err error) {
	err = s.dryRun(ctx, func(c *controller.Controller) func() {
		run := c.PrepareUpdateForecast(serviceID, spec, keptRevision, pools.StartsOnNewHosts)
		return func() { shortfall = run() }
	})
	return shortfall, err
}

// ForecastDrain returns a warning for each service whose replicas cannot move off a node.
func (s *Server) ForecastDrain(ctx context.Context, drain *pb.DrainNode) (warnings []string, err error) {
	err = s.dryRun(ctx, func(c *controller.Controller) func() {
		run := c.PrepareDrainForecast(drain, pools.StartsOnNewHosts)
		return func() { warnings = run() }
	})
	return warnings, err
}

// DryRunReservation predicts which running jobs would overlap a new reservation.
func (s *Server) DryRunReservation(ctx context.Context, r *pb.Reservation) (*pb.PlanReservationResponse, error) {
	var plan *pb.PlanReservationResponse
	err := s.dryRun(ctx, func(c *controller.Controller) func() {
		run := c.PrepareReservationDryRun(r)
		return func() { plan = run() }
	})
	return plan, err
}

// ExplainDryRunWithPools returns the explanation x of a dry run, corrected for the hosts that the node pools
// can add.
func (s *Server) ExplainDryRunWithPools(ctx context.Context, spec *pb.JobSpec, user string, x *pb.Explanation) (*pb.Explanation, error) {
	if len(slices.Collect(s.fsm.State().Pools())) == 0 {
		return x, nil
	}
	err := s.dryRun(ctx, func(c *controller.Controller) func() {
		st, snapshot, policy, jobID := c.DryRunPoolSnapshot(spec, user)
		return func() { x = pools.ExplainDryRun(st, snapshot, policy, jobID, spec, x) }
	})
	return x, err
}

// dryRun calls prepare on the controller's goroutine, and then runs its result on the caller's goroutine,
// so that a scheduling pass does not block the controller.
func (s *Server) dryRun(ctx context.Context, prepare func(*controller.Controller) func()) error {
	t := s.leaderTerm.Load()
	if t == nil {
		return s.notLeaderError()
	}
	select {
	case t.dryRunSlots <- struct{}{}:
		defer func() { <-t.dryRunSlots }()
	case <-t.ctx.Done():
		return s.notLeaderError()
	case <-ctx.Done():
		return fault.New(pb.ErrorKind_ERROR_KIND_TIMEOUT, "timed out waiting for other dry runs to finish").Hint("try again in a moment")
	}
	var run func()
	if !t.queryController(func(c *controller.Controller) { run = prepare(c) }) {
		return s.notLeaderError()
	}
	run()
	return nil
}

// QueueViews returns every queue with its allocated resources.
func (s *Server) QueueViews(context.Context) (views []*pb.QueueView, err error) {
	if !s.queryController(func(c *controller.Controller) { views = c.QueueViews() }) {
		return nil, s.notLeaderError()
	}
	return views, nil
}

// RequestStepImage implements api.Backend.
func (s *Server) RequestStepImage(_ context.Context, taskID, image string) (resp *pb.StepImageResponse, err error) {
	if !s.queryController(func(c *controller.Controller) { resp = c.RequestStepImage(taskID, image) }) {
		return nil, s.notLeaderError()
	}
	return resp, nil
}

// ForecastDemand returns the forecast of a job's resource usage for the next horizonMS.
func (s *Server) ForecastDemand(_ context.Context, jobID string, horizonMS int64) (f *pb.Forecast, err error) {
	if !s.queryController(func(c *controller.Controller) { f = c.Forecast(jobID, horizonMS) }) {
		return nil, s.notLeaderError()
	}
	return f, nil
}

// ActiveTransfers returns the downloads in progress, as last reported by the nodes.
func (s *Server) ActiveTransfers(context.Context) (views []*pb.TransferView, err error) {
	if !s.queryController(func(c *controller.Controller) { views = c.ListTransfers() }) {
		return nil, s.notLeaderError()
	}
	return views, nil
}

// ContentHealth summarizes the stored content that lacks copies. The leader reads the controller's index,
// and any other server examines all content.
func (s *Server) ContentHealth() (health *pb.ContentHealth) {
	if !s.queryController(func(c *controller.Controller) { health = c.ContentHealth() }) {
		return state.NewContentIndex(s.fsm.State()).Health()
	}
	return health
}

// queryController runs query on the controller's goroutine. It returns false if this server is not
// the leader.
func (s *Server) queryController(query func(*controller.Controller)) bool {
	t := s.leaderTerm.Load()
	return t != nil && t.queryController(query)
}

// StalledRanks returns the ranks of a running job that are making no progress, based on the reports
// that this server received as leader.
func (s *Server) StalledRanks(jobID string) []*pb.Stall {
	return s.progress.JobStalls(s.fsm.State(), jobID, s.Now().UnixMilli())
}

// JobProgress returns the latest progress that the job's tasks reported to this server as leader.
func (s *Server) JobProgress(jobID string) []*pb.Progress {
	return s.progress.JobProgress(s.fsm.State(), jobID)
}

// NodeSample returns the latest resource sample that a node reported to this server as leader.
func (s *Server) NodeSample(nodeID string) *pb.NodeSample { return s.samples.Latest(nodeID) }

// Stopping returns a channel that is closed when Close starts to end calls in progress.
func (s *Server) Stopping() <-chan struct{} { return s.stopping }

// ServerID returns the ID of this server.
func (s *Server) ServerID() string { return s.dir.id.MemberID }

// ClusterID returns the ID of the cluster.
func (s *Server) ClusterID() string { return s.dir.id.ClusterID }

// NewRequestID returns a random request ID of 32 hex digits.
func (s *Server) NewRequestID() string { return randomID("", requestIDBytes) }

// Now returns the cluster time if this server is the leader, and the host's time otherwise.
func (s *Server) Now() time.Time {
	if s.leaderTerm.Load() != nil {
		return s.clock.Now()
	}
	return time.Now()
}

// peerServers returns functions that list and dial the other servers in the Raft configuration.
func (s *Server) peerServers() clock.PeerServers {
	ids := func() (ids []string) {
		members, _, _ := s.raft.Members()
		for _, m := range members {
			if m.ID != s.ServerID() {
				ids = append(ids, m.ID)
			}
		}
		return ids
	}
	return clock.PeerServers{IDs: ids, Dial: func(id string) (*grpc.ClientConn, error) {
		addr, _ := s.members.resolveAddr(id)
		return s.conns.serverConn(addr, id)
	}}
}

// IssueCertificate signs a certificate. The certificate has the default lifetime for the member's
// role, limited by the time remaining on the member's login.
func (s *Server) IssueCertificate(csr []byte, id transport.Identity, hosts []string) (*pb.RenewResponse, error) {
	return s.dir.keys.IssueCertificates(csr, id, hosts, access.CertificateLifetime(s.fsm.State(), id.MemberID, transport.CertificateLifetime(id), s.Now()), s.Now())
}

// NewJoinToken creates a join token. It returns the token text, which is shown only once, and the
// record to store.
func (s *Server) NewJoinToken(role pb.MemberRole, ttl time.Duration) (string, *pb.JoinToken, error) {
	// An earlier leader with a fast clock may have moved the state's time ahead. A token dated by
	// this server's clock could then be expired on creation.
	now := time.UnixMilli(max(s.Now().UnixMilli(), s.fsm.State().TimeMS()))
	token, record, err := s.dir.keys.NewJoinToken(role, ttl, now)
	return token.String(), record, err
}

// NewJoinResponse returns the data that a new member with the given role receives in addition to
// its certificate.
func (s *Server) NewJoinResponse(role pb.MemberRole) *pb.JoinResponse {
	r := &pb.JoinResponse{ClusterId: s.ClusterID(), ServerAddrs: s.serverAddrs(), Generation: s.dir.generation.Number, GenerationTag: s.dir.generation.Tag}
	if err := s.dir.keys.FillJoinResponse(r, role); err != nil { // the joiner rejects a response without the key
		s.log.Error("failed to encode the CA private key", "err", err)
	}
	return r
}

// serverAddrs returns the addresses of all servers, starting with this server.
func (s *Server) serverAddrs() []string {
	out := []string{s.addr}
	members, _, _ := s.raft.Members() // empty on error
	for _, m := range members {
		if m.ID == s.ServerID() {
			continue
		}
		if now, ok := s.members.gossipAddr(m.ID); ok {
			m.Addr = now
		}
		out = append(out, m.Addr)
	}
	return out
}

func (s *Server) controllerConfig() controller.Config {
	t := s.cfg.Timing
	return controller.Config{HeartbeatInterval: t.AgentHeartbeatInterval, UnreachableAfter: t.UnreachableAfter, AttemptKey: s.deriveAttemptKey, ProofKey: s.deriveProofKey(),
		GatewayCA: s.gatewayCA,
		LeaderID:  s.ServerID(), ServerAddrs: s.serverAddrs, LoadLocation: time.LoadLocation, ClockJumpSince: s.clock.JumpedSince, GPUChargeInterval: t.GPUChargeInterval}
}

// Archive returns the archive of finished jobs that have left the state.
func (s *Server) Archive() *archive.Archive { return s.raft.Archive }
