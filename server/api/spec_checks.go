package api

import (
	"context"
	"fmt"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// This file validates a job's queue, secrets, dependencies, deadline and reservation against the
// cluster state.

// checkDeadlineNotPassed returns an error if the job's deadline is at or before now.
func checkDeadlineNotPassed(now int64, spec *pb.JobSpec) error {
	if spec.GetDeadlineMs() > 0 && spec.GetDeadlineMs() <= now {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the deadline is in the past").Hint("set a later deadline, or omit the deadline").At("deadline", 0)
	}
	return nil
}

// inheritReplicaRange copies the running service's replica range into spec, for an update that sets
// no range.
func inheritReplicaRange(st *state.State, spec *pb.JobSpec) {
	if has := st.UnfinishedJobByName(state.JobQueue(spec), spec.GetName()).GetSpec().GetService(); has != nil {
		spec.Service.ReplicasMin, spec.Service.ReplicasMax = has.ReplicasMin, has.ReplicasMax
	}
}

// validateSpecAgainstState validates a dry-run job against st at time now. For a submitted job, the
// state machine performs the same checks.
func validateSpecAgainstState(ctx context.Context, now int64, st *state.State, spec *pb.JobSpec) error {
	if err := checkQueueAcceptsJob(st, spec); err != nil {
		return err
	}
	if f := access.CheckJobSecrets(st, spec); f != nil {
		return fault.Of(f)
	}
	for i, dep := range spec.GetAfter() {
		if auth.FindReferencedJob(ctx, st, dep.GetJob(), state.JobQueue(spec)) == nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q to wait for", dep.GetJob()).
				Hint("submit that job first; to list the jobs, run: llmos ps --all").At(fmt.Sprintf("after[%d].job", i), 0)
		}
	}
	if err := checkDeadlineNotPassed(now, spec); err != nil {
		return err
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

func checkQueueAcceptsJob(st *state.State, spec *pb.JobSpec) error {
	name := state.JobQueue(spec)
	if st.Queue(name) == nil && name != state.DefaultQueue {
		return queueNotFoundError(name)
	}
	for child := range st.Queues() {
		if child.Parent == name {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "queue %s has child queues and does not accept jobs directly", name).
				Hint("submit to a child queue such as %s; to list the queues, run: llmos queue ls", child.Name).At("queue", 0)
		}
	}
	rules := state.RulesForQueue(st, name)
	if f := rules.DefaultPriorityLimitError(pb.ErrorKind_ERROR_KIND_DENIED, spec.GetPriority()); f != nil {
		return fault.Of(f)
	}
	if rules.PriorityMax > 0 && spec.GetPriority() > rules.PriorityMax {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "priority %d exceeds the maximum priority of queue %s, which is %d", spec.GetPriority(), rules.PriorityMaxFrom, rules.PriorityMax).
			Hint("lower the priority, or choose another queue").At("priority", 0)
	}
	return nil
}

func queueNotFoundError(name string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no queue %q", name).Hint("to list the queues, run: llmos queue ls").At("queue", 0)
}
