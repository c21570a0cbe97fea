package scheduler

import "slices"

// This file selects the service replicas that must leave their nodes so that the starved job can
// start. The scheduler does not stop these replicas. The caller starts a replacement for each, and
// stops the old replica once the replacement is ready.

const (
	expectedMoveMS = 10 * 60_000 // assumed time until a replacement is ready and the old replica has stopped
	// moveTimeoutMS is the time after which a replica that has not moved is assumed to be immovable.
	moveTimeoutMS   = 6 * 3_600_000
	maxMoveSearches = 8 // node selections per job; each failure rules out one replica
)

// planMoves selects replicas whose move would let job start after all finite work has ended. It
// reports whether there are such replicas, and adds them to the plan.
func (sp *schedulingPass) planMoves(job *Job) bool {
	var began map[string]int64
	if sp.snapshot.History.movesFor == job.ID {
		began = sp.snapshot.History.moves
	}
	var movable []*RunningAttempt
	moves := map[string]int64{}
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		if at, moving := began[run.JobID]; moving && at+moveTimeoutMS <= sp.snapshot.NowMS {
			moves[run.JobID] = at
		} else if run.Unbounded && !run.Ending && !run.NoPreempt && run.Job != nil {
			movable = append(movable, run)
		}
	}
	if len(moves) > 0 {
		sp.plan.History.moves, sp.plan.History.movesFor = moves, job.ID
	}
	for range maxMoveSearches {
		leaving, elsewhere, stuck := sp.selectLeavingReplicas(job, movable, began)
		if stuck != nil {
			movable = slices.DeleteFunc(movable, func(run *RunningAttempt) bool { return run == stuck })
			continue
		}
		if len(leaving) == 0 {
			return false
		}
		for _, run := range leaving {
			at, moving := began[run.JobID]
			if !moving {
				at = sp.snapshot.NowMS
			}
			moves[run.JobID] = at
			sp.plan.Moves = append(sp.plan.Moves, run.JobID)
			sp.drainedClusterPlacer().free.adjustFreeForAttempt(run, 1)
		}
		sp.drained = sp.newPlacerOn(sp.drained.free) // cached failures no longer apply
		sp.plan.History.moves, sp.plan.History.movesFor = moves, job.ID
		sp.restrictReplacements(leaving, elsewhere)
		return true
	}
	return false
}

// selectLeavingReplicas places job as if the movable replicas and all finite work had ended, on the
// nodes where replicas use the fewest devices. It returns the movable replicas on these nodes, and a
// condition that selects all other nodes. stuck is a leaving replica that fits on no other node.
func (sp *schedulingPass) selectLeavingReplicas(job *Job, movable []*RunningAttempt, began map[string]int64) (leaving []*RunningAttempt, elsewhere *NodeExpr, stuck *RunningAttempt) {
	free := newFreeCapacity(sp.current.free.specs, sp.policy.Weights, sp.cpuPerGPU, modeUnboundedOnly).subtractUnboundedJobs(sp.snapshot.Running)
	cost := make([]float64, len(free.nodes))
	for _, run := range movable {
		free.adjustFreeForAttempt(run, 1)
		weight := 1.0
		if _, moving := began[run.JobID]; moving || run.Group == "" { // already leaving, which keeps the selection stable
			weight = 1e-3
		}
		for _, part := range free.resolveSlots(run.Slots) {
			cost[part.node] += weight * float64(1+len(part.devices))
		}
	}
	placer, small := sp.newPlacerOn(free), job.atSizeStep(0)
	placer.prefer = func(node int, _ *taskShape) float64 { return cost[node] }
	entries, ok := placer.placeGang(&small)
	if !ok {
		return nil, nil, nil
	}
	taken, match := map[string]bool{}, &LabelMatch{Key: "node"}
	for _, at := range entries {
		if id := free.specs[free.undoLog[at].node].ID; !taken[id] {
			taken[id], match.Values = true, append(match.Values, id)
		}
	}
	elsewhere = &NodeExpr{Not: &NodeExpr{Match: match}}
	for _, run := range movable {
		if slices.ContainsFunc(run.Slots, func(s Slot) bool { return taken[s.NodeID] }) {
			leaving = append(leaving, run)
		} else {
			free.adjustFreeForAttempt(run, -1)
		}
	}
	for _, run := range leaving {
		if _, moving := began[run.JobID]; moving || run.Group == "" {
			continue // the replacement may already be running
		}
		replacement := run.Job.restrictedTo(elsewhere)
		if _, ok := sp.newPlacerOn(free).placeGang(&replacement); !ok {
			return nil, nil, run
		}
	}
	return leaving, elsewhere, nil
}

// restrictReplacements keeps the pending replicas of the moving services on the given nodes.
func (sp *schedulingPass) restrictReplacements(leaving []*RunningAttempt, elsewhere *NodeExpr) {
	groups := map[string]bool{}
	for _, run := range leaving {
		groups[run.Group] = run.Group != ""
	}
	sp.jobs = slices.Clone(sp.jobs) // the snapshot may share the slice
	for i := range sp.jobs {
		if groups[sp.jobs[i].Group] {
			sp.jobs[i] = sp.jobs[i].restrictedTo(elsewhere)
		}
	}
}

// restrictedTo returns a copy of the job that runs only on nodes that also satisfy where.
func (j *Job) restrictedTo(where *NodeExpr) Job {
	restricted := *j
	if restricted.Where = where; j.Where != nil {
		restricted.Where = &NodeExpr{All: []NodeExpr{*where, *j.Where}}
	}
	return restricted
}
