package replication

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// jobPlan is the plan for the checkpoints of one job.
type jobPlan struct {
	fetches []fetch
	tiers   map[stored.Key]pb.Tier // by part; nil if the job does not save in memory
	usable  map[stored.Key]bool    // the parts of a gang that a usable step includes
	prune   []*pb.ResumePoint
	copying *pb.ResumePoint // see tierPlan.Copying

	retention      *pb.TreeRetention // the saves that the gang's leading rank keeps; may be nil
	retentionNodes []string          // sorted IDs of the nodes that receive retention

	nodes        []string // sorted IDs of the nodes of the gang and its spares
	usesAllNodes bool
	dueMS        int64 // time at which the plan expires; 0 means never

	parts     int
	notBefore time.Duration // earliest time of the next plan
}

func (j *jobPlan) partCount() int {
	if j == nil {
		return 0
	}
	return j.parts
}

// tierOf returns the tier in which nodes keep a part. A part that the plan lacks stays where it is.
func (j *jobPlan) tierOf(part *pb.Checkpoint) pb.Tier {
	if j == nil {
		return currentTier(part)
	}
	if j.tiers == nil {
		return pb.Tier_TIER_UNSPECIFIED
	}
	if tier, planned := j.tiers[stored.PartKey(part)]; planned {
		return tier
	}
	return currentTier(part)
}

// isPartial reports whether a part of a gang is in no usable step. A part that the plan lacks counts as
// partial, so a late plan cannot make a node delete a task's files.
func (j *jobPlan) isPartial(part *pb.Checkpoint) bool {
	return part.WorldSize > 1 && (j == nil || !j.usable[stored.PartKey(part)])
}

// usableGangParts returns jobPlan.usable. attempt is the job's latest, and may be nil.
func usableGangParts(job *pb.Job, attempt *pb.Attempt, steps []state.SavedStep) (parts map[stored.Key]bool) {
	for i := range steps {
		if !steps[i].Usable || steps[i].Main().WorldSize <= 1 || mayLackShards(job, attempt, &steps[i]) {
			continue
		}
		if parts == nil {
			parts = make(map[stored.Key]bool, len(steps)*len(steps[i].Ranks))
		}
		for _, part := range steps[i].Ranks {
			parts[stored.PartKey(part)] = true
		}
	}
	return parts
}

// mayLackShards reports whether a live attempt can still make a step unusable, because the job has not
// shown which ranks save. A lower rank can take the lead, a late rank can turn out to have a shard, and the
// end of the attempt can reject a first step.
func mayLackShards(job *pb.Job, attempt *pb.Attempt, step *state.SavedStep) bool {
	if step.Epoch != attempt.GetEpoch() || attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_ENDED {
		return false
	}
	if step.Leader.GetRank() > 0 {
		return true
	}
	if job.GetSpec().GetCheckpoint().GetRanks() != pb.CheckpointRanks_CHECKPOINT_RANKS_UNSPECIFIED {
		return false
	}
	if attempt.GetResume().GetEpoch() == 0 && len(step.RequiredRanks) < int(step.Main().WorldSize) {
		return true
	}
	return step.Leader.GetTree().GetFirst() || slices.ContainsFunc(step.Ranks, (*pb.Checkpoint).GetFirstOfJob)
}

// planJob returns the plan for a job, or nil if the job has no checkpoints. It changes no plan.
func (p *Planner) planJob(id string, now Time) *jobPlan {
	steps := p.content.SavedSteps(id)
	if len(steps) == 0 {
		return nil
	}
	job := p.st.Job(id)
	class := contentClass{queue: state.JobQueue(job.GetSpec())}
	class.isTree = slices.ContainsFunc(steps, func(s state.SavedStep) bool { return s.Ranks[0].Tree != nil })
	plan := &jobPlan{usable: usableGangParts(job, p.st.Attempt(id, job.GetEpoch()), steps)}
	input := p.tierInput(job, steps, class, now)
	input.UsedAllNodes = &plan.usesAllNodes
	tiers := planCheckpointTiers(input)

	plan.copying = tiers.Copying
	plan.parts = len(tiers.Assignments)
	plan.notBefore = now.Elapsed + min(time.Duration(plan.parts)*replanDelayPerPart, maxReplanDelay)
	plan.nodes = sortedSet(slices.Concat(input.GangNodes, input.SpareNodes))
	if tiers.ReplanAfter > 0 {
		plan.dueMS = now.UnixMS + tiers.ReplanAfter.Milliseconds()
	}
	if canPruneNow(p.st, &input, tiers.Prune) {
		plan.prune = tiers.Prune
	}
	if input.savesInMemory() {
		plan.tiers = make(map[stored.Key]pb.Tier, plan.parts)
	}
	for _, a := range tiers.Assignments {
		if plan.tiers != nil {
			plan.tiers[stored.PartKey(a.Part)] = a.Tier
		}
		if p.moves[stored.PartKey(a.Part)] != "" {
			plan.fetches = append(plan.fetches, p.moveFetches(stored.FromWire(a.Part), a.Part.NodeIds)...)
			continue
		}
		for _, node := range a.NewHolders {
			plan.fetches = append(plan.fetches, fetch{node, stored.FromWire(a.Part)})
		}
	}
	if class.isTree && len(input.ActiveNodes) > 1 {
		plan.retention = state.TreeRetention(job, steps)
	}
	if plan.retention != nil {
		plan.retentionNodes = sortedSet(slices.Clone(input.ActiveNodes))
	}
	return plan
}

