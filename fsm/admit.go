package fsm

import (
	"fmt"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// maxQueuesInHint is the maximum number of queue names listed in an error hint.
const maxQueuesInHint = 5

// admitJob checks a validated spec against the current state: queue limits, name uniqueness,
// cluster-wide job limits and the requested reservation.
func (a *applier) admitJob(spec *pb.JobSpec) *pb.Fault {
	if f := a.admitToQueue(spec, pendingCountForSpec(spec), ""); f != nil {
		return f
	}
	queue := state.JobQueue(spec)
	if spec.Name != "" {
		if taken := a.txn.UnfinishedJobByName(queue, spec.Name); taken != nil {
			f := a.storableError(pb.ErrorKind_ERROR_KIND_CONFLICT, fmt.Sprintf("choose another name, or stop the existing job: llmos stop %s", taken.Id),
				"the name %q is already used by the %s job %s", spec.Name, a.txn.Text(unfinishedStateText[taken.State]), taken.Id)
			if state.IsService(taken) && spec.Service != nil && taken.State == pb.JobState_JOB_STATE_RUNNING {
				f.Hint = "choose another name, or update the existing service with llmos serve"
			}
			return withField(f, "name")
		}
	}
	if n := a.txn.UnfinishedJobCount(); n+jobCountForSpec(spec) > a.txn.MaxUnfinishedJobs() {
		return a.storableError(pb.ErrorKind_ERROR_KIND_LIMIT, "wait until some jobs have finished", "the cluster already has %d unfinished jobs and cannot accept more", n)
	}
	if n := a.txn.JobNameCount(); !a.txn.Supports(stateversion.Archive) && n >= maxJobNames && !a.txn.HasJobName(state.JobName(spec)) {
		return a.storableError(pb.ErrorKind_ERROR_KIND_LIMIT, "reuse the name of an earlier job", "the cluster has reached the limit of %d distinct job names", n)
	}
	return a.admitToReservation(spec.Reservation)
}

// admitToReservation returns an error unless jobs may run in the named reservation. An empty name
// means no reservation and is always accepted.
func (a *applier) admitToReservation(name string) *pb.Fault {
	if name == "" {
		return nil
	}
	r := a.txn.Reservation(name)
	if r == nil {
		return withField(a.storableError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "create the reservation with llmos reserve", "there is no reservation %q", truncateText(name)), "reservation")
	}
	if r.Kind != pb.ReservationKind_RESERVATION_KIND_USE {
		return withField(a.storableError(pb.ErrorKind_ERROR_KIND_CONFLICT, "omit the reservation field", "reservation %s is a maintenance window and cannot run jobs", r.Name), "reservation")
	}
	return nil
}

// admitToQueue returns an error if the spec's queue cannot accept the spec. pending is the number
// of pending jobs that the spec would add to the queue. from is the queue that those jobs leave, if any.
func (a *applier) admitToQueue(spec *pb.JobSpec, pending int, from string) *pb.Fault {
	name := state.JobQueue(spec)
	queue := a.txn.Queue(name)
	switch {
	case queue == nil && name != state.DefaultQueue:
		return withField(a.storableError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "omit the queue, or use "+a.formatLeafQueues(""), "there is no queue %q", name), "queue")
	case a.txn.IsInnerQueue(name):
		return withField(a.storableError(pb.ErrorKind_ERROR_KIND_INVALID, "use "+a.formatLeafQueues(name), "queue %s has child queues and cannot accept jobs itself", name), "queue")
	}
	if f := state.RulesForQueue(a.txn, name).DefaultPriorityLimitError(pb.ErrorKind_ERROR_KIND_INVALID, spec.Priority); f != nil {
		return f
	}
	for ; queue != nil; queue = a.limitingParent(queue) {
		if queue.PriorityMax > 0 && spec.Priority > queue.PriorityMax {
			return withField(a.storableError(pb.ErrorKind_ERROR_KIND_INVALID, fmt.Sprintf("use a priority of at most %d", queue.PriorityMax),
				"priority %d exceeds the maximum priority of queue %s", spec.Priority, queue.Name), "priority")
		}
	}
	return a.checkPendingLimit(name, pending, from)
}

// limitingParent returns the parent of a queue if the parent's limits apply to the queue, or nil.
func (a *applier) limitingParent(queue *pb.Queue) *pb.Queue {
	if !a.txn.Supports(stateversion.Tenants) || queue.Parent == "" {
		return nil
	}
	return a.txn.Queue(queue.Parent)
}

// checkPendingLimit returns an error if adding more pending jobs to a queue would exceed the limit
// of that queue or of an ancestor. from is the queue that the jobs leave, if any.
func (a *applier) checkPendingLimit(name string, more int, from string) *pb.Fault {
	for queue := a.txn.Queue(name); queue != nil && more > 0 && !state.IsQueueWithin(from, queue.Name); queue = a.limitingParent(queue) {
		if queue.PendingMax == 0 {
			continue
		}
		n := int(a.txn.QueueCount(queue.Name).Pending)
		for _, leaf := range a.txn.LeafQueuesBelow(queue.Name, maxQueues) {
			n += int(a.txn.QueueCount(leaf).Pending)
		}
		if n+more > int(queue.PendingMax) {
			return withField(a.storableError(pb.ErrorKind_ERROR_KIND_LIMIT, "wait until some of the pending jobs have started", "queue %s allows %d pending jobs and already has %d, so it cannot accept %d more", queue.Name, queue.PendingMax, n, more), "queue")
		}
	}
	return nil
}

// formatLeafQueues lists a few leaf queues under the given queue, for use in an error hint. Only
// leaf queues accept jobs.
func (a *applier) formatLeafQueues(below string) string {
	names := a.txn.LeafQueuesBelow(below, maxQueuesInHint+1)
	if len(names) == 0 {
		names = []string{state.DefaultQueue}
	}
	if len(names) > maxQueuesInHint {
		return strings.Join(names[:maxQueuesInHint], ", ") + " or another queue"
	}
	if last := len(names) - 1; last > 0 {
		return strings.Join(names[:last], ", ") + " or " + names[last]
	}
	return names[0]
}

var unfinishedStateText = map[pb.JobState]string{
	pb.JobState_JOB_STATE_PENDING:   "pending",
	pb.JobState_JOB_STATE_RUNNING:   "running",
	pb.JobState_JOB_STATE_STOPPING:  "stopping",
	pb.JobState_JOB_STATE_SCHEDULED: "scheduled",
}
