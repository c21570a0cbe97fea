package scheduler

import (
	"cmp"
	"slices"
	"sort"
)

// This file selects the service replicas that must leave their nodes so that the starved job can
// start. The scheduler does not stop these replicas. The caller starts a replacement for each, and
// stops the old replica once the replacement is ready.

const (
	expectedMoveMS = 10 * 60_000 // assumed time until a replacement is ready and the old replica has stopped
	// moveTimeoutMS is the time after which a replica that has not moved is assumed to be immovable.
	moveTimeoutMS        = 6 * 3_600_000
	maxMoveSearches      = 8          // node selections per job; each failure rules out one replica
	moveSearchIntervalMS = 5 * 60_000 // time between searches that find no moves, which are expensive
)

// planMovesAtDeadline moves replicas if the starved job has reached its deadline, and the moves and
// preemptions together let the job start. The replicas then share nodes with the attempts that the
// job cannot preempt.
func (sp *schedulingPass) planMovesAtDeadline() {
	now, running := sp.snapshot.NowMS, sp.snapshot.Running
	if now < sp.starved.deadlineMS || len(sp.plan.Moves) > 0 || !sp.isMoveSearchDue(sp.starved.job) || !slices.ContainsFunc(running, func(run RunningAttempt) bool { return run.Unbounded }) {
		return
	}
	var staying []*RunningAttempt
	ends := sp.endsForcedByStarvedJob()
	for i := range running {
		if at, forced := ends[int32(i)]; !running[i].Unbounded && !running[i].Ending && (!forced || at > now+expectedMoveMS) {
			staying = append(staying, &running[i])
		}
	}
	sp.planMoves(sp.starved.job, staying)
}

// isMoveSearchDue reports whether replicas are moving for job, or no search has failed recently.
func (sp *schedulingPass) isMoveSearchDue(job *Job) bool {
	h := &sp.snapshot.History
	if h.movesFor == job.ID || h.nextMoveSearchMS <= sp.snapshot.NowMS {
		return true
	}
	sp.plan.History.nextMoveSearchMS = max(sp.plan.History.nextMoveSearchMS, h.nextMoveSearchMS)
	return false
}

// planMoves selects replicas whose move would let job start after all finite work except staying
// has ended. It reports whether there are such replicas, and adds them to the plan.
func (sp *schedulingPass) planMoves(job *Job, staying []*RunningAttempt) bool {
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
		leaving, elsewhere, stuck := sp.selectLeavingReplicas(job, movable, staying, began)
		if stuck != nil {
			movable = slices.DeleteFunc(movable, func(run *RunningAttempt) bool { return run == stuck })
			continue
		}
		if len(leaving) == 0 {
			break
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
	sp.plan.History.nextMoveSearchMS = sp.snapshot.NowMS + moveSearchIntervalMS
	return false
}

// selectLeavingReplicas places job as if the movable replicas and all finite work except staying had
// ended, on the nodes where replicas use the fewest devices. It returns the movable replicas on these
// nodes, and a condition that selects all other nodes. stuck is a leaving replica that fits on no
// other node.
func (sp *schedulingPass) selectLeavingReplicas(job *Job, movable, staying []*RunningAttempt, began map[string]int64) (leaving []*RunningAttempt, elsewhere *NodeExpr, stuck *RunningAttempt) {
	free := newFreeCapacity(sp.current.free.specs, sp.cpuPerGPU, modeUnboundedOnly).subtractUnboundedJobs(sp.snapshot.Running)
	for _, run := range staying {
		free.adjustFreeForAttempt(run, -1)
	}
	movable = sortByNodeCost(movable, free, began)
	// Release as few replicas as possible. A node preference would not do, because the placer ranks
	// topology first.
	small, released := job.atSizeStep(0), 0
	release := func(n int) {
		for ; released < n; released++ {
			free.adjustFreeForAttempt(movable[released], 1)
		}
		for ; released > n; released-- {
			free.adjustFreeForAttempt(movable[released-1], -1)
		}
	}
	fitsWithout := func(n int) bool {
		release(n)
		defer free.rollback(len(free.undoLog))
		_, ok := sp.newPlacerOn(free).placeGang(&small)
		return ok
	}
	if !fitsWithout(len(movable)) {
		return nil, nil, nil
	}
	release(sort.Search(len(movable), fitsWithout))
	movable = movable[:released]
	entries, ok := sp.newPlacerOn(free).placeGang(&small)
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

// sortByNodeCost returns the replicas grouped by node, starting with the nodes on which replicas use
// the fewest devices. Replicas that are already leaving count least, which keeps the selection stable.
func sortByNodeCost(replicas []*RunningAttempt, free *freeCapacity, began map[string]int64) []*RunningAttempt {
	cost, nodeOf := make([]float64, len(free.nodes)), map[*RunningAttempt]int32{}
	for _, run := range replicas {
		weight := 1.0
		if _, moving := began[run.JobID]; moving || run.Group == "" {
			weight = 1e-3
		}
		for _, part := range free.resolveSlots(run.Slots) {
			cost[part.node] += weight * float64(1+len(part.devices))
			nodeOf[run] = part.node
		}
	}
	return slices.SortedStableFunc(slices.Values(replicas), func(a, b *RunningAttempt) int {
		return cmp.Or(cmp.Compare(cost[nodeOf[a]], cost[nodeOf[b]]), cmp.Compare(nodeOf[a], nodeOf[b]))
	})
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
