package controller

import (
	"cmp"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file plans the storage tiers of a job that saves checkpoints in memory. A plan selects the
// steps to keep in memory, to write to disk and to delete, and the nodes that hold each replica.
// Planning is stateless, so every leader derives the same plan from the same state.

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
	NowMS        int64
	ReplicaCount int      // desired number of holders per checkpoint
	GangNodes    []string // IDs of the nodes that run the job
	SpareNodes   []string // IDs of the nodes that run the job's warm spares
	Sources      []string // IDs of the reachable nodes, sorted
	Targets      []string // subset of Sources that is not drained; only replicas on these nodes count
	Departing    []string // subset of Sources whose hosts are about to shut down
	Node         func(id string) *pb.Node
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
	ReplanAfter time.Duration     // delay until the plan expires; 0 means never
}

// currentTier returns a tier that makes no node move the checkpoint. The value is sent to agents
// that connect before a plan exists.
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
	replanAfterMS int64
}

// planCheckpointTiers computes the storage plan for a job with in-memory checkpoints.
func planCheckpointTiers(input tierPlanInput) tierPlan {
	p := &tierPlanner{tierPlanInput: input, retention: map[*state.SavedStep]stepRetention{}}
	for i := range p.Steps {
		if s := &p.Steps[i]; s.Usable && allNeededParts(s, p.isPartReachable) {
			p.usable = append(p.usable, s)
		}
	}
	idle := p.isJobIdle()
	p.retainNewestSteps(idle)
	p.retainDiskSteps(idle)
	p.retainReplicatedStep(idle)
	p.retainUnconfirmedSteps(idle)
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

// retainStep adds the flags in f to the retention of s. A nil step is ignored.
func (p *tierPlanner) retainStep(s *state.SavedStep, f stepRetention) {
	if s != nil {
		p.retention[s] = p.retention[s].union(f)
	}
}

func (r stepRetention) union(other stepRetention) stepRetention {
	return stepRetention{memory: r.memory || other.memory, disk: r.disk || other.disk, replicate: r.replicate || other.replicate, prefetch: r.prefetch || other.prefetch}
}

// retainNewestSteps retains the step that the next attempt would resume from, the step that the
// current attempt resumed from, and newer steps that are still incomplete.
func (p *tierPlanner) retainNewestSteps(idle bool) {
	here := stepRetention{memory: !idle, disk: idle}
	for i := 0; i < min(len(p.Steps), state.RetainedPartialSteps) && !p.Steps[i].Usable; i++ {
		p.retainStep(&p.Steps[i], here)
	}
	here.replicate = idle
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
			p.retainStep(s, stepRetention{disk: true, replicate: true})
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
	_, next := p.lastAndNextStep(isStepOnDisk, intervalMS-slack/2, intervalMS+slack)
	p.retainStep(next, stepRetention{disk: true, replicate: true})
}

// retainReplicatedStep retains the newest fully replicated step until a newer step is fully
// replicated, and selects the next step to replicate.
func (p *tierPlanner) retainReplicatedStep(idle bool) {
	// If the job saves more often than configured, replicating steps at least half an interval
	// apart keeps the gap within one interval.
	intervalMS := p.Job.GetSpec().GetCheckpoint().GetMemoryEveryMs()
	safe, next := p.lastAndNextStep(func(s *state.SavedStep) bool { return allNeededParts(s, p.hasEnoughReplicas) }, intervalMS/2, intervalMS)
	if safe != nil && !p.retention[safe].disk {
		p.retainStep(safe, stepRetention{memory: true})
	}
	if safe == nil && next == nil && len(p.usable) > 0 { // replicate the first step immediately
		next = p.usable[len(p.usable)-1]
	}
	if next != nil && !idle {
		p.retainStep(next, stepRetention{memory: !isStepOnDisk(next), replicate: true})
	}
	if next == nil && !idle { // prefetch only if no replication needs the bandwidth
		p.retainStep(safe, stepRetention{prefetch: true})
	}
}

// retainUnconfirmedSteps retains steps that the other rules miss because they count only connected
// nodes. One is the last step that had its replicas. The others are on ready nodes that have no
// session, as after a leader change. Such a node soon connects or becomes unreachable.
func (p *tierPlanner) retainUnconfirmedSteps(idle bool) {
	last := state.LastReplicatedStep(p.Steps, p.ReplicaCount)
	isConnecting := func(id string) bool {
		return countInSorted([]string{id}, p.Sources) == 0 && p.Node(id).GetState() == pb.NodeState_NODE_STATE_READY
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

// evacuateRetainedSteps replicates the retained steps that have a part on a departing node, whether
// or not they are due or complete. A part on that node's disk needs a replica on disk.
func (p *tierPlanner) evacuateRetainedSteps() {
	for i := range p.Steps {
		s := &p.Steps[i]
		if _, kept := p.retention[s]; !kept {
			continue
		}
		for _, part := range s.Ranks {
			if n := countInSorted(part.NodeIds, p.Departing); n > 0 {
				p.retainStep(s, stepRetention{replicate: true, disk: n > countInSorted(part.MemoryNodeIds, p.Departing)})
			}
		}
	}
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
		return slices.Contains(part.NodeIds, id) || countInSorted([]string{id}, p.Targets) == 0
	})
	slices.Sort(ids)
	if ids = slices.Compact(ids); len(ids)+len(part.NodeIds) > state.MaxCheckpointHolders {
		return nil
	}
	return ids
}

// lastAndNextStep returns the newest usable step that satisfies done, and the step to process next.
// next is the oldest step saved at least gapMS after last, or the newest step once lateMS have
// elapsed. Choosing the oldest step keeps the choice stable during the transfer, however fast new
// steps arrive.
func (p *tierPlanner) lastAndNextStep(done func(*state.SavedStep) bool, gapMS, lateMS int64) (last, next *state.SavedStep) {
	newer, since := p.usable, p.Job.StartedMs
	if at := slices.IndexFunc(p.usable, done); at >= 0 {
		last, newer, since = p.usable[at], p.usable[:at], p.usable[at].RegisteredMS()
	}
	for _, s := range slices.Backward(newer) {
		if s.RegisteredMS() >= since+gapMS {
			return last, s
		}
	}
	if len(newer) > 0 && p.deadlinePassed(since+lateMS) {
		return last, newer[0]
	}
	return last, nil
}

func (p *tierPlanner) buildPlan() tierPlan {
	out := tierPlan{ReplanAfter: time.Duration(p.replanAfterMS) * time.Millisecond}
	var near *replicaRing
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
			o := tierAssignment{Part: part, Tier: f.tier()}
			if f.replicate && p.isPartReachable(part) && !p.hasEnoughReplicas(part) {
				if near == nil {
					near = newReplicaRing(p.tierPlanInput)
				}
				if id := near.pickTarget(part); id != "" {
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

// hasEnoughReplicas reports whether a checkpoint has the desired number of replicas, or a replica
// on every eligible node.
func (p *tierPlanner) hasEnoughReplicas(part *pb.Checkpoint) bool {
	return countInSorted(part.NodeIds, p.Targets) >= min(p.ReplicaCount, len(p.Targets))
}
