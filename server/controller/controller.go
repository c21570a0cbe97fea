// Package controller is the leader's control loop, written as a state machine. Step and Tick
// feed in events and time. Ready returns the effects to carry out: Raft proposals and messages to
// agents.
//
// The controller converts the replicated state into scheduler snapshots, proposes the resulting
// plans, sends assignments to agents and commits their reports. It also detects unreachable nodes,
// replicates checkpoints, artifacts and logs, routes content transfers, fires timers, reconciles
// services and collects old records.
//
// The package does no I/O, starts no goroutines, reads no clock and does not log. Every now
// argument is the leader's monotonic time from an arbitrary origin. A Controller is not safe for
// concurrent use and lives for one leader term. Everything durable is in the replicated state; the
// next leader rebuilds the rest.
//
// The work is divided into loops (see loop.go). Each loop has at most one proposal in flight.
// A failed proposal is rebuilt from the current state after a delay, so it does not matter whether
// it was applied.
package controller

import (
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/netgroup"
	"llmos/server/replication"
	"llmos/server/scheduler"
	"llmos/server/scheduler/predict"
	"llmos/server/schedulerinput"
)

// Config configures the control loop. A zero field selects its default.
type Config struct {
	LeaderID string // ID of this server
	// Returns the server addresses that agents can fail over to; may be nil.
	ServerAddrs       func() []string
	HeartbeatInterval time.Duration // interval between agent heartbeats; default 1 s
	// Time without a message until a node gets no new tasks; default 5 s.
	UnreachableAfter time.Duration
	DefaultLostAfter time.Duration // lost_after for jobs that do not set it; default 60 s
	JobRetention     time.Duration // how long finished jobs are kept; default 7 days
	MaxRetainedJobs  int           // maximum number of finished jobs kept; default 10,000
	RequestRetention time.Duration // how long idempotency keys are kept; default 24 h
	CollectInterval  time.Duration // interval between garbage collection scans; default 10 s
	// Interval between state hash checks on an active log; default 60 s.
	VerifyInterval time.Duration
	PlanInterval   time.Duration // interval between passes while jobs stay pending; default 5 s
	VerifyEntries  uint64        // log entries that force a state hash check; default 1,000
	// Interval between charges of a running task's measured GPU time; default 5 min.
	GPUChargeInterval time.Duration
	// Largest gang whose assignments contain the gang's lists; default 16. See gang_list.go.
	MaxInlineGang int32

	// ClockJumpSince returns how many milliseconds of the cluster time since sinceMS resulted from
	// clock adjustments and did not really elapse. If ClockJumpSince is nil, no adjustments are
	// assumed.
	ClockJumpSince func(sinceMS int64) int64

	// GatewayCA returns the PEM certificates with which tasks verify the gateways; may be nil.
	GatewayCA func() string

	// LoadLocation returns the time zone with the given IANA name. If LoadLocation is nil, cron
	// schedules use UTC.
	LoadLocation func(name string) (*time.Location, error)

	// AttemptKey derives the 32-byte key that the ranks of one attempt share. It must be a pure
	// function of its arguments and the cluster secret. If AttemptKey is nil, tasks get no key.
	AttemptKey func(jobID string, epoch uint64) []byte
	// ProofKey authenticates the proofs that nodes store with content. It must survive a restore.
	ProofKey []byte

	// AwaitsPoolHosts reports whether a pending job will start on the hosts that the pools add. If
	// AwaitsPoolHosts is nil, no job does.
	AwaitsPoolHosts func(jobID string) bool

	// ContentFormat returns the format of content that holders store. It must not block, and a FormatLookupDone
	// event must follow FormatPending. If ContentFormat is nil, all content has FormatEarlier.
	ContentFormat func(digest []byte, holders []*pb.Node) ContentFormat
}

func (c Config) withDefaults() Config {
	for _, d := range []struct {
		field *time.Duration
		value time.Duration
	}{
		{&c.HeartbeatInterval, time.Second}, {&c.UnreachableAfter, 5 * time.Second}, {&c.DefaultLostAfter, time.Minute},
		{&c.JobRetention, 7 * 24 * time.Hour}, {&c.RequestRetention, 24 * time.Hour},
		{&c.CollectInterval, 10 * time.Second}, {&c.VerifyInterval, time.Minute}, {&c.PlanInterval, 5 * time.Second},
		{&c.GPUChargeInterval, 5 * time.Minute},
	} {
		if *d.field <= 0 {
			*d.field = d.value
		}
	}
	if c.ClockJumpSince == nil {
		c.ClockJumpSince = func(int64) int64 { return 0 }
	}
	if c.AwaitsPoolHosts == nil {
		c.AwaitsPoolHosts = func(string) bool { return false }
	}
	if c.MaxRetainedJobs <= 0 {
		c.MaxRetainedJobs = 10_000
	}
	if c.MaxInlineGang <= 0 {
		c.MaxInlineGang = 16
	}
	if c.VerifyEntries == 0 {
		c.VerifyEntries = 1000
	}
	return c
}

