package replication

import (
	"cmp"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file plans the storage of a job's checkpoints. A plan selects the steps to keep in memory, to
// keep on disk and to delete, the one step to replicate, and the nodes that hold each replica.
// Planning is a pure function of tierPlanInput.

const (
	// defaultDiskIntervalMS is the default interval at which an in-memory checkpoint is written to
	// disk.
	defaultDiskIntervalMS = 600_000
	// idleFlushDelayMS is how long a job must be without an attempt before its newest step is
	// written to disk. A restart is faster than this delay and should not compete with the write
	// for CPU.
	idleFlushDelayMS = 10_000
)

// tierPlanInput holds all inputs of planCheckpointTiers.
type tierPlanInput struct {
	Job          *pb.Job
	Attempt      *pb.Attempt       // newest attempt; nil if the job has never been placed
	Steps        []state.SavedStep // newest first
	Needs        state.RetentionNeeds
	NowMS        int64
	ReplicaCount int      // desired number of holders per checkpoint
	GangNodes    []string // IDs of the nodes of the newest attempt, even if the attempt has ended
	ActiveNodes  []string // subset of GangNodes that still runs a task of the attempt
	SpareNodes   []string // IDs of the nodes that run the job's warm spares
	Sources      []string // IDs of the reachable nodes, sorted
	Targets      []string // reachable or awaited nodes that are not drained, sorted; only replicas on these nodes count
	MultiRack    bool     // Targets spans more than one rack
	Departing    []string // subset of Sources whose hosts are about to shut down
	Node         func(id string) *pb.Node
	Copying      *pb.ResumePoint // tierPlan.Copying of the previous plan; may be nil
	Fetches      []fetch         // the fetches of the previous plan
	Stalls       *replicaStalls
	UsedAllNodes *bool // see replicaTargets.usedAll
}

func (in *tierPlanInput) replicaTargets() replicaTargets {
	return replicaTargets{ids: in.Targets, node: in.Node, usedAll: in.UsedAllNodes}
}

// savesInMemory reports whether the job uses the memory tier.
func (in *tierPlanInput) savesInMemory() bool {
	return in.Job.GetSpec().GetCheckpoint().GetMemoryEveryMs() > 0
}

// tierAssignment specifies the storage tier and the new holders for one rank's checkpoint.
type tierAssignment struct {
	Part       *pb.Checkpoint
	Tier       pb.Tier
	NewHolders []string // IDs of the nodes that should fetch an additional replica
}

// tierPlan specifies how to store or delete each saved step of a job.
type tierPlan struct {
	Assignments []tierAssignment  // one per step and rank
	Prune       []*pb.ResumePoint // steps to delete
	Copying     *pb.ResumePoint   // step that the next plan must continue to replicate; may be nil
	ReplanAfter time.Duration     // delay until the plan expires; 0 means never
}

// currentTier returns a tier that makes no node move the checkpoint.
func currentTier(part *pb.Checkpoint) pb.Tier {
	if len(part.MemoryNodeIds) > 0 {
		return pb.Tier_TIER_MEMORY
	}
	return pb.Tier_TIER_UNSPECIFIED
}

// stepRetention specifies where a step is kept, and whether the step is replicated or prefetched.
type stepRetention struct{ memory, disk, replicate, prefetch bool }

// tierPlanner holds the working state for computing one tierPlan.
type tierPlanner struct {
	tierPlanInput
	retention map[*state.SavedStep]stepRetention
	// usable steps whose required checkpoints are all reachable, newest first.
	usable        []*state.SavedStep
	copying       *state.SavedStep // see tierPlan.Copying
	replanAfterMS int64
}

// planCheckpointTiers computes the storage plan for the checkpoints of a job.
func planCheckpointTiers(input tierPlanInput) tierPlan {
	p := &tierPlanner{tierPlanInput: input, retention: map[*state.SavedStep]stepRetention{}}
	for i := range p.Steps {
		if s := &p.Steps[i]; s.Usable && allNeededParts(s, p.isPartReachable) {
			p.usable = append(p.usable, s)
		}
	}
	idle := p.isJobIdle()
	if p.savesInMemory() {
		p.retainNewestSteps(idle)
		p.retainDiskSteps(idle)
	} else {
		p.retainByPolicy()
		p.retainAmendedParts()
	}
	safe := p.retainReplicatedStep()
	p.retainUnconfirmedSteps(idle)
	p.replicateOneStep(safe, idle)
	if !p.savesInMemory() {
		p.retainPartsInTransit()
	}
	p.evacuateRetainedSteps()
	return p.buildPlan()
}

// isJobIdle reports whether the job has finished, has never run, or has had no attempt for
// idleFlushDelayMS.
func (p *tierPlanner) isJobIdle() bool {
	switch {
	case p.Attempt == nil || p.Job.FinishedMs > 0:
		return true
	case p.Attempt.State != pb.AttemptState_ATTEMPT_STATE_ENDED:
		return false
	}
	return p.deadlinePassed(p.Attempt.EndedMs + idleFlushDelayMS)
}

// deadlinePassed reports whether the time ms has been reached. If not, deadlinePassed schedules
// replanning for that time.
func (p *tierPlanner) deadlinePassed(ms int64) bool {
	if left := ms - p.NowMS; left > 0 && (p.replanAfterMS == 0 || left < p.replanAfterMS) {
		p.replanAfterMS = left
	}
	return ms <= p.NowMS
}

// retainStep adds the flags in f to the retention of s. A nil step is ignored. A job without the
// memory tier retains every step on disk.
func (p *tierPlanner) retainStep(s *state.SavedStep, f stepRetention) {
	if s == nil {
		return
	}
	if !p.savesInMemory() {
		f = stepRetention{disk: true, replicate: f.replicate}
	}
	p.retention[s] = p.retention[s].union(f)
}

func (r stepRetention) union(other stepRetention) stepRetention {
	return stepRetention{memory: r.memory || other.memory, disk: r.disk || other.disk, replicate: r.replicate || other.replicate, prefetch: r.prefetch || other.prefetch}
}

// retainByPolicy retains the steps that the retention policy of a job without the memory tier keeps,
// and the step that the next attempt would resume from.
func (p *tierPlanner) retainByPolicy() {
	prunable := state.PrunableSteps(p.Job, p.Needs, p.Steps)
	for i := range p.Steps {
		at := p.Steps[i].ResumePoint()
		if !slices.ContainsFunc(prunable, func(s state.SavedStep) bool { return s.Is(at) }) {
			p.retainStep(&p.Steps[i], stepRetention{disk: true})
		}
	}
	if len(p.usable) > 0 {
		p.retainStep(p.usable[0], stepRetention{disk: true})
	}
}

// retainAmendedParts retains a rank's newest replicated part after the rank has replaced that part,
// until a successor is replicated. The peer would otherwise delete the files and fetch them again.
func (p *tierPlanner) retainAmendedParts() {
	for i := range p.Steps {
		if s := &p.Steps[i]; s.Superseded && slices.ContainsFunc(s.Ranks, p.isBaseOfPendingReplica) {
			p.retainStep(s, stepRetention{disk: true})
		}
	}
}

// retainPartsInTransit retains the replaced parts of the step that is being copied. A peer may be fetching
// such a part. If the part were pruned, the peer would fetch the same files again for the successor.
func (p *tierPlanner) retainPartsInTransit() {
	if p.copying == nil {
		return
	}
	for i := range p.Steps {
		if s := &p.Steps[i]; s.Superseded && s.Epoch == p.copying.Epoch && s.Step == p.copying.Step {
			p.retainStep(s, stepRetention{disk: true})
		}
	}
}

// isBaseOfPendingReplica reports whether a part is replicated, and its rank has later parts of which
// none is replicated.
func (p *tierPlanner) isBaseOfPendingReplica(base *pb.Checkpoint) bool {
	hasSuccessor := false
	for _, s := range p.usable {
		part := s.PartOfRank(base.Rank)
		if part == nil || part.Epoch != base.Epoch || part.Revision <= base.Revision {
			continue
		}
		if p.hasEnoughReplicas(part) {
			return false
		}
		hasSuccessor = true
	}
	return hasSuccessor && p.hasEnoughReplicas(base)
}

// retainNewestSteps retains the step that the next attempt would resume from, the step that the
// current attempt resumed from, and newer steps that are still incomplete.
func (p *tierPlanner) retainNewestSteps(idle bool) {
	here := stepRetention{memory: !idle, disk: idle}
	var partial state.PartialStepCounter
	for i := 0; i < len(p.Steps) && !p.Steps[i].Usable; i++ {
		if partial.Admit(&p.Steps[i]) {
			p.retainStep(&p.Steps[i], here)
		}
	}
	p.retainStep(state.NewestUsableStep(p.Steps), here)
	p.retainStep(state.StepInUse(p.Attempt, p.Steps), here)
	if len(p.usable) > 0 {
		p.retainStep(p.usable[0], here)
	}
}

// retainDiskSteps retains the configured number of on-disk steps, and selects the next step to
// write to disk.
func (p *tierPlanner) retainDiskSteps(idle bool) {
	spec := p.Job.GetSpec()
	left := cmp.Or(int(spec.GetCheckpoint().GetKeep()), state.DefaultRetainedCheckpoints)
	var kept *state.SavedStep
	for i := range p.Steps {
		if s := &p.Steps[i]; left > 0 && s.Usable && isStepOnDisk(s) && (!s.Superseded || kept == nil || kept.Step != s.Step) {
			p.retainStep(s, stepRetention{disk: true})
			kept = s
			left--
		}
	}
	if idle {
		return
	}
	// Allow some slack, so that a checkpoint saved slightly early does not delay the disk write by
	// a whole interval.
	intervalMS, slack := cmp.Or(spec.GetCheckpointEveryMs(), defaultDiskIntervalMS), spec.GetCheckpoint().GetMemoryEveryMs()
	next := p.nextDueStep(isStepOnDisk, intervalMS-slack/2, intervalMS+slack)
	p.retainStep(next, stepRetention{disk: true})
}

// retainReplicatedStep retains and returns the newest fully replicated step, which may be nil.
func (p *tierPlanner) retainReplicatedStep() *state.SavedStep {
	at := slices.IndexFunc(p.usable, p.isReplicated)
	if at < 0 {
		return nil
	}
	safe := p.usable[at]
	if !p.retention[safe].disk {
		p.retainStep(safe, stepRetention{memory: true})
	}
	return safe
}

// replicateOneStep selects the step whose parts all nodes copy. Nodes that copied different steps
// would never complete any step on a slow link. safe is the newest replicated step, and may be nil.
func (p *tierPlanner) replicateOneStep(safe *state.SavedStep, idle bool) {
	if p.copying = p.selectStepToCopy(safe, idle); p.copying != nil {
		p.retainStep(p.copying, stepRetention{memory: !idle && !isStepOnDisk(p.copying), replicate: true})
		return
	}
	// The remaining work uses idle bandwidth, and yields to the next save.
	for i := range p.Steps {
		s := &p.Steps[i]
		canBeResumed := s.Usable || !s.Superseded
		if p.retention[s].disk && canBeResumed && slices.ContainsFunc(s.Ranks, p.needsReplica) {
			p.retainStep(s, stepRetention{replicate: true})
			return
		}
	}
	if !idle {
		p.retainStep(safe, stepRetention{prefetch: true})
	}
}

// selectStepToCopy returns the step that must be replicated next, or nil. The step of the previous
// plan stays selected until it is replicated, however fast new steps arrive. An idle job saves no
// more steps, so its newest step is selected immediately.
func (p *tierPlanner) selectStepToCopy(safe *state.SavedStep, idle bool) *state.SavedStep {
	isOutdated := false
	for _, s := range p.usable {
		isOutdated = isOutdated || s == safe
		isUseful := !isOutdated || p.retention[s].disk
		if s.Is(p.Copying) && !idle && isUseful && !p.isReplicated(s) {
			return s
		}
	}
	newestOnDisk := slices.IndexFunc(p.usable, func(s *state.SavedStep) bool { return p.retention[s].disk })
	if newestOnDisk >= 0 && !p.isReplicated(p.usable[newestOnDisk]) {
		return p.usable[newestOnDisk]
	}
	if len(p.usable) == 0 || p.usable[0] == safe {
		return nil
	}
	// If the job saves more often than configured, replicating steps at least half an interval
	// apart keeps the gap within one interval. The first step is replicated immediately.
	intervalMS := p.Job.GetSpec().GetCheckpoint().GetMemoryEveryMs()
	if safe == nil || p.nextDueStep(p.isReplicated, intervalMS/2, intervalMS) != nil {
		return p.usable[0]
	}
	return nil
}

// retainUnconfirmedSteps retains steps that the other rules miss because they count only connected
// nodes. One is the last step that had its replicas. The others are on ready nodes that have no
// session, as after a leader change. Such a node soon connects or becomes unreachable.
func (p *tierPlanner) retainUnconfirmedSteps(idle bool) {
	last := state.LastReplicatedStep(p.Steps, p.ReplicaCount)
	isConnecting := func(id string) bool {
		return !containsSorted(p.Sources, id) && p.Node(id).GetState() == pb.NodeState_NODE_STATE_READY
	}
	for i := range p.Steps {
		s := &p.Steps[i]
		if _, kept := p.retention[s]; kept {
			continue
		}
		if s == last {
			toDisk := idle || isStepOnDisk(s)
			p.retainStep(s, stepRetention{memory: !toDisk, disk: toDisk})
		} else if s.Usable && allNeededParts(s, func(part *pb.Checkpoint) bool { return slices.ContainsFunc(part.NodeIds, isConnecting) }) {
			p.retainStep(s, stepRetention{memory: true})
		}
	}
}

// evacuateRetainedSteps replicates all retained steps that have a part on a node that is leaving,
// whether or not they are due or complete. A part on that node's disk needs a replica on disk.
func (p *tierPlanner) evacuateRetainedSteps() {
	for i := range p.Steps {
		s := &p.Steps[i]
		if _, kept := p.retention[s]; !kept {
			continue
		}
		for _, part := range s.Ranks {
			for _, id := range part.NodeIds {
				if p.isLeaving(id) {
					p.retainStep(s, stepRetention{replicate: true, disk: !slices.Contains(part.MemoryNodeIds, id)})
				}
			}
		}
	}
}

// isLeaving reports whether a node is departing, or is drained and no longer runs the job. A drained
// node that runs the job can do so for days, so its steps are replicated one at a time.
func (p *tierPlanner) isLeaving(id string) bool {
	if containsSorted(p.Targets, id) || !containsSorted(p.Sources, id) {
		return false
	}
	return containsSorted(p.Departing, id) || !slices.Contains(p.ActiveNodes, id)
}

// prefetchTargets returns the gang and spare nodes that lack a checkpoint from which every rank
// would resume, as when rank 0 saves for the whole gang. Prefetching keeps the transfer out of the
// restart time. The cost per node is one checkpoint per step, the same as when every rank saves. If
// the gang would exceed MaxCheckpointHolders, the result is empty, because a restart would still
// wait for the remaining nodes.
func (p *tierPlanner) prefetchTargets(s *state.SavedStep, part *pb.Checkpoint) []string {
	if len(s.RequiredRanks) != 1 || s.RequiredRanks[0] != part.Rank || p.ReplicaCount < 2 {
		return nil
	}
	ids := slices.DeleteFunc(slices.Concat(p.GangNodes, p.SpareNodes), func(id string) bool {
		return slices.Contains(part.NodeIds, id) || !containsSorted(p.Targets, id)
	})
	slices.Sort(ids)
	if ids = slices.Compact(ids); len(ids)+len(part.NodeIds) > state.MaxCheckpointHolders {
		return nil
	}
	return ids
}

// nextDueStep returns the step to process after the newest usable step that satisfies done, or nil.
// The result is the oldest step saved at least gapMS later, or the newest step once lateMS have
// elapsed. Choosing the oldest step keeps the choice stable, however fast new steps arrive.
func (p *tierPlanner) nextDueStep(done func(*state.SavedStep) bool, gapMS, lateMS int64) *state.SavedStep {
	newer := p.usable
	since := p.Job.StartedMs
	if at := slices.IndexFunc(p.usable, done); at >= 0 {
		newer = p.usable[:at]
		since = p.usable[at].RegisteredMS()
	}
	for _, s := range slices.Backward(newer) {
		if s.RegisteredMS() >= since+gapMS {
			return s
		}
	}
	if len(newer) > 0 && p.deadlinePassed(since+lateMS) {
		return newer[0]
	}
	return nil
}

func (p *tierPlanner) buildPlan() tierPlan {
	out := tierPlan{ReplanAfter: time.Duration(p.replanAfterMS) * time.Millisecond}
	if p.copying != nil {
		out.Copying = p.copying.ResumePoint()
	}
	var ring *replicaRing
	byPart := map[*pb.Checkpoint]stepRetention{} // recovery points can share a part
	for i := range p.Steps {
		for _, part := range p.Steps[i].Ranks {
			byPart[part] = byPart[part].union(p.retention[&p.Steps[i]])
		}
	}
	for i := range p.Steps {
		s := &p.Steps[i]
		if _, kept := p.retention[s]; !kept {
			out.Prune = append(out.Prune, s.ResumePoint())
		}
		for _, part := range s.Ranks {
			f, unassigned := byPart[part]
			if !unassigned {
				continue
			}
			delete(byPart, part)
			o := tierAssignment{Part: part}
			if p.savesInMemory() {
				o.Tier = f.tier()
			}
			if f.replicate && p.needsReplica(part) {
				if ring == nil {
					ring = newReplicaRing(p.tierPlanInput)
				}
				if id := ring.pickTarget(part, p.Stalls.stalledNodes(stored.PartKey(part))); id != "" {
					o.NewHolders = []string{id}
				}
			} else if f.prefetch {
				o.NewHolders = p.prefetchTargets(s, part)
			}
			out.Assignments = append(out.Assignments, o)
		}
	}
	return out
}

func (r stepRetention) tier() pb.Tier {
	switch {
	case !r.disk: // includes steps about to be pruned, which must not be written to disk
		return pb.Tier_TIER_MEMORY
	case r.memory:
		return pb.Tier_TIER_BOTH
	}
	return pb.Tier_TIER_UNSPECIFIED
}

// isStepOnDisk reports whether every required checkpoint of a step is on some node's disk. A step
// inherited from another job always counts as on disk, so that the step is retained there.
func isStepOnDisk(s *state.SavedStep) bool {
	return s.Epoch == 0 || allNeededParts(s, func(part *pb.Checkpoint) bool { return len(part.NodeIds) > len(part.MemoryNodeIds) })
}

func allNeededParts(s *state.SavedStep, curr func(*pb.Checkpoint) bool) bool {
	return !slices.ContainsFunc(s.RequiredCheckpoints(), func(part *pb.Checkpoint) bool { return !curr(part) })
}

func (p *tierPlanner) isPartReachable(part *pb.Checkpoint) bool {
	return countInSorted(part.NodeIds, p.Sources) > 0
}

func (p *tierPlanner) hasEnoughReplicas(part *pb.Checkpoint) bool {
	return p.replicaTargets().hasEnoughReplicas(part.NodeIds, p.ReplicaCount)
}

// needsReplica reports whether a checkpoint lacks a replica and can be copied.
func (p *tierPlanner) needsReplica(part *pb.Checkpoint) bool {
	return part.Fault == "" && p.isPartReachable(part) && !p.hasEnoughReplicas(part)
}

// isReplicated reports whether every required checkpoint of a step has enough replicas.
func (p *tierPlanner) isReplicated(s *state.SavedStep) bool {
	return allNeededParts(s, p.hasEnoughReplicas)
}
