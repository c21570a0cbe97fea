package jobreport

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file explains the state of a job that is not pending: where the job runs, any warnings from
// agents, and how the job ended.

const maxNodesInReason = 3 // with more nodes, only the count is shown

// ExplainJobState sets the reason, remedy and details in x for a job that is not pending.
// lastProbe describes the probe that keeps a replica from being ready, and may be empty.
func ExplainJobState(st *state.State, job *pb.Job, lastProbe string, x *pb.Explanation) {
	total, running, ended, unreachable := 0, 0, 0, 0
	for task := range st.JobTasks(job.Id, job.Epoch) {
		total++
		switch {
		case task.State == pb.TaskState_TASK_STATE_RUNNING:
			running++
		case task.State != pb.TaskState_TASK_STATE_ASSIGNED:
			ended++
		}
		if n := st.Node(task.NodeId); n != nil && n.State != pb.NodeState_NODE_STATE_READY {
			unreachable++
		}
	}
	x.Reason = job.Reason
	switch job.State {
	case pb.JobState_JOB_STATE_RUNNING:
		x.Reason = runningReason(st, job, running+ended, total) + replicaReadinessSuffix(job.Replica, lastProbe)
		if unreachable > 0 {
			x.Details = append(x.Details, fmt.Sprintf("%s on unreachable nodes and not yet considered lost", humanize.AppendIsOrAre(humanize.Plural(unreachable, "task"))))
		}
	case pb.JobState_JOB_STATE_STOPPING:
		if x.Reason == "" {
			x.Reason = "the job's tasks are being stopped"
		}
		x.Remedy = "no action is needed; the tasks have until the end of their grace period to exit"
		x.Details = append(x.Details, fmt.Sprintf("%d of %d tasks have exited", ended, total))
	default:
		if x.Reason == "" {
			x.Reason = finishedReason(job)
		}
		x.Remedy = continueHint(st, job)
	}
}

// continueHint returns the command that continues an interrupted job from its checkpoint. It returns
// "" if the job has no checkpoint, or if the job would only fail again.
func continueHint(st *state.State, job *pb.Job) string {
	switch kind := job.EndReason.GetKind(); {
	case job.State == pb.JobState_JOB_STATE_SUCCEEDED, state.JobOwner(job).Relation == state.Spare:
		return ""
	case kind == pb.EndKind_END_KIND_DIVERGED, compat.IsTaskFailure(kind), job.EndReason == nil && !job.StopRequested:
		return ""
	}
	step := state.NewestUsableStep(st.SavedSteps(job.Id))
	if step == nil {
		return ""
	}
	hint := fmt.Sprintf("to continue from the checkpoint at step %d, run: llmos run --continue %s", step.Step, job.Id)
	return hint + timeLimitHint(job)
}

// timeLimitHint returns a suffix for a command that continues a job, or "" if the job has not reached its time limit.
func timeLimitHint(job *pb.Job) string {
	if job.EndReason.GetKind() != pb.EndKind_END_KIND_TIME_LIMIT {
		return ""
	}
	return "; to change the time limit, add --time-limit DURATION"
}

// FirewallHint returns a hint that names the ports a multi-node job needs open, because a firewall
// between nodes looks like a bug in the user's program. It returns "" for a single-node job.
func FirewallHint(st *state.State, job *pb.Job) string {
	first, multiNode := "", false
	low, high := int32(0), int32(0)
	for task := range st.JobTasks(job.Id, job.Epoch) {
		if first == "" {
			first = task.NodeId
		}
		multiNode = multiNode || task.NodeId != first
		if n := st.Node(task.NodeId); n != nil && (low == 0 || n.PortMin < low) {
			low = n.PortMin
		}
		high = max(high, st.Node(task.NodeId).GetPortMax())
	}
	if !multiNode || low == 0 {
		return ""
	}
	return fmt.Sprintf("if the ranks could not connect to each other, allow TCP ports %d to %d between the hosts in their firewalls", low, high)
}

// replicaReadinessSuffix returns text that explains why a replica is not accepting new requests. It
// returns "" for a ready replica and for other jobs.
func replicaReadinessSuffix(r *pb.ReplicaStatus, lastProbe string) string {
	switch {
	case r.GetRetireMs() > 0 && lastProbe != "":
		return "; the replica accepts no new requests: " + r.Reason + "; " + lastProbe
	case r.GetRetireMs() > 0:
		return "; the replica accepts no new requests: " + r.Reason
	case r == nil || r.Ready:
		return ""
	case r.Reason == "" && lastProbe == "":
		return "; the replica is not ready yet"
	}
	return "; the replica is not ready: " + cmp.Or(lastProbe, r.Reason)
}

// runningReason describes how many tasks have started and on which nodes. For an elastic job, it
// adds the maximum task count.
func runningReason(st *state.State, job *pb.Job, started, total int) string {
	var names []string
	for task := range st.JobTasks(job.Id, job.Epoch) {
		name := task.NodeId
		if n := st.Node(task.NodeId); n != nil {
			name = n.Name
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	where := strings.Join(names, ", ")
	if len(names) > maxNodesInReason {
		where = fmt.Sprintf("%d nodes", len(names))
	}
	text := fmt.Sprintf("%d of %d tasks have started, on %s", started, total, where)
	if started == total && total == 1 {
		text = "the task is on " + where
	} else if started == total {
		text = fmt.Sprintf("all %d tasks are on %s", total, where)
	}
	limit := 0
	for _, r := range job.GetSpec().GetRoles() {
		limit += int(r.Count)
	}
	if total < limit {
		text += fmt.Sprintf("; the job is elastic and can grow to %d tasks", limit)
	}
	if n := compat.AttemptCount(job); n > 1 {
		text += fmt.Sprintf(" (attempt %d)", n)
	}
	return text
}

func finishedReason(job *pb.Job) string {
	switch job.State {
	case pb.JobState_JOB_STATE_SUCCEEDED:
		return "all tasks exited with code 0"
	case pb.JobState_JOB_STATE_FAILED:
		return fmt.Sprintf("exited with code %d", job.ExitCode)
	case pb.JobState_JOB_STATE_CANCELLED:
		return "stopped on request"
	}
	return ""
}

// FirstTaskWarning returns the first agent warning in progress, such as a task waiting for a
// registry, or "" if there is none.
func FirstTaskWarning(progress []*pb.Progress) string {
	for _, p := range progress {
		if p.GetWarning() != "" {
			return fmt.Sprintf("rank %d: %s", p.Rank, p.Warning)
		}
	}
	return ""
}
