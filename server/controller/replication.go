package controller

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// replicationLoop decides which nodes hold replicas of each checkpoint and artifact. The decision
// depends on the state, the connected nodes, and soft state that a new leader can do without. Each
// agent receives its complete list of holdings, like its list of assignments.
//
// An agent deletes content that it has reported but that is missing from its holdings. Holdings
// must therefore be computed from a state that includes the agent's reports. After checkpoint
// reports are acknowledged, the holdings are sent again even if unchanged.
type replicationLoop struct {
	proposalSlot
	stale           bool          // the plan may be out of date
	notBefore       time.Duration // earliest time of the next recomputation
	replanAt        time.Duration // time at which the plan expires; 0 means never
	computedFrom    *state.State  // state from which the plan was computed
	holdingsByNode  map[string][]*pb.Holding
	retentionByNode map[string][]*pb.TreeRetention
	sendPending     bool // some agents may need updated holdings

	copying   map[string]*pb.ResumePoint // step that is being replicated, by job ID
	stalls    replicaStalls
	artifacts artifactHoldingsCache
	departing map[string]bool // IDs of the nodes with a departure; see departure.go
}

const (
	replicationInterval  = 100 * time.Millisecond
	maxPrunesPerProposal = 64 // jobs pruned per proposal
	maxDeferredPrunes    = 2  // see canPruneNow
)

// nextPlanTime returns the time at which the replication plan must be recomputed, or 0 if no
// recomputation is scheduled.
func (l *replicationLoop) nextPlanTime() time.Duration {
	if l.stale {
		return l.notBefore
	}
	return l.replanAt
}

// supportedCheckpointReports returns the checkpoint and artifact reports that the cluster's state
// version supports.
func (c *Controller) supportedCheckpointReports(reports []*pb.CheckpointReport) []*pb.CheckpointReport {
	reports = slices.Clone(reports)
	for i, r := range reports {
		if r.GetCheckpoint().GetProvenance() != nil && !c.st.Supports(stateversion.DurableContent) {
			reports[i] = proto.CloneOf(r)
			reports[i].Checkpoint.Provenance = nil
		}
		if len(r.GetBuildInputs()) > 0 && !c.st.Supports(stateversion.BuildInputs) {
			reports[i] = proto.CloneOf(reports[i])
			reports[i].BuildInputs = nil
		}
	}
	return slices.DeleteFunc(reports, func(r *pb.CheckpointReport) bool { return r.GetCheckpoint() == nil })
}

func checkpointReportCommand(node string, r *pb.CheckpointReport) *pb.Command {
	if r.Checkpoint.Artifact != "" {
		return artifactReportCommand(node, r)
	}
	if r.Lost {
		return &pb.Command{Op: &pb.Command_LoseCheckpoint{LoseCheckpoint: &pb.LoseCheckpoint{NodeId: node, Checkpoint: r.Checkpoint, Reason: r.Reason}}}
	}
	return &pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: node, Checkpoint: r.Checkpoint, InMemory: r.InMemory}}}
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

// checkpointSources returns the ready nodes that hold a checkpoint, other than the node except.
func (c *Controller) checkpointSources(k *pb.Checkpoint, except string) (out []*pb.CheckpointSource) {
	return c.readySources(k.NodeIds, except)
}

func (c *Controller) readySources(nodes []string, except string) (out []*pb.CheckpointSource) {
	for _, id := range nodes {
		if n := c.st.Node(id); id != except && n.GetState() == pb.NodeState_NODE_STATE_READY {
			out = append(out, &pb.CheckpointSource{NodeId: id, Addr: n.Addr})
		}
	}
	return out
}

