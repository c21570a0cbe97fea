package api

import (
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file detects a service update that reverts the rollout in progress. Such an update becomes a
// rollback, which keeps the old replicas instead of restarting them.

// rollbackCommand returns the command that rolls a service back, if a rollout is in progress and
// spec equals the previous revision's spec. Otherwise it returns nil, and spec is a normal update.
func rollbackCommand(st *state.State, spec *pb.JobSpec, user string) *pb.ChangeReplicas {
	job := st.UnfinishedJobByName(state.JobQueue(spec), spec.GetName())
	v := job.GetServing()
	if !state.IsService(job) || job.State != pb.JobState_JOB_STATE_RUNNING || v.GetPrevious() == nil || v.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE {
		return nil
	}
	before := proto.CloneOf(v.Previous)
	before.Service.ReplicasMin, before.Service.ReplicasMax = job.Spec.Service.ReplicasMin, job.Spec.Service.ReplicasMax
	if !proto.Equal(before, spec) {
		return nil
	}
	return &pb.ChangeReplicas{JobId: job.Id, Revision: v.Revision, Replicas: -1, Back: true, Reason: user + " rolled back to the previous revision"}
}
