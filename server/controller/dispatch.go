package controller

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/server/liveness"
	"llmos/server/replication"
	"llmos/server/schedulerinput"
)

// session is the controller's state for one connected agent. A session opens in phases. First, the
// node registration and the task reports in the hello message are committed. Once the state
// includes that commit, tasks missing from the hello are reported as lost. The session then becomes
// live: the agent receives its full desired state, followed by incremental updates.
type session struct {
	node          string
	id            uint64
	hello         *pb.Hello
	sourceHost    string   // see SessionOpened.SourceHost
	inventory     *pb.Node // the agent's latest description of its node
	diskFreeBytes int64    // from the latest sample; 0 if unknown
	agentProtocol uint32   // protocol version of the agent
	phase         sessionPhase
	minStateIndex uint64 // log index that the state must reach before the session proceeds
	ackedSeq      uint64 // highest report sequence number acknowledged
	queuedSeq     uint64 // highest report sequence number queued for commit
	dirty         bool   // the node's assignments may have changed
	tasks         map[string]*agentTask

	holdings       *replication.Holdings // holdings last sent to the agent
	resendHoldings bool                  // send holdings even if unchanged; see replicationLoop
	unknownContent []*pb.Checkpoint      // content to name in the next acknowledgment; see replication.FindUnknownContent

	departure   *pb.DepartureProgress // progress last sent to the agent
	logHandover *pb.LogHandover       // instruction last sent to the agent

	volumeOrders *pb.VolumeOrders // orders last sent to the agent
	fileRules    nodeFileRules    // rules last sent to the agent

	mayRunStaleTasks bool        // the agent may run tasks without allocations; see hasStaleTasks
	orphans          []string    // IDs of orphan tasks that the agent was instructed to keep running
	unlistedOrphans  []*pb.Stray // orphans that the controller added to the latest registration
}

type sessionPhase int

const (
	phaseRegistering      sessionPhase = iota // the node registration is queued or in flight
	phaseAdopting                             // registered; waiting for the state before checking for missing tasks
	phaseReportingMissing                     // missing tasks are being reported as lost
	phaseStarting                             // ready to send the full desired state
	phaseLive
)

// agentTask tracks what a session has sent and received about one task.
type agentTask struct {
	sentDesired  pb.TaskDesired // last desired state sent; UNSPECIFIED if no assignment was sent
	logReplicas  []string       // log replica node IDs last sent
	running      bool           // the hello message reported the task as running
	ended        bool           // the agent's terminal report is committed
	listedOrphan bool           // an inventory that lists the task as an orphan is committed
	ready        bool           // the task is ready to start or has started; see start_barrier.go
	gangReady    bool           // all tasks of the gang are ready
	held         bool           // the last assignment held the task at the start barrier

	image         *pb.FoundImage // image that the agent resolved; nil if none was reported
	hasOtherImage bool           // the agent must get the pinned image, which differs from image

	sentServices  *pb.ServiceAccess // nil unless the job owns services
	sentWarningMS int64             // value of Assignment.warning_at_ms last sent
	sentWeights   weightSerials     // zero unless the task has weights

	sentMerge mergePhase // phase of Assignment.output_merge last sent

	sentPeerHosts  []string // value of Assignment.peer_hosts last sent
	needsPeerCheck bool     // sentPeerHosts may be out of date

	needs      []stored.Ref          // the content in the last assignment
	gangNeeds  map[string]stored.Ref // the content in that assignment's gang list, by digest
	nextListAt time.Duration         // earliest time at which the agent gets the gang list again
}