// run recomputes the content that each node should hold, sends changed holdings to
// agents, and proposes pruning old checkpoints.
func (l *replicationLoop) run(c *Controller) {
	c.sendDepartureProgress()
	if l.stale && !c.st.HasCheckpoints() && !c.st.HasArtifacts() && len(l.holdingsByNode) == 0 {
		l.stale, l.computedFrom = false, c.st
	}
	if l.computedFrom == nil || !l.computedFrom.SameCheckpoints(c.st) || !l.computedFrom.SameArtifacts(c.st) || l.replanAt > 0 && c.now >= l.replanAt {
		l.stale = true
	}
	if l.stale && c.now >= l.notBefore {
		c.planReplication()
	}
	if !l.sendPending {
		return
	}
	l.sendPending = false
	for _, e := range c.view.sortedNodes {
		if s := c.sessions[e.id]; s != nil && s.phase == phaseLive {
			c.sendHoldings(s)
		}
	}
}

func (l *replicationLoop) nextWakeup(c *Controller) time.Duration {
	return earliestAfter(c.now, l.nextPlanTime())
}

func (l *replicationLoop) proposalDone(*Controller, ProposalDone, bool) {
	l.stale = true
}

// currentHoldings returns the content that the state records for a node, without any new replicas
// to fetch. A new session starts with these holdings until the next replication plan is computed.
func (c *Controller) currentHoldings(node string) *pb.Holdings {
	held := &pb.Holdings{}
	for part := range c.st.NodeCheckpoints(node) {
		held.Holdings = append(held.Holdings, &pb.Holding{Checkpoint: part, Held: true, Sources: c.checkpointSources(part, node), Tier: currentTier(part)})
	}
	for v := range c.st.NodeArtifacts(node) {
		held.Holdings = append(held.Holdings, &pb.Holding{Checkpoint: c.artifactWithProvenance(v), Held: true, Sources: c.readySources(v.NodeIds, node)})
	}
	return held
}

func (c *Controller) sendHoldings(s *session) {
	k := &c.replication
	if s.resendHoldings && k.computedFrom.Index() < s.minStateIndex {
		// Replan: the state with the agent's reports may differ only in its index.
		k.stale, k.sendPending = true, true
		return
	}
	own := &pb.Holdings{Holdings: k.holdingsByNode[s.node], TreeRetention: k.retentionByNode[s.node]}
	if proto.Equal(s.holdings, own) && !s.resendHoldings {
		return
	}
	s.holdings, s.resendHoldings = own, false
	c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: &pb.Desired{Index: c.st.Index(), Holdings: c.prover.withProofs(own)}}})
}

func (c *Controller) planReplication() {
	k := &c.replication
	k.stale, k.sendPending, k.computedFrom, k.notBefore = false, true, c.st, c.now+replicationInterval
	k.holdingsByNode, k.replanAt = map[string][]*pb.Holding{}, 0
	k.retentionByNode = nil
	for _, series := range k.stalls.detectStalls(c.now) {
		delete(k.copying, series.jobID) // the next peer starts with the newest step
		if series.artifact != "" {
			k.artifacts = artifactHoldingsCache{}
		}
	}
	wasCopying := k.copying
	k.copying = map[string]*pb.ResumePoint{}
	eligible := c.listReplicationNodes()
	forTrees := c.treeReplicationNodes(eligible)
	// unordered: each node has a separate list.
	for id, held := range c.planArtifactHoldings(c.artifactReplicationNodes(eligible)) {
		k.holdingsByNode[id] = slices.Clip(held)
	}
	var prunes []*pb.Command
	last := ""
	for one := range c.st.Checkpoints() {
		if one.JobId == last {
			continue
		}
		last = one.JobId
		j := c.st.Job(last)
		steps := c.st.SavedSteps(last)
		active := c.activeNodeIDs(j)
		eligible := eligible
		if slices.ContainsFunc(steps, func(s state.SavedStep) bool { return s.Ranks[0].Tree != nil }) {
			eligible = forTrees
			c.addTreeRetention(j, steps, active)
		}
		eligible = eligible.forQueue(state.JobQueue(j.GetSpec()))
		input := tierPlanInput{Job: j, Attempt: c.st.Attempt(last, j.Epoch), Steps: steps, NowMS: c.wallClockMS(),
			ReplicaCount: state.CheckpointReplicaCount(j), GangNodes: c.attemptNodeIDs(j), ActiveNodes: active, SpareNodes: c.spareNodeIDs(j),
			Sources: eligible.sources, Targets: eligible.targets, Departing: eligible.departing, Node: eligible.node,
			Needs: state.ReadRetentionNeeds(c.st, j, steps), Copying: wasCopying[last], Stalls: &k.stalls}
		surplus := c.applyTierPlan(input)
		if len(prunes) < maxPrunesPerProposal && c.canPruneNow(&input, surplus) {
			prunes = append(prunes, &pb.Command{Op: &pb.Command_PruneCheckpoints{PruneCheckpoints: &pb.PruneCheckpoints{JobId: last, Steps: surplus}}})
		}
	}
	k.replanAt = earliestAfter(c.now, k.replanAt, k.stalls.trackAssignments(k.holdingsByNode, c.now))
	if len(prunes) > 0 && k.canPropose(c, true) {
		c.propose(k, prunes)
	}
}

