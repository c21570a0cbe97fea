package api

import (
	"context"
	"fmt"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serviceupdate"
)

// updateCheckTimeout limits how long a drain or a committed update waits for a dry run.
const updateCheckTimeout = 2 * time.Second

// reportBlockedUpdate adds a warning to resp if the committed revision of a service cannot get the
// capacity for its first replica. If the dry run fails, resp is unchanged.
func (s *clusterService) reportBlockedUpdate(ctx context.Context, resp *pb.SubmitJobResponse) {
	st := s.b.LocalState()
	if !awaitsFirstReplica(st, resp) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, updateCheckTimeout)
	defer cancel()
	service := st.Job(resp.JobId)
	plan, err := s.b.DryRunJob(ctx, replicaAsBatchSpec(service.Spec), service.User, service.Id)
	// The dry run mistakes a replica that was placed in the meantime for an old replica.
	if err != nil || !awaitsFirstReplica(s.b.LocalState(), resp) {
		return
	}
	var warning string
	switch blocked := plan.GetBlockedAfterStop(); {
	case plan.GetRequiresDowntime() && serviceupdate.SharedVolume(service.Serving.Previous, service.Spec) != "":
		return // the old replica stops first anyway
	case plan.GetRequiresDowntime():
		warning = fmt.Sprintf("the update of %s cannot proceed without downtime, because the new replica fits only after all current replicas stop; "+
			"free more capacity, or to accept the downtime, run: llmos serve --stop-first FILE", service.Id)
	case blocked == nil:
		return
	case service.Serving.Replicas == 0:
		warning = fmt.Sprintf("the new revision of %s is untested until a replica can start: %s", service.Id, blocked.Reason)
	default:
		warning = fmt.Sprintf("the new replica of %s cannot start, even if the current replicas stop first: %s", service.Id, blocked.Reason)
	}
	resp.UpdateBlocked = true
	resp.RequiresDowntime = plan.RequiresDowntime
	resp.Warnings = append(resp.Warnings, warning)
}

// awaitsFirstReplica reports whether the submitted revision is being rolled out and has no replica
// that is placed or has claimed capacity.
func awaitsFirstReplica(st *state.State, resp *pb.SubmitJobResponse) bool {
	status := st.Job(resp.JobId).GetServing()
	if status == nil || status.Revision != resp.Revision || status.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE {
		return false
	}
	for r := range st.Replicas(resp.JobId) {
		hasCapacity := r.State != pb.JobState_JOB_STATE_PENDING || r.Claim != nil
		if r.Replica.Revision == status.Revision && hasCapacity && state.IsActiveReplica(r) {
			return false
		}
	}
	return true
}