// Controller is the leader's control loop for one Raft term. Use New to create a Controller.
type Controller struct {
	cfg             Config
	st              *state.State
	stateReceivedAt time.Duration // monotonic time at which st was received
	now             time.Duration
	needsSync       bool // view has not been updated to st yet
	effects         []Effect
	lastProposalID  uint64
	prover          *replication.Prover
	planner         *replication.Planner // at the same state as view

	view               *schedulerView
	sessions           map[string]*session // by node ID
	nodesWithOrphans   map[string]bool     // IDs of nodes running tasks that are missing from the state
	openingSessions    []string            // node IDs of sessions that are not live yet, in arrival order
	dirtySessions      []string            // node IDs of sessions whose assignments may have changed
	hasDispatchBacklog bool                // the last step left dirty sessions that it could have updated
	stoppedMergers     []string            // IDs of stopped tasks that wait for the parts of their outputs
	gangsToCheck       map[string]bool     // IDs of jobs with newly ready tasks

	loops []loop
	// A loop has a field here only if events or other loops change its state.
	planning     schedulingLoop
	reports      reportQueue
	liveness     livenessLoop
	timers       timerLoop
	replication  replicationLoop
	logs         logReplicationLoop
	logHandover  logHandoverLoop
	adapterNames adapterNameLoop
	services     serviceLoop
	gpuMeters    gpuMeterLoop
	idleGPUs     idleGPULoop
	images       imageImportLoop

	draining          drainTracker // replica tasks finishing their requests before a stop
	transfers         transferState
	networks          *netgroup.Tracker
	hookExclusions    hookExclusions
	oldAgents         oldAgents
	nodeLists         nodeListCache
	gangs             gangCache
	arrayInputs       map[string]arrayInputs // by the names of the inputs
	peerLists         peerHostsCache
	pastUsageCache    decayedUsageCache
	sizing            elasticSizingState
	history           *predict.RuntimeHistory // run times of finished jobs
	ownRuns           ownRunHistory
	newJobPredictions predictionCache               // run-time predictions for jobs that have not started
	ranker            predict.GittinsRanker         // computes priority indexes from past run times
	learner           scheduler.PriceLearner        // learns bin-packing prices from the workload mix
	guard             schedulerinput.PolicyEnforcer // enforces the user and network policies for tasks
}

// New returns a controller that starts from st, a state from this server's current term. Every node
// is treated as last seen at now, so agents have UnreachableAfter to find the new leader.
func New(cfg Config, st *state.State, now time.Duration) *Controller {
	c := &Controller{cfg: cfg.withDefaults(), st: st, stateReceivedAt: now, now: now, needsSync: true,
		view: newSchedulerView(), sessions: map[string]*session{}, nodesWithOrphans: map[string]bool{}, gangsToCheck: map[string]bool{}, history: &predict.RuntimeHistory{}}
	c.prover = replication.NewProver(cfg.ProofKey)
	c.planner = replication.NewPlanner(st, now)
	c.networks = netgroup.NewTracker(c.newNetworkGroupID)
	c.loadRuntimeHistory(st)
	c.initLoops()
	return c
}

// Step records one event. Decisions are deferred until Ready is called.
func (c *Controller) Step(ev Event, now time.Duration) {
	c.Tick(now)
	switch ev := ev.(type) {
	case StateChanged:
		if ev.State.Index() >= c.st.Index() && ev.State != c.st {
			upgraded := ev.State.Cluster().GetStateVersion() > c.st.Cluster().GetStateVersion()
			c.st = ev.State
			c.stateReceivedAt = now
			c.needsSync = true
			if upgraded {
				c.reportInventoriesAgain()
			}
		}
	case SessionOpened:
		c.openSession(ev)
	case SessionClosed:
		if s := c.sessions[ev.NodeID]; s != nil && s.id == ev.Session {
			c.dropSession(s)
		}
	case HeartbeatReceived:
		c.recordHeartbeat(ev.NodeID, ev.Ago)
	case InventoryChanged:
		c.recordHeartbeat(ev.NodeID, 0)
		if s := c.sessions[ev.NodeID]; s != nil {
			c.reportInventory(s, ev.Node)
		}
	case ReportsReceived:
		c.recordHeartbeat(ev.NodeID, 0)
		c.handleReports(ev)
	case PassTimed:
		c.recordPassDuration(ev)
	case ProgressReceived:
		c.recordHeartbeat(ev.NodeID, 0)
		c.handleProgress(ev)
	case TransfersReceived:
		c.recordHeartbeat(ev.NodeID, 0)
		c.handleTransfers(ev)
	case GangListRequested:
		c.recordHeartbeat(ev.NodeID, 0)
		c.sendGangList(ev)
	case NetworkProbeDone:
		c.recordHeartbeat(ev.NodeID, 0)
		c.handleNetworkProbeResult(ev)
	case FormatLookupDone:
		c.planning.passNeeded = true
	case ImageImportProgressed:
		c.images.handleProgress(c, ev)
	case ProposalDone:
		c.handleProposalDone(ev)
	}
}

