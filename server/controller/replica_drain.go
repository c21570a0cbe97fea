package controller

import (
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// This file drains the requests of a service replica that is evicted or stopped by a user, by
// delaying the stop that is sent to the agent. A replica that its own service removes needs no such
// delay, because that replica is retired before it is stopped.

const (
	drainPollInterval   = 250 * time.Millisecond // interval between checks for in-flight requests
	defaultDrainTimeout = 10 * time.Second       // equals the default grace period of a role
	maxDrainTimeout     = time.Minute            // the preempting job's claim lasts two minutes by default
)

// drainTracker tracks replica tasks whose stop is delayed until their in-flight requests finish.
// The zero value is empty.
type drainTracker struct {
	tasks      map[string]drainingTask // by task ID
	nextPollAt time.Duration           // time of the next check; 0 if no task is draining
}

type drainingTask struct {
	node  string
	since time.Duration
}

// shouldDelayStop reports whether a task with a stop request should keep running, because its
// replica has in-flight requests and the drain timeout has not expired. Gateways send the replica
// no new requests meanwhile. The stop signal then starts a separate grace period, but an idle
// inference engine exits immediately.
func (d *drainTracker) shouldDelayStop(st *state.State, traffic *serving.TrafficTable, t *pb.Task, now time.Duration) bool {
	if !needsDrain(st, t) {
		delete(d.tasks, t.Id)
		return false
	}
	l, known := d.tasks[t.Id]
	if !known {
		l = drainingTask{node: t.NodeId, since: now}
		if d.tasks == nil {
			d.tasks = map[string]drainingTask{}
		}
		d.tasks[t.Id] = l
	}
	first := st.Task(state.TaskID(t.JobId, t.Epoch, 0))
	if now-l.since >= drainTimeout(st.Job(t.JobId)) || traffic.IsReplicaDrained(t.JobId, first.ModifyIndex, now) {
		return false // keep the entry, so that the drain timeout does not restart
	}
	d.nextPollAt = now + drainPollInterval
	return true
}

// needsDrain reports whether a running task belongs to a ready replica that was evicted, or was
// stopped without being retired first.
func needsDrain(st *state.State, t *pb.Task) bool {
	job := st.Job(t.GetJobId())
	if t.GetDesired() != pb.TaskDesired_TASK_DESIRED_STOP || t.State != pb.TaskState_TASK_STATE_RUNNING || !state.IsReplica(job) ||
		st.Job(job.Parent).GetState() != pb.JobState_JOB_STATE_RUNNING {
		return false
	}
	first := st.Task(state.TaskID(t.JobId, t.Epoch, 0))
	asked := st.Attempt(t.JobId, t.Epoch).GetPreempted() || job.StopRequested && job.Replica.GetRetireMs() == 0
	return asked && first.GetReady() && first.GetState() == pb.TaskState_TASK_STATE_RUNNING
}

func drainTimeout(job *pb.Job) time.Duration {
	if roles := job.GetSpec().GetRoles(); len(roles) > 0 && roles[0].GraceMs > 0 {
		return min(time.Duration(roles[0].GraceMs)*time.Millisecond, maxDrainTimeout)
	}
	return defaultDrainTimeout
}

// nextPollTime returns the time of the next drain check, or 0 if no task is draining.
func (d *drainTracker) nextPollTime() time.Duration { return d.nextPollAt }

// nodesToPoll returns the nodes with draining tasks if a check is due, and drops tasks that no
// longer need draining.
func (d *drainTracker) nodesToPoll(st *state.State, now time.Duration) []string {
	if d.nextPollAt == 0 || now < d.nextPollAt {
		return nil
	}
	d.nextPollAt = 0
	maps.DeleteFunc(d.tasks, func(id string, _ drainingTask) bool { return !needsDrain(st, st.Task(id)) })
	var nodes []string
	for _, l := range d.tasks { // unordered: sorted below
		nodes = append(nodes, l.node)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// countNodesFreedBy returns the number of nodes that would be empty without a job. Empty nodes are
// valuable because large jobs need whole nodes.
func countNodesFreedBy(st *state.State, jobID string) int {
	n := 0
	seen := ""
	for t := range st.JobTasks(jobID, st.Job(jobID).GetEpoch()) {
		if t.NodeId == seen {
			continue
		}
		seen = t.NodeId
		alone := true
		for other := range st.NodeTasks(t.NodeId) {
			alone = alone && other.JobId == jobID
		}
		if alone {
			n++
		}
	}
	return n
}
