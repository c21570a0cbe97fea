package server

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"sync"
	"time"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/agentsessions"
	"llmos/server/api"
	"llmos/server/auth"
	"llmos/server/controller"
	"llmos/server/dirformat"
	"llmos/server/follower"
	"llmos/server/jobreport"
	"llmos/server/notifier"
	"llmos/server/pools"
	"llmos/server/scheduler"
	"llmos/server/uploader"
)

// Limits for the leader loop.
const (
	maxLeadershipChanges     = 64   // buffered leadership notifications from Raft
	maxQueuedEvents          = 1024 // session events queued for the controller
	maxQueuedProposalResults = 1024 // proposal results queued for the controller
	maxConcurrentDryRuns     = 1    // a dry run costs a scheduling pass over the whole cluster
	maxEventsPerBatch        = 256  // events delivered before effects are applied
	barrierTimeout           = 10 * time.Second
	barrierRetryDelay        = 50 * time.Millisecond
	rejectedProposalDelay    = 20 * time.Millisecond // delay before the controller learns that a proposal was not queued
	initClusterTimeout       = 10 * time.Second
	initClusterRetryDelay    = 200 * time.Millisecond
)

// leaderTerm holds the state of one term in which this server is the leader, from the Raft barrier
// until leadership ends. Only one goroutine uses the controller.
type leaderTerm struct {
	server          *Server
	term            uint64
	ctx             context.Context // canceled when leadership ends
	hub             *agentsessions.Hub
	events          chan controller.Event
	proposalResults chan controller.ProposalDone
	queries         chan func(*controller.Controller)
	dryRunSlots     chan struct{} // semaphore for dry runs
	start           time.Time
	pools           *pools.Manager
	imageImports    sync.Map // from the ID of a running call to its context.CancelFunc

	ctl       *controller.Controller
	lastState *state.State // latest state delivered to the controller
}

// leadershipStatus holds the latest leadership notification from Raft. Notifications are recorded
// separately from the work that they trigger, so Raft's channel is always drained.
type leadershipStatus struct {
	mu       sync.Mutex
	isLeader bool
	changes  uint64
	wake     chan struct{}
}

// consumeNotifications records Raft's leadership notifications until ctx is done.
func (l *leadershipStatus) consumeNotifications(ctx context.Context, notify <-chan bool) {
	for {
		select {
		case leading := <-notify:
			l.mu.Lock()
			l.isLeader = leading
			l.changes++
			l.mu.Unlock()
			select {
			case l.wake <- struct{}{}:
			default:
			}
		case <-ctx.Done():
			return
		}
	}
}

func (l *leadershipStatus) snapshot() (leading bool, changes uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isLeader, l.changes
}

// monitorLeadership starts and stops leader terms as Raft reports leadership changes. If leadership
// is lost and regained while the old term is stopping, a new term still starts, with a new barrier.
func (s *Server) monitorLeadership(ctx context.Context) {
	l := &leadershipStatus{wake: make(chan struct{}, 1)}
	var wg sync.WaitGroup
	wg.Go(func() {
		l.consumeNotifications(ctx, s.leaderCh)
	})
	defer wg.Wait()
	var stop func()
	handled := uint64(0)
	for {
		leading, changes := l.snapshot()
		if changes != handled {
			handled = changes
			if stop != nil {
				stop()
				stop = nil
			}
			if leading {
				stop = s.startLeading(ctx)
			}
		}
		select {
		case <-l.wake:
		case <-ctx.Done():
			if stop != nil {
				stop()
			}
			return
		}
	}
}