// distinctParts returns each checkpoint of the steps once. Recovery points can share a part.
func distinctParts(steps []state.SavedStep) (parts []*pb.Checkpoint) {
	listed := map[*pb.Checkpoint]bool{}
	for i := range steps {
		for _, part := range steps[i].Ranks {
			if !listed[part] {
				listed[part] = true
				parts = append(parts, part)
			}
		}
	}
	return parts
}

// treeReplicationNodes removes the targets whose agents are too old for trees. Such an agent would
// neither record a tree's description nor encode its differences as its peers do.
func (c *Controller) treeReplicationNodes(eligible replicationNodes) replicationNodes {
	isOld := func(id string) bool { return !c.st.Node(id).GetCheckpointTrees() }
	if slices.ContainsFunc(eligible.targets, isOld) {
		eligible.targets = slices.DeleteFunc(slices.Clone(eligible.targets), isOld)
	}
	return eligible
}

// addTreeRetention tells the nodes of a gang which saves its leading rank keeps.
func (c *Controller) addTreeRetention(j *pb.Job, steps []state.SavedStep, gang []string) {
	k, retention := &c.replication, state.TreeRetention(j, steps)
	if retention == nil || len(gang) < 2 {
		return
	}
	if k.retentionByNode == nil {
		k.retentionByNode = map[string][]*pb.TreeRetention{}
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(gang))) {
		k.retentionByNode[id] = append(k.retentionByNode[id], retention)
	}
}

// isAwaitingAdoption reports whether a restored cluster must keep all steps of a job. The nodes report
// their copies one after another, so an older step may be replicated although the state does not
// show that yet. For the same reason, a step may be complete although the state lacks some ranks.
func (c *Controller) isAwaitingAdoption(steps []state.SavedStep, wanted int) bool {
	if !c.st.Cluster().GetPaused() {
		return false
	}
	newest := state.NewestUsableStep(steps)
	if newest == nil || newest.PeakReplicas(wanted) < wanted {
		return true
	}
	incomplete := slices.IndexFunc(steps, func(s state.SavedStep) bool { return s.Usable })
	return incomplete > state.RetainedPartialSteps
}

// replicationNodes lists the nodes that can currently take part in replication, sorted by ID.
type replicationNodes struct {
	sources   []string                 // ready nodes with a live session
	targets   []string                 // subset of sources that is not drained; only replicas on these nodes count
	departing []string                 // subset of sources whose hosts are about to shut down
	limited   map[string]*pb.Node      // the sources that are limited to queues, by ID
	node      func(id string) *pb.Node // faster than State.Node
}

// forQueue removes the targets that must not store the data of a queue.
func (n replicationNodes) forQueue(queue string) replicationNodes {
	if len(n.limited) > 0 {
		n.targets = slices.DeleteFunc(slices.Clone(n.targets), func(id string) bool { return !state.NodeAllowsQueue(n.limited[id], queue) })
	}
	return n
}

// forArtifactsOf is like forQueue. If that leaves no target, the nodes whose queues can read the
// artifacts become the targets.
func (n replicationNodes) forArtifactsOf(queue string) replicationNodes {
	if allowed := n.forQueue(queue); len(allowed.targets) > 0 {
		return allowed
	}
	n.targets = slices.DeleteFunc(slices.Clone(n.targets), func(id string) bool { return !state.NodeCanReadArtifactsOf(n.limited[id], queue) })
	return n
}

