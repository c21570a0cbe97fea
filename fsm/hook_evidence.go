package fsm

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file collects the evidence that attributes a hook failure to the job or to the node. One
// failure proves neither. The controller therefore keeps the job off the node for a while, so that
// the job tries other nodes and other jobs try the node.
//
// Only a prolog yields a pass, because no report states that an epilog has succeeded.

const (
	// rejectionsUntilHold is more than 1, because a node can recover and then fail again.
	rejectionsUntilHold = 2
	// extraHookTrialNodes is the number of nodes beyond its drain limit on which a job may fail.
	extraHookTrialNodes = 16
)

// recordHookEvidence adds a new failure to the records of a state.HookRoot and of a node. It reports
// whether the failure is evidence against the node. root and node must be mutable copies.
func (a *applier) recordHookEvidence(root *pb.Job, node *pb.Node, hook pb.Hook, why string) (blamesNode bool) {
	now := a.txn.TimeMS()
	var last *pb.FailedHookNode
	var others []*pb.FailedHookNode
	for _, f := range root.HookEvidence.GetNodes() {
		switch {
		case now-f.FailedMs >= state.HookMemoryMS:
		case f.NodeId == node.Id:
			last = f
		default:
			others = append(others, f)
		}
	}
	next := &pb.FailedHookNode{NodeId: node.Id, Hook: hook, FailedMs: now, Failures: last.GetFailures() + 1}
	root.HookEvidence = &pb.HookEvidence{Nodes: append(others, next), LastFailure: why}
	if hook != pb.Hook_HOOK_PROLOG {
		return true // the node may be unclean, whatever the cause
	}
	passedMS := node.PrologHistory.GetPassedMs()
	node.PrologHistory = &pb.PrologHistory{FailedMs: now, PassedMs: passedMS}
	if last.GetHook() != pb.Hook_HOOK_PROLOG {
		return true
	}
	nodePassed := passedMS > last.FailedMs
	if last.JobPassed {
		return !nodePassed
	}
	next.Rejections = last.Rejections
	if nodePassed {
		next.Rejections++
	}
	return false
}

// blamesJob reports whether the evidence justifies a hold. job is the job whose task has just failed,
// and limit is the state.JobDrainLimit.
func (a *applier) blamesJob(evidence *pb.HookEvidence, job *pb.Job, limit int) bool {
	failed := map[string]bool{}
	for _, f := range evidence.Nodes {
		if f.JobPassed {
			continue
		}
		if f.Rejections >= rejectionsUntilHold {
			return true
		}
		failed[f.NodeId] = true
	}
	if len(failed) <= limit {
		return false
	}
	return len(failed) > limit+extraHookTrialNodes || !a.hasUntriedNode(job, failed)
}

// hasUntriedNode reports whether a node outside tried might run a task of the job.
func (a *applier) hasUntriedNode(job *pb.Job, tried map[string]bool) bool {
	hasCPURole := slices.ContainsFunc(job.Spec.Roles, func(r *pb.RoleSpec) bool { return r.GetResources().GetGpus() == 0 })
	for n := range a.txn.NodesAfter("") {
		if !tried[n.Id] && (hasCPURole || len(n.Devices) > 0) {
			return true
		}
	}
	return false
}

// recordPrologPass records the start of a task as evidence for the task's node and job. Only the
// first start after a failure changes a record.
func (a *applier) recordPrologPass(task *pb.Task, report *pb.TaskReport) *pb.Fault {
	hasStarted := report.StartedMs > 0 || report.State == pb.TaskState_TASK_STATE_RUNNING || report.State == pb.TaskState_TASK_STATE_SUCCEEDED
	if task.State != pb.TaskState_TASK_STATE_ASSIGNED || !hasStarted || report.Blameless {
		return nil
	}
	node := a.txn.Node(task.NodeId)
	if !node.GetHasTaskHooks() {
		return nil
	}
	// The prolog of a task that was placed before a failure may have run before that failure.
	placedMS := a.txn.Attempt(task.JobId, task.Epoch).GetPlacedMs()
	if h := node.PrologHistory; h != nil && h.PassedMs <= h.FailedMs && placedMS > h.FailedMs {
		if f := a.releaseJobsAfterOutage(node); f != nil {
			return f
		}
		next := state.CopyNode(node)
		next.PrologHistory = &pb.PrologHistory{FailedMs: h.FailedMs, PassedMs: a.txn.TimeMS()}
		if f := a.txn.PutNode(next); f != nil {
			return f
		}
	}
	return a.recordJobPass(state.HookRoot(a.txn.Job, a.txn.Job(task.JobId)), node.Id, placedMS)
}

// recordJobPass forgets a job's prolog failure on the node where the job has now started, and marks
// the job's other prolog failures.
func (a *applier) recordJobPass(root *pb.Job, nodeID string, placedMS int64) *pb.Fault {
	isResolved := func(f *pb.FailedHookNode) bool {
		return f.Hook == pb.Hook_HOOK_PROLOG && f.NodeId == nodeID && placedMS > f.FailedMs
	}
	isUnmarked := func(f *pb.FailedHookNode) bool { return f.Hook == pb.Hook_HOOK_PROLOG && !f.JobPassed }
	nodes := root.HookEvidence.GetNodes()
	if !slices.ContainsFunc(nodes, isResolved) && !slices.ContainsFunc(nodes, isUnmarked) {
		return nil
	}
	evidence := proto.CloneOf(root.HookEvidence)
	evidence.Nodes = slices.DeleteFunc(evidence.Nodes, isResolved)
	for _, f := range evidence.Nodes {
		f.JobPassed = f.Hook == pb.Hook_HOOK_PROLOG
	}
	next := state.CopyJob(root)
	next.HookEvidence = evidence
	if len(evidence.Nodes) == 0 {
		next.HookEvidence = nil
	}
	return a.txn.PutJob(next)
}
