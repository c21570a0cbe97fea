package slurm

import (
	"cmp"

	pb "llmos/proto/llmos/v1"
)

// This file describes a job in Slurm's terms. The commands print these values, and the server filters
// by them.

// JobName returns the name that Slurm's commands show for a job.
func JobName(spec *pb.JobSpec) string {
	return cmp.Or(spec.GetSlurm().GetOptions()["job-name"], spec.GetName(), spec.GetGenerateName())
}

// JobQOS returns a job's quality of service.
func JobQOS(spec *pb.JobSpec) string { return cmp.Or(spec.GetSlurm().GetOptions()["qos"], "normal") }

// JobState returns the long name of a job's state.
func JobState(v *pb.JobView) string {
	switch v.Job.State {
	case pb.JobState_JOB_STATE_PENDING:
		return "PENDING"
	case pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_STOPPING:
		if v.Attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
			return "COMPLETING"
		}
		return "RUNNING"
	case pb.JobState_JOB_STATE_SUCCEEDED:
		return "COMPLETED"
	case pb.JobState_JOB_STATE_CANCELLED:
		return "CANCELLED"
	}
	switch v.Job.EndReason.GetKind() {
	case pb.EndKind_END_KIND_TIME_LIMIT:
		return "TIMEOUT"
	case pb.EndKind_END_KIND_OUT_OF_MEMORY:
		return "OUT_OF_MEMORY"
	case pb.EndKind_END_KIND_NODE_FAILED, pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED:
		return "NODE_FAIL"
	case pb.EndKind_END_KIND_PREEMPTED, pb.EndKind_END_KIND_DRAINED:
		return "PREEMPTED"
	}
	return "FAILED"
}

// ArrayLimitReason is the reason code of an element whose array already runs its maximum of elements.
const ArrayLimitReason = "JobArrayTaskLimit"

// BlockedReason returns the reason code of a pending job that may not start yet, or "" if the job only
// waits for resources. array is the job's array or nil, and running counts the array's running elements.
func BlockedReason(j, array *pb.Job, running int32, nowMS int64) string {
	limit := array.GetSpec().GetArray().GetParallel()
	switch {
	case j.Held:
		return "JobHeldUser"
	case len(j.BlockedBy) > 0:
		return "Dependency"
	case j.RetryMs > nowMS:
		return "BeginTime"
	case limit > 0 && running >= limit:
		return ArrayLimitReason
	}
	return ""
}

// QueuedReason returns the reason code of a pending job without a BlockedReason. isBehind reports
// whether the job's queue has an older such job.
func QueuedReason(isBehind bool) string {
	if isBehind {
		return "Priority"
	}
	return "Resources"
}