// Tick advances the controller's time, which never decreases. NextTick requests a tick at least
// every UnreachableAfter, so a much longer gap means that this process was paused. Such a gap is
// not counted against the nodes.
func (c *Controller) Tick(now time.Duration) {
	if gap := now - c.now; gap > c.cfg.UnreachableAfter*3/2 {
		c.liveness.DiscountLeaderPause(gap)
	}
	c.now = max(c.now, now)
}

// Ready processes all recorded events and returns the resulting effects, in execution order. The
// caller owns the slice. Records inside the messages belong to the state and must not be modified.
func (c *Controller) Ready() []Effect {
	c.syncView()
	for _, l := range c.loops {
		l.run(c)
	}
	effects := c.effects
	c.effects = nil
	return effects
}

// syncView updates the scheduler view and other derived data to the latest state. Query methods
// call syncView too, because a query can arrive between a state change and Ready.
func (c *Controller) syncView() {
	if c.needsSync {
		c.needsSync = false
		c.planner.SetState(c.st)
		c.releaseOrphans()
		c.applyStateChanges(c.view.syncFromState(c.st))
		c.wakeStoppedMergers()
	}
}

// NextTick returns the time at which the caller must call Tick and Ready if no event arrives
// earlier. ok is false if there is no such time. Call NextTick after Ready. Overdue work is
// ignored, because such work is waiting for an in-flight proposal, whose result arrives as an
// event.
func (c *Controller) NextTick() (at time.Duration, ok bool) {
	for _, l := range c.loops {
		at = earlierNonZero(at, l.nextWakeup(c))
		if p, proposes := l.(proposingLoop); proposes {
			at = earliestAfter(c.now, at, p.slot().retryAt)
		}
	}
	return at, at != 0
}

// applyStateChanges flags the sessions and subsystems that are affected by the changes found in a
// view sync.
func (c *Controller) applyStateChanges(found stateChanges) {
	for _, id := range found.dirtyNodes {
		if s := c.sessions[id]; s != nil {
			c.markSessionDirty(s)
		}
	}
	for _, id := range found.changedNodeRecords {
		if c.st.Node(id) == nil {
			c.closeRemovedSession(id)
			c.liveness.RemoveNode(id)
		}
		c.liveness.scanAt = c.now
		c.logHandover.noteNode(c.st.Node(id))
		c.syncNetworkGroup(id)
	}
	c.logs.changedNodes = append(c.logs.changedNodes, found.changedNodeRecords...)
	for _, a := range found.newJobs {
		if !state.IsParentJob(a.job) { // count child jobs, not their parents
			c.learner.RecordArrival(&a.entry.value)
		}
	}
	for _, id := range found.finishedJobs {
		j := c.st.Job(id)
		c.recordFinishedRuntime(j)
		if !state.IsParentJob(j) { // parent jobs were not counted on arrival
			c.learner.RecordDeparture(totalTaskCount(j.GetSpec()))
		}
	}
	if found.jobsChanged && c.liveness.HasDisconnectedNodes() {
		c.liveness.disconnectCheckAt = c.now
	}
	c.markServicesDirty(found)
	c.markPeerHostsStale(found.movedPeers)
	arrived := slices.ContainsFunc(found.newJobs, c.arrivalNeedsPass)
	c.planning.idlePasses.isUserWaiting = c.planning.idlePasses.isUserWaiting || arrived
	switch {
	case found.needsPass || (found.jobsChanged && len(c.view.pendingWithAffinity) > 0) || arrived:
		c.planning.passNeeded = true
	case found.jobsChanged: // a newly started job may need an earlier timed pass
		c.planning.nextPassAt = earlierNonZero(c.planning.nextPassAt, c.nextTimedPass(len(c.view.pending)+c.view.backlog.size() > 0))
	}
}

func totalTaskCount(spec *pb.JobSpec) int {
	tasks := 0
	for _, r := range spec.GetRoles() {
		tasks += int(r.Count)
	}
	return tasks
}

func (c *Controller) sendToAgent(s *session, m *pb.ServerMessage) {
	c.effects = append(c.effects, SendMessage{NodeID: s.node, Session: s.id, Message: m})
}