func (c *Controller) openSession(ev SessionOpened) {
	if old := c.sessions[ev.NodeID]; old != nil {
		c.dropSession(old)
	}
	s := &session{node: ev.NodeID, id: ev.Session, hello: ev.Hello, inventory: ev.Hello.GetNode(), agentProtocol: ev.Hello.GetProtocol(), tasks: map[string]*agentTask{}}
	s.sourceHost = ev.SourceHost
	c.sessions[ev.NodeID] = s
	c.openingSessions = append(c.openingSessions, ev.NodeID)
	c.liveness.SetConnected(ev.NodeID, true, c.now)
	c.recordHeartbeat(ev.NodeID, 0)
	var reports []*pb.TaskReport
	for _, r := range ev.Hello.GetTasks() {
		s.tasks[r.TaskId] = &agentTask{running: r.State == pb.TaskState_TASK_STATE_RUNNING}
		if r.State == pb.TaskState_TASK_STATE_RUNNING || state.IsTaskTerminal(r.State) {
			reports = append(reports, r)
		}
		c.recordTaskReady(s, r)
	}
	welcome := &pb.Welcome{ClusterId: c.st.Cluster().GetClusterId(), LeaderId: c.cfg.LeaderID,
		HeartbeatMs: c.cfg.HeartbeatInterval.Milliseconds(), Protocol: compat.ProtocolVersion,
		Generation: c.st.Cluster().GetGeneration(), GenerationTag: c.st.Cluster().GetGenerationTag()}
	if c.cfg.ServerAddrs != nil {
		welcome.ServerAddrs = c.cfg.ServerAddrs()
	}
	c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: welcome}})
	c.queueRegistration(s, reportHello, reports)
}

func (c *Controller) dropSession(s *session) {
	delete(c.sessions, s.node)
	c.liveness.SetConnected(s.node, false, c.now)
	c.liveness.disconnectCheckAt = c.now
	c.planner.SetConnected(s.node, false, c.now)
	c.dropNodeTransfers(s.node)
	c.networks.Remove(s.node)
	c.view.setNodeConnected(s.node, false)
	delete(c.view.outdatedAgents, s.node)
	c.openingSessions = slices.DeleteFunc(c.openingSessions, func(id string) bool { return id == s.node })
}

// closeRemovedSession ends the session of a node that its pool has removed while it was connected.
func (c *Controller) closeRemovedSession(node string) {
	if s, e := c.sessions[node], c.st.Enrollment(node); s != nil && e.GetExpired() {
		c.effects = append(c.effects, CloseSession{NodeID: node, Session: s.id, Fault: access.CheckEnrollment(e, nil)})
		c.dropSession(s)
	}
}

// currentSession returns the node's session if its ID is id, or nil if that session was closed or
// replaced.
func (c *Controller) currentSession(node string, id uint64) *session {
	if s := c.sessions[node]; s != nil && s.id == id {
		return s
	}
	return nil
}

// advanceSessions moves each opening session through as many phases as the current state allows.
func (c *Controller) advanceSessions() {
	c.openingSessions = slices.DeleteFunc(c.openingSessions, func(id string) bool {
		s := c.sessions[id]
		if c.st.Index() < s.minStateIndex {
			return false
		}
		if s.phase == phaseAdopting {
			s.phase = phaseStarting
			if missing := c.missingTaskReports(s); len(missing) > 0 {
				s.phase = phaseReportingMissing
				c.reports.add(&queuedReport{node: s.node, session: s.id, kind: reportMissing, reports: missing})
			}
		}
		if s.phase != phaseStarting {
			return false
		}
		s.phase, s.dirty = phaseLive, false
		// The old timestamp only triggers a scan, which can mark the node ready.
		c.recordHeartbeat(id, c.now)
		c.sendFullDesiredState(s)
		s.resendHoldings = false // the state includes all acknowledged reports
		c.planner.SetConnected(id, true, c.now)
		s.mayRunStaleTasks = true
		c.enableSchedulingIfClean(s)
		return true
	})
}

// enableSchedulingIfClean makes a node available to the scheduler once the node runs no stale
// tasks.
func (c *Controller) enableSchedulingIfClean(s *session) {
	if s.mayRunStaleTasks && !c.hasStaleTasks(s) {
		s.mayRunStaleTasks = false
		c.view.setNodeConnected(s.node, true)
		c.planning.passNeeded = true
	}
}

// hasStaleTasks reports whether the agent still runs a task that has no allocation in the ledger,
// for example because the node was removed and rejoined. Such a task is being stopped, and its
// resources must not be reassigned until the task has ended. An orphan is stale until its agent has
// reported which resources the orphan uses.
func (c *Controller) hasStaleTasks(s *session) bool {
	for id, k := range s.tasks { // unordered: any match gives the same result
		if k.running && !k.ended && c.st.Allocation(id) == nil && !k.listedOrphan {
			return true
		}
	}
	return false
}

