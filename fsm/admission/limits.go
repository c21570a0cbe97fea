package admission

import (
	"fmt"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file has the rules that are the same for every owner.

const (
	// maxQueuesInHint is the maximum number of queue names listed in an error hint.
	maxQueuesInHint = 5
	// maxJobNames limits the number of distinct job names before stateversion.Archive, when names were
	// never deleted.
	maxJobNames = 1_000_000
)

func (c *check) checkDeadline() *pb.Fault {
	if c.Spec.DeadlineMs <= 0 || c.Spec.DeadlineMs > c.TimeMS {
		return nil
	}
	return c.reject(pb.ErrorKind_ERROR_KIND_INVALID, "deadline", "set a later deadline, or omit the deadline", "the deadline is in the past")
}

// checkDestination rejects a notification destination that the owner does not have.
func (c *check) checkDestination() *pb.Fault {
	notify := c.Spec.Notify
	if notify == nil || !c.State.Supports(stateversion.Notifications) || c.State.Destination(c.Owner, notify.Destination) != nil {
		return nil
	}
	f := state.UnknownDestinationFault(notify.Destination)
	f.Field = "notify"
	return f
}

// checkQueue requires a leaf queue that allows the job's priority.
func (c *check) checkQueue() *pb.Fault {
	queue := c.State.Queue(c.queue)
	if queue == nil && c.queue != state.DefaultQueue {
		return c.reject(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "queue", "omit the queue, or use "+FormatLeafQueues(c.State, ""), "there is no queue %q", c.queue)
	}
	if c.State.IsInnerQueue(c.queue) {
		return c.reject(pb.ErrorKind_ERROR_KIND_INVALID, "queue", "use "+FormatLeafQueues(c.State, c.queue), "queue %s has child queues and cannot accept jobs itself", c.queue)
	}
	kind := pb.ErrorKind_ERROR_KIND_INVALID
	if c.Stage == DryRun { // the kinds are part of the released API
		kind = pb.ErrorKind_ERROR_KIND_DENIED
	}
	if f := state.RulesForQueue(c.State, c.queue).DefaultPriorityLimitError(kind, c.Spec.Priority); f != nil {
		return f
	}
	for ; queue != nil; queue = c.limitingParent(queue) {
		if queue.PriorityMax > 0 && c.Spec.Priority > queue.PriorityMax {
			return c.reject(kind, "priority", fmt.Sprintf("use a priority of at most %d", queue.PriorityMax),
				"priority %d exceeds the maximum priority of queue %s", c.Spec.Priority, queue.Name)
		}
	}
	return nil
}

// limitingParent returns the parent of a queue if the parent's limits apply to the queue, or nil.
func (c *check) limitingParent(queue *pb.Queue) *pb.Queue {
	if !c.State.Supports(stateversion.Tenants) || queue.Parent == "" {
		return nil
	}
	return c.State.Queue(queue.Parent)
}

// newPendingJobs returns the number of pending jobs that the request adds to its queue.
func (c *check) newPendingJobs() int {
	switch {
	case c.Origin == Move:
		return c.Pending
	case c.Origin == Replica:
		return 1
	case c.Spec.Array != nil:
		return int(c.Spec.Array.Count)
	case c.Spec.Cron != nil, c.Spec.Service != nil:
		return 0 // runs and replicas are admitted one by one
	}
	return 1
}

// checkPendingLimit applies the limits on pending jobs of the queue and of its ancestors.
func (c *check) checkPendingLimit() *pb.Fault {
	more := c.newPendingJobs()
	if more == 0 {
		return nil
	}
	for queue := c.State.Queue(c.queue); queue != nil && !state.IsQueueWithin(c.FromQueue, queue.Name); queue = c.limitingParent(queue) {
		if queue.PendingMax == 0 {
			continue
		}
		pending := int(c.State.QueueCount(queue.Name).Pending)
		for _, leaf := range c.State.LeafQueuesBelow(queue.Name, limits.Queues) {
			pending += int(c.State.QueueCount(leaf).Pending)
		}
		if pending+more > int(queue.PendingMax) {
			return c.reject(pb.ErrorKind_ERROR_KIND_LIMIT, "queue", "wait until some of the pending jobs have started",
				"queue %s allows %d pending jobs and already has %d, so it cannot accept %d more", queue.Name, queue.PendingMax, pending, more)
		}
	}
	return nil
}

// checkName requires a name that no unfinished job in the queue has.
func (c *check) checkName() *pb.Fault {
	name := c.Spec.Name
	if name == "" {
		return nil
	}
	taken := c.State.UnfinishedJobByName(c.queue, name)
	if taken == nil {
		return nil
	}
	if c.Origin == Move {
		return c.reject(pb.ErrorKind_ERROR_KIND_CONFLICT, "queue", "stop the existing job, or choose another queue",
			"queue %s already has an unfinished job named %q: %s", c.queue, name, taken.Id)
	}
	hint := "choose another name, or stop the existing job: llmos stop " + taken.Id
	if state.IsService(taken) && c.Spec.Service != nil && taken.State == pb.JobState_JOB_STATE_RUNNING {
		hint = "choose another name, or update the existing service with llmos serve"
	}
	return c.reject(pb.ErrorKind_ERROR_KIND_CONFLICT, "name", hint, "the name %q is already used by the %s job %s", name, c.State.Text(unfinishedStateText[taken.State]), taken.Id)
}

var unfinishedStateText = map[pb.JobState]string{
	pb.JobState_JOB_STATE_PENDING:   "pending",
	pb.JobState_JOB_STATE_RUNNING:   "running",
	pb.JobState_JOB_STATE_STOPPING:  "stopping",
	pb.JobState_JOB_STATE_SCHEDULED: "scheduled",
}

func (c *check) checkJobCount() *pb.Fault {
	unfinished := c.State.UnfinishedJobCount()
	if unfinished+1+int(c.Spec.Array.GetCount()) <= c.State.MaxUnfinishedJobs() {
		return nil
	}
	return c.reject(pb.ErrorKind_ERROR_KIND_LIMIT, "", "wait until some jobs have finished", "the cluster already has %d unfinished jobs and cannot accept more", unfinished)
}

func (c *check) checkNameCount() *pb.Fault {
	names := c.State.JobNameCount()
	if c.State.Supports(stateversion.Archive) || names < maxJobNames || c.State.HasJobName(state.JobName(c.Spec)) {
		return nil
	}
	return c.reject(pb.ErrorKind_ERROR_KIND_LIMIT, "", "reuse the name of an earlier job", "the cluster has reached the limit of %d distinct job names", names)
}

// checkReservation requires that jobs can run in the job's reservation, if the job names one.
func (c *check) checkReservation() *pb.Fault {
	name := c.Spec.Reservation
	if name == "" {
		return nil
	}
	reservation := c.State.Reservation(name)
	if reservation == nil {
		return c.reject(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "reservation", "create the reservation with llmos reserve", "there is no reservation %q", name)
	}
	if reservation.Kind != pb.ReservationKind_RESERVATION_KIND_USE {
		return c.reject(pb.ErrorKind_ERROR_KIND_CONFLICT, "reservation", "omit the reservation field", "reservation %s is a maintenance window and cannot run jobs", name)
	}
	return nil
}

// FormatLeafQueues lists a few leaf queues under the given queue, for use in an error hint. Only
// leaf queues accept jobs.
func FormatLeafQueues(r Reader, below string) string {
	names := r.LeafQueuesBelow(below, maxQueuesInHint+1)
	last := len(names) - 1
	switch {
	case len(names) == 0:
		return state.DefaultQueue
	case len(names) == 1:
		return names[0]
	case len(names) > maxQueuesInHint:
		return strings.Join(names[:maxQueuesInHint], ", ") + " or another queue"
	}
	return strings.Join(names[:last], ", ") + " or " + names[last]
}
