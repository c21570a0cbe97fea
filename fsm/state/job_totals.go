package state

import (
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// JobTotals counts finished jobs by final state.
type JobTotals struct{ succeeded, failed, cancelled int64 }

// Count adds one job with the given final state.
func (t *JobTotals) Count(final pb.JobState) {
	switch final {
	case pb.JobState_JOB_STATE_SUCCEEDED:
		t.succeeded++
	case pb.JobState_JOB_STATE_FAILED:
		t.failed++
	case pb.JobState_JOB_STATE_CANCELLED:
		t.cancelled++
	}
}

// AddedTo returns a copy of the cluster record with the totals added.
func (t JobTotals) AddedTo(now *pb.ClusterMeta) *pb.ClusterMeta {
	next := proto.CloneOf(now)
	next.JobsSucceeded, next.JobsFailed, next.JobsCancelled = next.JobsSucceeded+t.succeeded, next.JobsFailed+t.failed, next.JobsCancelled+t.cancelled
	return next
}
