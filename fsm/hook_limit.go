package fsm

import (
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file limits the nodes that the prolog and epilog failures of one job drain. A failure beyond
// the limit leaves its node in service. hook_evidence.go decides whether the job is held. Before
// stateversion.HookEvidence, every failure beyond the limit holds the job.
//
// A failure is judged once, when the node first reports it. An epilog that the agent keeps retrying
// therefore drains no further node and does not undo a release.

// recordHookFailures sets the hook failures of next from an agent's report, and holds the jobs that
// are to blame. old is nil for a new node. next must be a mutable copy.
func (a *applier) recordHookFailures(old, report, next *pb.Node) *pb.Fault {
	next.HookFailure = a.hookFailureAtStateVersion(report.HookFailure)
	next.HookFailures = nil
	next.PrologHistory = old.GetPrologHistory()
	if !a.txn.Supports(stateversion.JobHookLimit) || len(report.HookFailures) == 0 {
		return nil
	}
	for _, reported := range report.HookFailures[:min(len(report.HookFailures), limits.HookFailures)] {
		failure := &pb.HookFailure{Hook: reported.GetHook(), Message: truncateText(reported.GetMessage())}
		next.HookFailures = append(next.HookFailures, failure)
		if reported.GetJobKey() == "" || failure.Hook == pb.Hook_HOOK_HEALTH_CHECK {
			continue
		}
		failure.JobKey = truncateText(reported.JobKey)
		failure.FailedMs = reported.FailedMs
		if known := state.FindHookFailure(old, failure.JobKey); known != nil && failure.FailedMs <= known.FailedMs {
			failure.OverLimit = known.OverLimit
		} else if f := a.judgeHookFailure(next, reported.TaskId, failure); f != nil {
			return f
		}
	}
	next.HookFailure = slices.MinFunc(next.HookFailures, func(x, y *pb.HookFailure) int { return hookPrecedence(x) - hookPrecedence(y) })
	return nil
}

// hookPrecedence orders the failures of a node, with the lowest value for those that always drain it.
func hookPrecedence(f *pb.HookFailure) int {
	switch {
	case f.OverLimit:
		return 2
	case f.Hook == pb.Hook_HOOK_HEALTH_CHECK:
		return 1
	}
	return 0
}

// judgeHookFailure decides whether a new failure drains the node, and whether the job is held. node
// must be a mutable copy.
func (a *applier) judgeHookFailure(node *pb.Node, taskID string, failure *pb.HookFailure) *pb.Fault {
	nodeID := node.Id
	job, root := a.findHookJobs(nodeID, taskID, failure.JobKey)
	recent := slices.DeleteFunc(slices.Clone(root.GetHookDrains()), func(d *pb.HookDrain) bool {
		return a.txn.TimeMS()-d.TimeMs >= state.HookMemoryMS
	})
	drained := map[string]bool{}
	for _, d := range recent {
		drained[d.NodeId] = true
	}
	for n := range a.txn.NodesAfter("") {
		if isDrainedByJob(n, failure.JobKey) {
			drained[n.Id] = true
		}
	}
	limit := state.JobDrainLimit(a.txn.SchedulerConfig(), a.txn.NodeCount())
	failure.OverLimit = !drained[nodeID] && len(drained) >= limit
	if root == nil {
		return nil
	}
	why := truncateText(a.txn.Textf("on %s, %s", a.txn.Node(nodeID).GetName(), failure.Message))
	holds := failure.OverLimit
	usesEvidence := a.txn.Supports(stateversion.HookEvidence)
	// A cron run or an evaluation can outlive its root.
	if !state.IsJobFinished(root.State) || usesEvidence && !state.IsJobFinished(job.State) {
		next := state.CopyJob(root)
		if usesEvidence {
			blamesNode := a.recordHookEvidence(next, node, failure.Hook, why)
			if !blamesNode && !isDrainedByJob(a.txn.Node(nodeID), failure.JobKey) {
				failure.OverLimit = true
			}
			holds = root.HookHold != "" || a.blamesJob(next.HookEvidence, job, limit)
		}
		if !failure.OverLimit {
			next.HookDrains = slices.DeleteFunc(recent, func(d *pb.HookDrain) bool { return d.NodeId == nodeID })
			next.HookDrains = append(next.HookDrains, &pb.HookDrain{NodeId: nodeID, TimeMs: a.txn.TimeMS()})
		}
		if !failure.OverLimit || next.HookEvidence != nil {
			if f := a.txn.PutJob(next); f != nil {
				return f
			}
		}
	}
	if !holds {
		return nil
	}
	if root.HookHold == "" {
		if f := a.holdForHook(root.Id, why); f != nil {
			return f
		}
	}
	// The job may have started or been released after its owner was held.
	return a.holdForHook(job.Id, why)
}

// isDrainedByJob reports whether a failure of the job drains n. n may be nil.
func isDrainedByJob(n *pb.Node, jobKey string) bool {
	f := state.FindHookFailure(n, jobKey)
	return f != nil && !f.OverLimit
}

// findHookJobs returns the job of a task whose hook failed, and that job's state.HookRoot. Both are
// nil unless the task was placed on the node, so a node cannot hold a job that it never ran.
func (a *applier) findHookJobs(nodeID, taskID, jobKey string) (job, root *pb.Job) {
	task := a.txn.Task(taskID)
	if task.GetNodeId() != nodeID {
		return nil, nil
	}
	job = a.txn.Job(task.JobId)
	root = state.HookRoot(a.txn.Job, job)
	if state.HookJobKey(root) != jobKey {
		return nil, nil
	}
	return job, root
}

// hookGroup returns a job and the unfinished jobs that share its limit and that it owns.
func (a *applier) hookGroup(id string) []*pb.Job {
	jobs := []*pb.Job{a.txn.Job(id)}
	for i := 0; i < len(jobs); i++ {
		for _, relation := range state.HookRelations {
			jobs = append(jobs, a.txn.UnfinishedOwnedJobs(state.OwnerLink{JobID: jobs[i].Id, Relation: relation})...)
		}
	}
	return jobs
}

// holdForHook holds the jobs of a hookGroup. A running job continues, but starts no further attempt.
func (a *applier) holdForHook(id, why string) *pb.Fault {
	for _, job := range a.hookGroup(id) {
		if job.Held || job.StopRequested || state.IsJobFinished(job.State) {
			continue
		}
		next := state.CopyJob(job)
		next.Held = true
		next.HookHold = why
		next.Claim = nil // a job that cannot start must not reserve capacity
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
		if job.Id == id {
			reason := state.HookHoldReason(next)
			if !a.txn.Supports(stateversion.HookEvidence) {
				reason = "the job is held, because its prolog or epilog failed on too many nodes; " + why
			}
			a.addEvent("job.held", id, "", "", "%s", reason)
			if f := a.notifyJobWarning(next, pb.NotifyEvent_NOTIFY_EVENT_STALLED, pb.EndKind_END_KIND_UNSPECIFIED, reason); f != nil {
				return f
			}
		}
	}
	return nil
}

// releaseHookHold undoes holdForHook. Only the nodes that are still drained keep counting toward the
// job's limit.
func (a *applier) releaseHookHold(id string) *pb.Fault {
	for _, job := range a.hookGroup(id) {
		if job.HookHold == "" {
			continue
		}
		next := state.CopyJob(job)
		clearHookHold(next)
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
	}
	return nil
}

// clearHookHold removes the traces of hook failures from a job. job must be a mutable copy.
func clearHookHold(job *pb.Job) {
	if job.HookHold != "" {
		job.Held = false
	}
	job.HookHold = ""
	job.HookDrains = nil
	job.HookEvidence = nil
}
