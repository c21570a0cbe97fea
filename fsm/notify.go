package fsm

import (
	"slices"
	"strings"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file turns the events of jobs and nodes into notifications. A notification enters the outbox
// in the transaction of its event. Destinations exist only from stateversion.Notifications on, and
// without destinations no function here allocates.

// elementNoticeIntervalMS is the minimum time between two notifications about the same event of an
// array's elements.
const elementNoticeIntervalMS = int64(time.Hour / time.Millisecond)

// notifyJobEnd notifies the subscribers of a job that has just finished.
func (a *applier) notifyJobEnd(job *pb.Job) {
	event := pb.NotifyEvent_NOTIFY_EVENT_FINISHED
	if a.isReportedAsFailed(job) {
		event = pb.NotifyEvent_NOTIFY_EVENT_FAILED
	}
	a.notifyJobEvent(job, event, job.EndReason.GetKind(), job.Reason)
}

// isReportedAsFailed reports whether a finished job failed, or was cancelled because a job before
// it failed. A user's stop is not a failure, and neither is a skipped job.
func (a *applier) isReportedAsFailed(job *pb.Job) bool {
	kind := job.EndReason.GetKind()
	if kind == pb.EndKind_END_KIND_DEPENDENCY_UNMET && a.txn.Supports(stateversion.IndirectNotifications) {
		return a.countsAsFailed(job)
	}
	return job.State == pb.JobState_JOB_STATE_FAILED && kind != pb.EndKind_END_KIND_STOPPED
}

// notifyCronRejection notifies the subscribers of a cron job whose run was just rejected. job is
// the record from before the rejection. Further rejections send nothing until a run has started.
func (a *applier) notifyCronRejection(job *pb.Job, message string) {
	if job.LastRejection == "" && a.txn.Supports(stateversion.IndirectNotifications) {
		a.notifyJobEvent(job, pb.NotifyEvent_NOTIFY_EVENT_FAILED, pb.EndKind_END_KIND_UNSPECIFIED, message)
	}
}

// notifyEviction notifies the subscribers of a job whose attempt has just been evicted. A resize is
// not a preemption. A job can be restarted as hung before any stall was reported.
func (a *applier) notifyEviction(job *pb.Job) *pb.Fault {
	if a.txn.DestinationCount() == 0 {
		return nil
	}
	attempt := a.txn.Attempt(job.Id, job.Epoch)
	switch kind := attempt.GetEndReason().GetKind(); kind {
	case pb.EndKind_END_KIND_PREEMPTED, pb.EndKind_END_KIND_DRAINED:
		return a.notifyJobWarning(job, pb.NotifyEvent_NOTIFY_EVENT_PREEMPTED, kind, attempt.Cause)
	case pb.EndKind_END_KIND_HUNG:
		return a.notifyJobWarning(job, pb.NotifyEvent_NOTIFY_EVENT_STALLED, kind, attempt.Cause)
	}
	return nil
}

// notifyJobWarning notifies the subscribers of an event that does not end a job. The warnings of an
// array element or an inner job also follow the subscription of the job that owns it.
func (a *applier) notifyJobWarning(job *pb.Job, event pb.NotifyEvent, kind pb.EndKind, message string) *pb.Fault {
	if a.txn.DestinationCount() == 0 {
		return nil
	}
	link := state.JobOwner(job)
	owner := a.txn.Job(link.JobID)
	switch {
	case owner == nil || !a.txn.Supports(stateversion.IndirectNotifications):
	case link.Relation == state.Child && owner.Spec.Array != nil:
		return a.notifyElementWarning(owner, job, event, kind, message)
	case link.Relation == state.Service, link.Relation == state.Evaluation:
		subscribers := a.findSubscribers(func(d *pb.Destination) bool {
			return subscribesToJob(d, job, event) || subscribesToJob(d, owner, event)
		})
		a.addJobNotifications(subscribers, job, event, kind, message)
		return nil
	}
	a.notifyJobEvent(job, event, kind, message)
	return nil
}

// notifyElementWarning notifies the subscribers of an array about one element, unless they were
// recently notified about the same event of any element.
func (a *applier) notifyElementWarning(array, element *pb.Job, event pb.NotifyEvent, kind pb.EndKind, message string) *pb.Fault {
	now := a.txn.TimeMS()
	isSameEvent := func(n *pb.ElementNotice) bool { return n.Event == event }
	if i := slices.IndexFunc(array.ElementNotices, isSameEvent); i >= 0 && now-array.ElementNotices[i].TimeMs < elementNoticeIntervalMS {
		return nil
	}
	subscribers := a.findSubscribers(func(d *pb.Destination) bool { return subscribesToJob(d, array, event) })
	if len(subscribers) == 0 {
		return nil
	}
	message = a.txn.Textf("%s; for the next hour, array %s does not report this event for its other jobs", message, array.Id)
	a.addJobNotifications(subscribers, element, event, kind, message)
	next := state.CopyJob(array)
	next.ElementNotices = slices.DeleteFunc(slices.Clone(array.ElementNotices), isSameEvent)
	next.ElementNotices = append(next.ElementNotices, &pb.ElementNotice{Event: event, TimeMs: now})
	return a.txn.PutJob(next)
}

// notifyJobEvent notifies the destinations that subscribe to a job's own event.
func (a *applier) notifyJobEvent(job *pb.Job, event pb.NotifyEvent, kind pb.EndKind, message string) {
	if a.txn.DestinationCount() == 0 || !a.sendsNotifications(job) {
		return
	}
	subscribers := a.findSubscribers(func(d *pb.Destination) bool { return subscribesToJob(d, job, event) })
	a.addJobNotifications(subscribers, job, event, kind, message)
}

// addJobNotifications adds one notification about a job for each subscriber.
func (a *applier) addJobNotifications(subscribers []*pb.Destination, job *pb.Job, event pb.NotifyEvent, kind pb.EndKind, message string) {
	if len(subscribers) == 0 {
		return
	}
	subject := &pb.NotifiedJob{Id: job.Id, Queue: state.JobQueue(job.Spec), User: job.User, State: job.State, EndKind: kind, ExitCode: job.ExitCode,
		Array: summarizeArray(job)}
	for _, d := range subscribers {
		a.txn.AddNotification(&pb.Notification{User: d.User, Destination: d.Name, Event: event, Message: truncateText(message), Job: subject})
	}
}

// summarizeArray returns the summary of a finished array job, or nil for any other job.
func summarizeArray(job *pb.Job) *pb.ArraySummary {
	if job.Spec.GetArray() == nil {
		return nil
	}
	return &pb.ArraySummary{
		Total:     job.Copies,
		Succeeded: job.Copies - job.CopiesFailed,
		Failed:    job.CopiesFailed - job.CopiesSkipped,
		Skipped:   job.CopiesSkipped,
	}
}

// sendsNotifications reports whether a job has events of its own. Array elements, replicas, spares
// and environment builds are parts of another job. The runs of a cron job are not.
func (a *applier) sendsNotifications(job *pb.Job) bool {
	switch owner := state.JobOwner(job); owner.Relation {
	case state.Spare:
		return false
	case state.Child:
		return a.txn.Job(owner.JobID).GetSpec().GetCron() != nil
	}
	return !a.isEnvironmentBuild(job.GetSpec())
}

// isEnvironmentBuild reports whether a job's only outputs are a Python environment and its wheels.
func (a *applier) isEnvironmentBuild(spec *pb.JobSpec) bool {
	roles := spec.GetRoles()
	if len(roles) != 1 {
		return false
	}
	outputs := roles[0].Outputs
	if len(outputs) == 2 && outputs[1].GetPath() == taskconventions.WheelsDir && a.txn.Supports(stateversion.StoredWheels) {
		outputs = outputs[:1]
	}
	return len(outputs) == 1 && outputs[0].GetPath() == taskconventions.EnvironmentDir
}

// subscribesToJob reports whether the job names d for the event, or d subscribes to the event for
// the job's owner or queue.
func subscribesToJob(d *pb.Destination, job *pb.Job, event pb.NotifyEvent) bool {
	if own := job.Spec.GetNotify(); own != nil && d.User == job.User && d.Name == own.Destination {
		if includesEvent(own.Events, event) || len(own.Events) == 0 && coversEvent(pb.NotifyEvent_NOTIFY_EVENT_FINISHED, event) {
			return true
		}
	}
	switch {
	case !includesEvent(d.Events, event):
		return false
	case d.Queue == "":
		return d.User == job.User
	}
	return d.Queue == access.RootQueue || state.IsQueueWithin(state.JobQueue(job.Spec), d.Queue)
}

// coversEvent reports whether a subscription to the event subscribed includes event. A crash loop
// counts as a failure, because a service restarts its replicas forever instead of failing.
func coversEvent(subscribed, event pb.NotifyEvent) bool {
	switch {
	case subscribed == event:
		return true
	case event == pb.NotifyEvent_NOTIFY_EVENT_CRASHING:
		return coversEvent(subscribed, pb.NotifyEvent_NOTIFY_EVENT_FAILED)
	}
	return subscribed == pb.NotifyEvent_NOTIFY_EVENT_FINISHED && event == pb.NotifyEvent_NOTIFY_EVENT_FAILED
}

func includesEvent(events []pb.NotifyEvent, event pb.NotifyEvent) bool {
	return slices.ContainsFunc(events, func(subscribed pb.NotifyEvent) bool { return coversEvent(subscribed, event) })
}

func (a *applier) findSubscribers(subscribes func(*pb.Destination) bool) (found []*pb.Destination) {
	for d := range a.txn.Destinations() {
		if subscribes(d) {
			found = append(found, d)
		}
	}
	return found
}

// notifyNodeChange notifies the subscribers of unhealthy nodes if n has a problem that old did not
// have. old is nil for a new node.
func (a *applier) notifyNodeChange(old, n *pb.Node) {
	if a.txn.DestinationCount() == 0 {
		return
	}
	problems := a.newNodeProblems(old, n)
	if len(problems) == 0 {
		return
	}
	const event = pb.NotifyEvent_NOTIFY_EVENT_UNHEALTHY
	message := truncateText(strings.Join(problems, "; "))
	for _, d := range a.findSubscribers(func(d *pb.Destination) bool { return includesEvent(d.Events, event) }) {
		a.txn.AddNotification(&pb.Notification{User: d.User, Destination: d.Name, Event: event, Message: message, Node: n.Name})
	}
}

func (a *applier) newNodeProblems(old, n *pb.Node) (problems []string) {
	const ready = pb.NodeState_NODE_STATE_READY
	if old.GetState() == ready && n.State != ready && n.Drain == nil { // a drained node is expected to go down
		problems = append(problems, a.txn.Text("the node is unreachable"))
	}
	if n.Unfit != "" && old.GetUnfit() == "" {
		problems = append(problems, a.txn.Textf("the node is unschedulable: %s", n.Unfit))
	}
	if n.HookFailure != nil && old.GetHookFailure() == nil {
		problems = append(problems, n.HookFailure.Message)
	}
	for _, d := range n.Devices {
		wasBroken := func(o *pb.Device) bool { return o.Id == d.Id && isDeviceBroken(o) }
		if !isDeviceBroken(d) || slices.ContainsFunc(old.GetDevices(), wasBroken) {
			continue
		}
		problem := a.txn.Textf("the health of device %s is %s", d.Id, state.EnumText(d.Health))
		if d.Reason != "" {
			problem += ": " + d.Reason
		}
		problems = append(problems, problem)
	}
	// A missing device without an allocation leaves the record. Partitioning replaces a GPU with MIG
	// slices and back, which is not a problem.
	for _, o := range old.GetDevices() {
		isPresent := func(d *pb.Device) bool { return d.Id == o.Id || d.Parent == o.Id }
		if o.Parent == "" && !isDeviceBroken(o) && !slices.ContainsFunc(n.Devices, isPresent) {
			problems = append(problems, a.txn.Textf("device %s is missing", o.Id))
		}
	}
	return problems
}

func isDeviceBroken(d *pb.Device) bool {
	return d.Health == pb.DeviceHealth_DEVICE_HEALTH_FAILED || d.Health == pb.DeviceHealth_DEVICE_HEALTH_GONE
}
