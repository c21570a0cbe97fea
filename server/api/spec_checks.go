package api

import (
	"context"
	"fmt"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// inheritReplicaRange copies the running service's replica range into spec, for an update that sets
// no range.
func inheritReplicaRange(st *state.State, spec *pb.JobSpec) {
	if has := st.UnfinishedJobByName(state.JobQueue(spec), spec.GetName()).GetSpec().GetService(); has != nil {
		spec.Service.ReplicasMin, spec.Service.ReplicasMax = has.ReplicasMin, has.ReplicasMax
	}
}

// checkDryRunReferences checks the dependencies and the reservation of a dry-run job at time now.
func checkDryRunReferences(ctx context.Context, now int64, st *state.State, spec *pb.JobSpec) error {
	for i, dep := range spec.GetAfter() {
		if auth.FindReferencedJob(ctx, st, dep.GetJob(), state.JobQueue(spec)) == nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q to wait for", dep.GetJob()).
				Hint("submit that job first; to list the jobs, run: llmos ps --all").At(fmt.Sprintf("after[%d].job", i), 0)
		}
	}
	if name := spec.GetReservation(); name != "" {
		r := st.Reservation(name)
		switch {
		case r == nil:
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no reservation %q", name).Hint("to list the reservations, run: llmos reserve ls").At("reservation", 0)
		case r.Kind == pb.ReservationKind_RESERVATION_KIND_MAINTENANCE:
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is a maintenance window, in which no jobs can run", name).At("reservation", 0)
		case r.EndMs <= now:
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "reservation %s has ended", name).Hint("to list the upcoming reservations, run: llmos reserve ls").At("reservation", 0)
		}
	}
	return nil
}

func queueNotFoundError(name string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no queue %q", name).Hint("to list the queues, run: llmos queue ls").At("queue", 0)
}
