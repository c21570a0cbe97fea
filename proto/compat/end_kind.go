package compat

import pb "llmos/proto/llmos/v1"

// AttemptEndKind returns why an attempt is ending or has ended. An attempt from before state version
// 8 has no end reason, so its kind is derived from the released fields. Those fields do not show that
// a job was stopped, or how a task failed.
func AttemptEndKind(a *pb.Attempt) pb.EndKind {
	switch {
	case a.GetEndReason() != nil:
		return a.EndReason.Kind
	case a.GetPreempted():
		return EvictionEndKind(a.Eviction)
	case a.GetLost():
		return pb.EndKind_END_KIND_NODE_FAILED
	case a.GetBlameless():
		return pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED
	case a.GetCauseTask() != "":
		return pb.EndKind_END_KIND_TASK_FAILED
	}
	return pb.EndKind_END_KIND_UNSPECIFIED
}

// EvictionEndKind returns the end kind of an attempt that is evicted.
func EvictionEndKind(eviction pb.EvictionKind) pb.EndKind {
	switch eviction {
	case pb.EvictionKind_EVICTION_KIND_RESIZE:
		return pb.EndKind_END_KIND_RESIZED
	case pb.EvictionKind_EVICTION_KIND_DRAIN:
		return pb.EndKind_END_KIND_DRAINED
	case pb.EvictionKind_EVICTION_KIND_FORECAST:
		return pb.EndKind_END_KIND_EXHAUSTION_PREDICTED
	case pb.EvictionKind_EVICTION_KIND_HUNG:
		return pb.EndKind_END_KIND_HUNG
	case pb.EvictionKind_EVICTION_KIND_SLOW:
		return pb.EndKind_END_KIND_SLOW
	case pb.EvictionKind_EVICTION_KIND_REQUEUE:
		return pb.EndKind_END_KIND_REQUEUED
	}
	return pb.EndKind_END_KIND_PREEMPTED
}

// IsTaskFailure reports whether kind means that a task failed through the job's own fault.
func IsTaskFailure(kind pb.EndKind) bool {
	switch kind {
	case pb.EndKind_END_KIND_PROGRAM_FAILED, pb.EndKind_END_KIND_TASK_FAILED, pb.EndKind_END_KIND_OUT_OF_MEMORY, pb.EndKind_END_KIND_START_FAILED:
		return true
	}
	return false
}