// missingTaskReports returns a LOST report for each running or lost task on the node that the
// agent's hello did not list. An unlisted task in state ASSIGNED was simply not delivered yet. That
// conclusion is safe because the state includes the registration, which was committed after all
// reports from earlier sessions.
func (c *Controller) missingTaskReports(s *session) []*pb.TaskReport {
	var missing []*pb.TaskReport
	for t := range c.st.NodeTasks(s.node) {
		if s.tasks[t.Id] == nil && (t.State == pb.TaskState_TASK_STATE_RUNNING || t.State == pb.TaskState_TASK_STATE_LOST) {
			missing = append(missing, &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_LOST,
				Reason: "the agent has no record of the task"})
		}
	}
	return missing
}

func (c *Controller) sendFullDesiredState(s *session) {
	d := &pb.Desired{Index: c.st.Index(), Full: true}
	for t := range c.st.NodeTasks(s.node) {
		d.Assignments = append(d.Assignments, c.buildAssignment(s, t))
	}
	d.Forget = c.forgetFinishedTasks(s)
	s.holdings = c.planner.Holdings(s.node)
	d.Holdings = c.planner.EncodeHoldings(s.holdings, c.prover)
	d.LogRules = c.takeLogRules(s, slices.Collect(c.st.DeletedJobs()))
	s.orphans = orphansToKeep(c.st, s.hello.GetTasks())
	if d.Strays = s.orphans; len(s.orphans) > 0 {
		c.nodesWithOrphans[s.node] = true
	}
	c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: d}})
	c.sendVolumeOrders(s)
}

// releaseOrphans resends the desired state to agents whose set of orphan tasks has changed, so that
// tasks that are no longer protected are stopped.
func (c *Controller) releaseOrphans() {
	for _, node := range slices.Sorted(maps.Keys(c.nodesWithOrphans)) {
		s := c.sessions[node]
		if s == nil || s.phase != phaseLive || len(s.orphans) == 0 {
			delete(c.nodesWithOrphans, node)
		} else if !slices.Equal(s.orphans, orphansToKeep(c.st, s.hello.GetTasks())) {
			c.sendFullDesiredState(s)
		}
	}
}

// markSessionDirty records that a session's assignments may need to be updated.
func (c *Controller) markSessionDirty(s *session) {
	if !s.dirty {
		s.dirty = true
		c.dirtySessions = append(c.dirtySessions, s.node)
	}
}

// dispatchLoop brings the agents' sessions up to date with the state.
type dispatchLoop struct{}

func (dispatchLoop) run(c *Controller) {
	c.broadcastLogRules()
	c.sendChangedFileRules()
	c.advanceSessions()
	c.releaseReadyGangs()
	c.syncDirtySessions()
}

func (dispatchLoop) nextWakeup(c *Controller) time.Duration {
	if c.hasDispatchBacklog {
		return c.now + backlogDelay
	}
	return earliestAfter(c.now, c.draining.nextPollTime())
}

// maxAssignmentsPerStep limits how long the start of a large gang delays other events.
const maxAssignmentsPerStep = 256

// syncDirtySessions sends changed assignments to every dirty session, once the state includes that
// session's committed reports.
func (c *Controller) syncDirtySessions() {
	for _, id := range c.draining.nodesToPoll(c.st, c.now) {
		if s := c.sessions[id]; s != nil {
			c.markSessionDirty(s)
		}
	}
	if !c.hasDispatchBacklog { // a backlog keeps its order, so that every session gets its turn
		slices.Sort(c.dirtySessions)
	}
	sent := 0
	c.hasDispatchBacklog = false
	c.dirtySessions = slices.DeleteFunc(c.dirtySessions, func(id string) bool {
		s := c.sessions[id]
		if s == nil || !s.dirty {
			return true
		}
		if s.phase != phaseLive {
			s.dirty = false
			return true // the full desired state will include the change
		}
		if c.st.Index() < s.minStateIndex {
			return false
		}
		if sent >= maxAssignmentsPerStep {
			c.hasDispatchBacklog = true
			return false
		}
		s.dirty = false
		c.enableSchedulingIfClean(s)
		sent += c.sendChangedAssignments(s)
		c.sendVolumeOrders(s)
		return true
	})
}

