package fsm

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file ends the holds that an outage of the prolog has caused. The holds are useful during the
// outage, because a job fails after too many attempts without progress.

// releaseJobsAfterOutage runs before the first pass since a failure is recorded for a node. The
// released jobs keep their evidence, so a job that the prolog rejects is held again.
func (a *applier) releaseJobsAfterOutage(node *pb.Node) *pb.Fault {
	for _, id := range a.txn.JobsHeldByEvidence() {
		if !a.isExplainedByOutage(a.txn.Job(id).HookEvidence, node.Id) {
			continue
		}
		for _, job := range a.hookGroup(id) {
			if job.HookHold == "" {
				continue
			}
			next := state.CopyJob(job)
			next.Held = false
			next.HookHold = ""
			if f := a.txn.PutJob(next); f != nil {
				return f
			}
		}
		a.addEvent("job.changed", id, "", "", "the job was released, because the prolog has succeeded on node %s", node.Name)
	}
	return nil
}

// isExplainedByOutage reports whether a job has failed on the given node, and no prolog has
// succeeded on any node since the job's failure there.
func (a *applier) isExplainedByOutage(evidence *pb.HookEvidence, nodeID string) bool {
	isOnNode := func(f *pb.FailedHookNode) bool { return f.NodeId == nodeID }
	blamesJob := func(f *pb.FailedHookNode) bool {
		passedMS := a.txn.Node(f.NodeId).GetPrologHistory().GetPassedMs()
		return !f.JobPassed && (f.Hook != pb.Hook_HOOK_PROLOG || f.Rejections > 0 || passedMS > f.FailedMs)
	}
	return slices.ContainsFunc(evidence.GetNodes(), isOnNode) && !slices.ContainsFunc(evidence.Nodes, blamesJob)
}