// startLeading runs a leader term in the background. The returned function stops the term and waits
// for it to end.
func (s *Server) startLeading(parent context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(parent)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		s.runLeaderTerm(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}

// runLeaderTerm runs one leader term. It waits for the Raft barrier, initializes the cluster if
// necessary and then runs the control loop.
func (s *Server) runLeaderTerm(ctx context.Context) {
	s.usageFlushed.Store(false) // set if this server transferred leadership in an earlier term
	term := s.raft.Term()
	// Until the barrier completes, commands from earlier terms may be unapplied, so the state must
	// not be used for reads or decisions.
	for s.raft.Barrier(barrierTimeout) != nil {
		if !s.raft.IsLeader() || ctxtime.Sleep(ctx, barrierRetryDelay) != nil {
			return
		}
	}
	if s.raft.Term() != term || ctx.Err() != nil {
		return // leadership changed; the next notification starts a new term if regained
	}
	s.clock.StartLeaderTerm(ctx, s.fsm.State().TimeMS(), s.peerServers())
	for {
		err := s.initCluster(ctx)
		if err == nil {
			break
		}
		s.log.Error("cannot serve as the leader yet", "err", err)
		if !s.raft.IsLeader() || ctxtime.Sleep(ctx, initClusterRetryDelay) != nil {
			return
		}
	}
	t := &leaderTerm{server: s, term: term, ctx: ctx, hub: agentsessions.NewHub(s.fsm.State().Nodes()), start: time.Now(),
		events: make(chan controller.Event, maxQueuedEvents), proposalResults: make(chan controller.ProposalDone, maxQueuedProposalResults),
		queries: make(chan func(*controller.Controller)), dryRunSlots: make(chan struct{}, maxConcurrentDryRuns)}
	t.lastState = s.fsm.State()
	t.pools = pools.NewManager(pools.Cluster{State: s.fsm.State, Snapshot: t.poolSnapshot, Now: s.Now, Propose: s.Propose, NewJoinToken: s.NewJoinToken,
		ServerAddrs: s.serverAddrs, Servers: s.Servers, CommandDir: s.cfg.PoolCommandDir, Log: s.log})
	config := s.controllerConfig()
	config.AwaitsPoolHosts = t.pools.AwaitsHosts
	formats := dirformat.NewCache(s.agentClient)
	config.ContentFormat = formats.Format
	t.ctl = controller.New(config, t.lastState, 0)
	s.reader.Enable(term)
	s.leaderTerm.Store(t)
	s.background.Go(func() { s.clock.MonitorSkew(ctx, s.peerServers(), s.log) })
	s.log.Info("this server is now the leader", "term", term, "index", t.lastState.Index())
	calls := s.announceLeader(t)
	calls.Go(func() {
		uploader.Run(ctx, uploader.Cluster{State: s.fsm.State, ConsistentState: s.ConsistentState, Agent: s.agentClient,
			Propose: s.Propose, Log: s.log})
	})
	calls.Go(func() {
		follower.Run(ctx, follower.Cluster{State: s.fsm.State, Now: s.Now, Agent: s.agentClient, Propose: s.Propose, Log: s.log})
	})
	calls.Go(func() {
		notifier.Run(ctx, notifier.Cluster{State: s.fsm.State, Now: s.Now, Propose: s.Propose, Keys: s.KeyManager(), Log: s.log,
			Authorizer: auth.NewAuthorizer(s), JobHider: func(p *auth.Principal) *auth.JobHider { return api.JobHiderFor(p, s) },
			RankArray: func(id string) *pb.ListRunsResponse {
				return jobreport.RankFinishedArray(s.Archive(), s.fsm.State(), id)
			}})
	})
	calls.Go(func() { t.pools.Run(ctx) })
	calls.Go(func() {
		formats.Run(ctx, func() { t.enqueueEvent(ctx, controller.FormatLookupDone{}) })
	})
	t.runController()
	calls.Wait()
	s.leaderTerm.CompareAndSwap(t, nil)
	s.reader.Disable(term)
	s.log.Info("this server is no longer the leader", "term", term)
}

// initCluster writes the cluster record after a bootstrap. If the record exists, initCluster may raise
// the state version instead.
func (s *Server) initCluster(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, initClusterTimeout)
	defer cancel()
	if s.fsm.State().Cluster() != nil {
		return s.raiseVersionBeforeServing(ctx)
	}
	meta := &pb.ClusterMeta{ClusterId: s.dir.id.ClusterID, Name: s.cfg.ClusterName, CreatedMs: s.clock.Now().UnixMilli(), StateVersion: fsm.StateVersion,
		PrivateDefaultOutputs: true}
	results, err := s.proposer.Propose(ctx, &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: meta}}})
	if err != nil {
		return err
	}
	return fault.Of(results[0].Fault)
}

// deriveAttemptKey derives the secret shared by the ranks of one attempt. Every leader derives the
// same key, so the key is never stored in the Raft log or a snapshot.
func (s *Server) deriveAttemptKey(jobID string, epoch uint64) []byte {
	mac := hmac.New(sha256.New, s.dir.taskSecret)
	mac.Write([]byte(jobID))
	mac.Write([]byte{0})
	mac.Write(binary.LittleEndian.AppendUint64(nil, epoch))
	return mac.Sum(nil)
}

// deriveProofKey derives controller.Config.ProofKey. The label contains no NUL, so it differs from the
// input of every attempt key.
func (s *Server) deriveProofKey() []byte {
	mac := hmac.New(sha256.New, s.dir.taskSecret)
	mac.Write([]byte("content proofs"))
	return mac.Sum(nil)
}

// runController runs the controller until leadership ends. The loop is event-driven: committing a
// submission wakes the loop, and the placement is proposed in the same iteration.
func (t *leaderTerm) runController() {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		changed := t.server.fsm.StateChanged()
		t.deliverLatestState()
		t.deliverHeartbeats()
		t.applyEffects(t.collectEffects())
		var tick <-chan time.Time
		if at, ok := t.ctl.NextTick(); ok {
			timer.Reset(max(at-t.elapsed(), 0))
			tick = timer.C
		}
		select {
		case <-changed:
		case ev := <-t.events:
			t.deliverEvent(ev)
		case d := <-t.proposalResults:
			t.deliverEvent(d)
		case ask := <-t.queries:
			t.deliverLatestState() // the caller may already have seen the latest state
			t.ctl.Tick(t.elapsed())
			t.runTimed(ask) // a query may run a scheduling pass
		case <-tick:
			t.ctl.Tick(t.elapsed())
		case <-t.ctx.Done():
			return
		}
		t.deliverQueuedEvents()
	}
}