// sendChangedAssignments returns the number of assignments that it has sent.
func (c *Controller) sendChangedAssignments(s *session) int {
	d := &pb.Desired{Index: c.st.Index()}
	for t := range c.st.NodeTasks(s.node) {
		if k := s.tasks[t.Id]; k == nil || k.sentDesired != c.desiredTaskState(t) || k.held && k.gangReady ||
			k.hasOtherImage || !slices.Equal(k.logReplicas, t.LogKeepers) ||
			k.sentServices != nil && !proto.Equal(k.sentServices, c.serviceAccess(t, c.st.Job(t.JobId))) ||
			k.sentWeights != (weightSerials{}) && k.sentWeights != c.taskWeightSerials(t) || k.sentWarningMS != c.dueWarningMS(t) ||
			c.hasNewMergePhase(k, t) || c.checkPeerHosts(k, t) {
			d.Assignments = append(d.Assignments, c.buildAssignment(s, t))
		}
	}
	d.Forget = c.forgetFinishedTasks(s)
	if len(d.Assignments) > 0 || len(d.Forget) > 0 {
		c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: d}})
	}
	return len(d.Assignments)
}

// desiredTaskState returns the desired state to send to the agent. A lost task must stop, because
// its replacement may already be running. A replica task keeps running while its requests drain.
func (c *Controller) desiredTaskState(t *pb.Task) pb.TaskDesired {
	if t.State == pb.TaskState_TASK_STATE_LOST {
		return pb.TaskDesired_TASK_DESIRED_STOP
	}
	if s := c.sessions[t.NodeId]; t.State == pb.TaskState_TASK_STATE_ASSIGNED && s != nil && !compat.IsSupported(s.agentProtocol) {
		return pb.TaskDesired_TASK_DESIRED_STOP // the task was placed before an upgrade, and its agent could misread the assignment
	}
	if c.draining.shouldDelayStop(c.st, c.services.traffic, t, c.now) {
		return pb.TaskDesired_TASK_DESIRED_RUN
	}
	return t.Desired
}

