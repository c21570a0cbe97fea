package state

import (
	"cmp"
	"fmt"

	pb "llmos/proto/llmos/v1"
)

// A hold prevents a job from starting. A hold can be set on the job, on its queue or on an ancestor
// queue. The controller does not schedule held jobs, and package fsm rejects their placements.

// QueueGetter looks up queues by name. State and Txn both implement QueueGetter.
type QueueGetter interface {
	Queue(name string) *pb.Queue
}

// findHeldQueue returns the name of the nearest held queue among the named queue and its ancestors,
// or "" if none is held.
func findHeldQueue(of QueueGetter, name string) string {
	for q := of.Queue(name); q != nil; q = of.Queue(q.Parent) {
		if q.Held {
			return q.Name
		}
	}
	return ""
}

// IsJobHeld reports whether a hold prevents a pending job from starting. A queue hold must not
// interrupt running work, so a job with a repair or resize claim may still restart in a held queue.
func IsJobHeld(of QueueGetter, j *pb.Job) bool {
	resumes := j.Claim != nil && j.Claim.Kind != pb.ClaimKind_CLAIM_KIND_PREEMPT
	return j.Held || !resumes && findHeldQueue(of, JobQueue(j.Spec)) != ""
}

// ExplainHold returns the pending reason and remedy for a held job, or nil if the job is not held.
func ExplainHold(of QueueGetter, j *pb.Job) *pb.Explanation {
	switch {
	case !IsJobHeld(of, j):
		return nil
	case j.HookHold != "":
		return ExplainHookHold(j)
	case j.Held:
		return &pb.Explanation{Reason: "the job is held", Remedy: fmt.Sprintf("to release the job, run: llmos update %s --release", j.Id)}
	}
	return &pb.Explanation{Reason: "queue " + findHeldQueue(of, JobQueue(j.Spec)) + " is held, so running jobs continue but no new jobs start",
		Remedy: "ask the queue's operator to remove held from the queue file and run: llmos queue apply FILE"}
}

// HookHoldReason returns the reason for the hold of a job with Job.hook_hold. Events store the text.
func HookHoldReason(j *pb.Job) string {
	return "the job is held, because its prolog or epilog keeps failing; " + j.HookHold
}

// ExplainHookHold returns the reason and the remedy for a job with Job.hook_hold.
func ExplainHookHold(j *pb.Job) *pb.Explanation {
	return &pb.Explanation{Reason: HookHoldReason(j),
		Remedy: fmt.Sprintf("fix the cause or contact an operator; then, to release the job, run: llmos update %s --release", cmp.Or(j.Parent, j.Id))}
}