func (c *Controller) listReplicationNodes() (eligible replicationNodes) {
	eligible.limited = map[string]*pb.Node{}
	byID := map[string]*pb.Node{}
	eligible.node = func(id string) *pb.Node { return byID[id] }
	for n := range c.st.Nodes() {
		byID[n.Id] = n
		if s := c.sessions[n.Id]; n.State == pb.NodeState_NODE_STATE_READY && s != nil && s.phase == phaseLive {
			eligible.sources = append(eligible.sources, n.Id)
			if len(n.Queues) > 0 {
				eligible.limited[n.Id] = n
			}
			if n.Drain == nil {
				eligible.targets = append(eligible.targets, n.Id)
			} else if n.Departure != nil {
				eligible.departing = append(eligible.departing, n.Id)
			}
		}
	}
	return eligible
}

// attemptNodeIDs returns the node ID of each task in a job's newest attempt.
func (c *Controller) attemptNodeIDs(j *pb.Job) (ids []string) {
	for t := range c.st.JobTasks(j.GetId(), j.GetEpoch()) {
		ids = append(ids, t.NodeId)
	}
	return ids
}

// activeNodeIDs returns the node ID of each live task in a job's newest attempt.
func (c *Controller) activeNodeIDs(j *pb.Job) (ids []string) {
	for t := range c.st.JobTasks(j.GetId(), j.GetEpoch()) {
		if !state.IsTaskTerminal(t.State) {
			ids = append(ids, t.NodeId)
		}
	}
	return ids
}

// spareNodeIDs returns the IDs of the nodes that run a gang's warm spares.
func (c *Controller) spareNodeIDs(gang *pb.Job) (ids []string) {
	for _, id := range gang.GetStandby().GetSpares() {
		ids = append(ids, c.activeNodeIDs(c.st.Job(id))...)
	}
	return ids
}

// applyTierPlan adds the holdings for a job's checkpoints to the replication plan, and
// returns the steps to prune.
func (c *Controller) applyTierPlan(input tierPlanInput) []*pb.ResumePoint {
	plan, k := planCheckpointTiers(input), &c.replication
	for _, o := range plan.Assignments {
		c.addCheckpointHoldings(o.Part, o.Tier, o.NewHolders...)
	}
	if plan.Copying != nil {
		k.copying[input.Job.Id] = plan.Copying
	}
	if at := c.now + plan.ReplanAfter; plan.ReplanAfter > 0 && (k.replanAt == 0 || at < k.replanAt) {
		k.replanAt = at
	}
	return plan.Prune
}

// addCheckpointHoldings adds a checkpoint to the holdings of its current holders and of targets,
// the nodes that should fetch a new replica.
func (c *Controller) addCheckpointHoldings(part *pb.Checkpoint, tier pb.Tier, targets ...string) {
	k := &c.replication
	for _, target := range targets {
		k.holdingsByNode[target] = append(k.holdingsByNode[target], &pb.Holding{Checkpoint: part, Sources: c.checkpointSources(part, target), Tier: tier})
	}
	for _, id := range part.NodeIds {
		k.holdingsByNode[id] = append(k.holdingsByNode[id], &pb.Holding{Checkpoint: part, Held: true, Sources: c.checkpointSources(part, id), Tier: tier})
	}
}

// canPruneNow reports whether a job has surplus steps that should be deleted now.
func (c *Controller) canPruneNow(input *tierPlanInput, surplus []*pb.ResumePoint) bool {
	if len(surplus) == 0 || c.isAwaitingAdoption(input.Steps, input.ReplicaCount) {
		return false
	}
	if input.savesInMemory() || c.st.Supports(stateversion.NamedPrunes) {
		return true
	}
	// The state machine would delete all prunable steps, including those that the plan retains.
	prunable := state.PrunableSteps(input.Job, input.Needs, input.Steps)
	return len(surplus) == len(prunable) || len(prunable) > maxDeferredPrunes
}