// deliverHeartbeats passes the buffered heartbeats to the controller. Heartbeats do not wake the
// control loop.
func (t *leaderTerm) deliverHeartbeats() {
	for _, w := range t.hub.DrainHeartbeats() {
		t.ctl.Step(controller.HeartbeatReceived{NodeID: w.Node, Ago: time.Since(w.At)}, t.elapsed())
	}
}

func (t *leaderTerm) collectEffects() (effects []controller.Effect) {
	t.runTimed(func(c *controller.Controller) { effects = c.Ready() })
	return effects
}

// runTimed runs work on the controller. If work ran a scheduling pass, runTimed reports the
// duration to the controller.
func (t *leaderTerm) runTimed(work func(*controller.Controller)) {
	start := time.Now()
	work(t.ctl)
	if gangs, ran := t.ctl.TakePassStats(); ran {
		t.ctl.Step(controller.PassTimed{Gangs: gangs, Duration: time.Since(start)}, t.elapsed())
	}
}

// deliverQueuedEvents delivers up to maxEventsPerBatch queued events without blocking.
func (t *leaderTerm) deliverQueuedEvents() {
	for range maxEventsPerBatch {
		select {
		case ev := <-t.events:
			t.deliverEvent(ev)
		case d := <-t.proposalResults:
			t.deliverEvent(d)
		default:
			return
		}
	}
}

// elapsed returns the monotonic time since the start of the term.
func (t *leaderTerm) elapsed() time.Duration { return time.Since(t.start) }

// deliverEvent delivers the latest state and then ev, so the controller's state is never older than
// the event.
func (t *leaderTerm) deliverEvent(ev controller.Event) {
	t.deliverLatestState()
	t.ctl.Step(ev, t.elapsed())
}

// deliverLatestState delivers the latest state to the controller. All commits since the previous
// delivery appear as one change.
func (t *leaderTerm) deliverLatestState() {
	s := t.server.fsm.State()
	if s == t.lastState {
		return
	}
	t.lastState = s
	t.ctl.Step(controller.StateChanged{State: s}, t.elapsed())
}

// applyEffects executes the controller's effects in order. It never blocks.
func (t *leaderTerm) applyEffects(effects []controller.Effect) {
	for _, e := range effects {
		switch e := e.(type) {
		case controller.ProposeCommands:
			t.enqueueProposal(e)
		case controller.SendMessage:
			t.hub.Send(e.NodeID, e.Session, e.Message)
		case controller.ImportImage:
			t.startImport(e)
		case controller.CancelImport:
			t.cancelImport(e.ID)
		case controller.SendRoute:
			t.sendContentRoute(e)
		case controller.CloseSession:
			t.hub.TerminateSession(e.NodeID, e.Session, fault.Of(e.Fault))
		}
	}
}

func (t *leaderTerm) enqueueProposal(e controller.ProposeCommands) {
	report := func(results []*pb.Result, err error) {
		select {
		case t.proposalResults <- controller.ProposalDone{ID: e.ID, Results: results, Err: err, Unknown: fault.Kind(err) == pb.ErrorKind_ERROR_KIND_UNKNOWN}:
		case <-t.ctx.Done():
		}
	}
	if _, err := t.server.proposer.Enqueue(e.Commands, report); err != nil {
		// Delay the failure, because a controller that retries would otherwise spin.
		time.AfterFunc(rejectedProposalDelay, func() { report(nil, err) })
	}
}

// enqueueEvent queues an event for the controller. It returns false if leadership or ctx ends
// first.
func (t *leaderTerm) enqueueEvent(ctx context.Context, ev controller.Event) bool {
	select {
	case t.events <- ev:
		return true
	case <-t.ctx.Done():
	case <-ctx.Done():
	}
	return false
}

// poolSnapshot returns the scheduler's input. The state is nil if leadership has ended.
func (t *leaderTerm) poolSnapshot() (st *state.State, s scheduler.Snapshot, policy scheduler.Policy) {
	t.queryController(func(c *controller.Controller) { st, s, policy = c.PoolSnapshot() })
	return st, s, policy
}

// queryController runs f on the controller's goroutine and waits for f to return. It returns false
// if leadership ends first.
func (t *leaderTerm) queryController(f func(*controller.Controller)) bool {
	done := make(chan struct{})
	select {
	case t.queries <- func(c *controller.Controller) { f(c); close(done) }:
		<-done
		return true
	case <-t.ctx.Done():
		return false
	}
}