func (p *Planner) tierInput(job *pb.Job, steps []state.SavedStep, class contentClass, now Time) tierPlanInput {
	lists := p.nodes.currentLists()
	targets := p.nodes.targetsFor(class)
	input := tierPlanInput{
		Job:          job,
		Attempt:      p.st.Attempt(job.Id, job.Epoch),
		Steps:        steps,
		Needs:        state.ReadRetentionNeeds(p.st, job, steps),
		NowMS:        now.UnixMS,
		ReplicaCount: state.CheckpointReplicaCount(job),
		Sources:      lists.sources,
		Targets:      targets.ids,
		MultiRack:    targets.multiRack,
		Departing:    lists.departing,
		Node:         p.nodes.record,
		Stalls:       &p.stalls,
	}
	input.GangNodes, input.ActiveNodes = p.attemptNodes(job)
	for _, id := range job.GetStandby().GetSpares() {
		_, active := p.attemptNodes(p.st.Job(id))
		input.SpareNodes = append(input.SpareNodes, active...)
	}
	if old := p.jobs[job.Id]; old != nil {
		input.Copying = old.copying
		input.Fetches = old.fetches
	}
	return input
}

// attemptNodes returns the node ID of each task in a job's newest attempt, and of each such task that has
// not ended.
func (p *Planner) attemptNodes(job *pb.Job) (all, active []string) {
	for t := range p.st.JobTasks(job.GetId(), job.GetEpoch()) {
		all = append(all, t.NodeId)
		if !state.IsTaskTerminal(t.State) {
			active = append(active, t.NodeId)
		}
	}
	return all, active
}

// sortedSet sorts ids in place, and returns them without duplicates.
func sortedSet(ids []string) []string {
	slices.Sort(ids)
	return slices.Compact(ids)
}

// setJobPlan replaces the plan of a job, and marks the nodes that the difference affects. A nil plan
// removes the job.
func (p *Planner) setJobPlan(id string, plan *jobPlan, now Time) {
	old := p.jobs[id]
	if old == nil {
		old = &jobPlan{}
	}
	if plan == nil {
		delete(p.jobs, id)
		plan = &jobPlan{}
	} else {
		p.jobs[id] = plan
	}
	p.replaceFetches(old.fetches, plan.fetches, now)
	p.nodes.replaceJobNodes(id, old.nodes, plan.nodes)
	setMember(p.openJobs, id, plan.usesAllNodes)
	setMember(p.prunable, id, len(plan.prune) > 0)
	p.nextDueMS = earlier(p.nextDueMS, plan.dueMS)

	if !proto.Equal(old.retention, plan.retention) || !slices.Equal(old.retentionNodes, plan.retentionNodes) {
		for _, node := range slices.Concat(old.retentionNodes, plan.retentionNodes) {
			p.MarkChanged(node)
		}
	}
	isFirst := old.parts == 0
	mayChangeTiers := isFirst || (old.tiers == nil) != (plan.tiers == nil) || !maps.Equal(old.tiers, plan.tiers)
	if !mayChangeTiers && len(p.nodes.departing) == 0 && maps.Equal(old.usable, plan.usable) {
		return
	}
	if isFirst {
		old = nil
	}
	for _, step := range p.content.SavedSteps(id) {
		for _, part := range step.Ranks {
			if old.tierOf(part) != plan.tierOf(part) || old.isPartial(part) != plan.isPartial(part) {
				p.markHolders(stored.PartKey(part), part.NodeIds)
			}
			for _, node := range part.NodeIds { // any change of the job can change which steps it needs
				p.nodes.markDeparture(node)
			}
		}
	}
}

// canPruneNow reports whether a job has surplus steps that should be deleted now.
func canPruneNow(st *state.State, input *tierPlanInput, surplus []*pb.ResumePoint) bool {
	return len(surplus) > 0 && !isAwaitingAdoption(st, input.Steps, input.ReplicaCount)
}

// isAwaitingAdoption reports whether a restored cluster must keep all steps of a job. The nodes report
// their copies one after another, so an older step may be replicated although the state does not
// show that yet. For the same reason, a step may be complete although the state lacks some ranks.
func isAwaitingAdoption(st *state.State, steps []state.SavedStep, wanted int) bool {
	if !st.Cluster().GetPaused() {
		return false
	}
	newest := state.NewestUsableStep(steps)
	if newest == nil || newest.PeakReplicas(wanted) < wanted {
		return true
	}
	incomplete := slices.IndexFunc(steps, func(s state.SavedStep) bool { return s.Usable })
	return incomplete > state.RetainedPartialSteps
}