// buildAssignment returns the assignment message for one task, and records the assignment as sent.
func (c *Controller) buildAssignment(s *session, t *pb.Task) *pb.Assignment {
	k := s.tasks[t.Id]
	if k == nil {
		k = &agentTask{}
		s.tasks[t.Id] = k
	}
	k.sentDesired, k.logReplicas = c.desiredTaskState(t), t.LogKeepers
	if k.sentDesired != t.Desired {
		t = proto.CloneOf(t)
		t.Desired = k.sentDesired
	}
	a := &pb.Assignment{Task: t, Allocation: c.st.Allocation(t.Id), Attempt: c.st.Attempt(t.JobId, t.Epoch)}
	k.held = c.waitsForGang(k, t, a.Attempt)
	k.hasOtherImage = false
	a.Hold = k.held
	if j := c.st.Job(t.JobId); j != nil {
		a.JobName = state.JobName(j.GetSpec())
		a.Queue, a.Service = j.GetSpec().GetQueue(), j.GetSpec().GetService()
		if parent := c.st.Job(j.Parent); parent.GetSpec().GetArray() != nil {
			allIndices := indices.Whole(parent.Spec.Array)
			a.ArrayIndex, a.ArrayCount, a.ArrayMin, a.ArrayMax = j.ArrayIndex, int32(allIndices.Count()), allIndices.Min(), allIndices.Max()
		}
		a.Role = taskRole(j, t)
		assignParameters(a, c.st.Job(j.Parent).GetSpec().GetArray())
		a.Framework, a.Group = roleFramework(j.GetSpec(), a.Role), rankGroup(c.st, j.GetSpec(), a)
		a.Slurm = j.GetSpec().GetSlurm() != nil
		a.LostAfterMs = j.GetSpec().GetLostAfterMs()
		if k.sentWarningMS = c.dueWarningMS(t); k.sentWarningMS != 0 {
			a.WarningSignal, a.WarningAtMs = j.Spec.Warning.GetSignal(), k.sentWarningMS
		}
		a.Hooks = c.hookContext(s, t, j)
		a.Owner = access.CacheOwner(j)
		a.User, a.JobNumber = cmp.Or(c.guard.UserName(c.st, j.User), j.User), j.Number
		a.Standing = c.guard.TaskPrivileges(c.st, j, a.Role, c.st.Node(t.NodeId))
		rules := state.RulesForQueue(c.st, state.JobQueue(j.GetSpec()))
		a.Network = rules.Network
		c.assignImage(a, j)
		a.IsolatedQueue = schedulerinput.IsolatedQueue(rules, state.JobQueue(j.GetSpec()), a, c.st.Node(t.NodeId))
		a.PeerHosts = c.peerHosts(j)
		k.sentPeerHosts = a.PeerHosts.GetHosts()
		a.Checkpoint = effectiveCheckpointSpec(j.GetSpec())
		if a.Checkpoint != nil {
			a.CheckpointProof = c.prover.TaskProof(t.JobId, t.Epoch, t.Rank, t.NodeId)
		}
		a.CheckpointRevisions = a.Checkpoint != nil
		a.RestoredSaves = a.Checkpoint != nil
		a.Keep, a.Park = state.ParksProcesses(j), k.sentDesired == pb.TaskDesired_TASK_DESIRED_STOP && state.IsTaskLive(t.State) && state.ShouldParkTask(c.st.Job, t)
		a.Inputs, a.Outputs = c.taskInputs(t, j, a.Attempt), c.taskOutputs(t, j, a.Role)
		a.Guard = c.replicaGuard(t, j, a.Role)
		a.Services = c.serviceAccess(t, j)
		k.sentServices = a.Services
		if j.Replica != nil {
			a.Weights, k.sentWeights = c.assignedWeights(t), c.taskWeightSerials(t)
		}
		if owner := state.JobOwner(j); owner.Relation == state.Spare {
			a.SpareOf = owner.JobID
			a.Outputs = nil // a spare never publishes the gang's outputs
		}
		c.assignOutputMerge(k, a, j)
		a.Volumes = c.assignedVolumes(t, a.Role)
		c.assignWrittenFiles(a, j)
		a.AutoMetrics = autoMetricsMode(j.GetSpec())
		a.NestsJobDir = true
		gang := c.findGang(j, t, a.Network)
		c.assignResume(a, gang)
		k.needs, k.gangNeeds = stored.Needs(a), gang.needs
		c.assignGangList(s, a, gang)
	}
	a.LogKeepers, a.NeighbourDevices = c.logReplicaAddrs(t), siblingDeviceIDs(c.st, a)
	if c.cfg.AttemptKey != nil {
		a.AttemptKey, a.Lease = c.cfg.AttemptKey(t.JobId, t.Epoch), liveness.TaskLeaseMode(c.st, t)
	}
	return a
}

// forgetFinishedTasks removes the tasks that the agent may discard from the session, and returns
// their IDs. A task qualifies if its terminal report is committed, it has no allocation, and its
// processes are not parked for the next attempt. A stale task that is still running is not listed;
// the agent stops that task because the full desired state omits it.
func (c *Controller) forgetFinishedTasks(s *session) []string {
	var ids []string
	for id, k := range s.tasks { // unordered: sorted below
		if t := c.st.Task(id); k.ended && (t == nil || state.IsTaskTerminal(t.State) && c.st.Allocation(id) == nil && !state.ShouldParkTask(c.st.Job, t)) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	for _, id := range ids {
		delete(s.tasks, id)
	}
	return ids
}

// effectiveCheckpointSpec returns the checkpoint settings to send to agents, or nil if the job does
// not use checkpoints.
func effectiveCheckpointSpec(spec *pb.JobSpec) *pb.CheckpointSpec {
	if spec.GetCheckpoint() == nil && spec.GetCheckpointEveryMs() > 0 {
		// No path is set, so only checkpoints that tasks announce are stored.
		return &pb.CheckpointSpec{}
	}
	return spec.GetCheckpoint()
}
