package jobview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

const MaxShownIndexRanges = 8 // ranges of array indices shown in a message

// StartedJobStates are the states in which a job can have tasks on nodes.
var StartedJobStates = []pb.JobState{pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_STOPPING}

// HasStarted reports whether the row's job is running or stopping. An array has the running state
// from its submission, so it counts only if one of its jobs has started.
func (r PSRow) HasStarted() bool {
	started := func(v *pb.JobView) bool { return slices.Contains(StartedJobStates, v.GetJob().GetState()) }
	if r.View.GetJob().GetSpec().GetArray() != nil {
		return r.View.CopiesRunning > 0 || slices.ContainsFunc(r.Children, started)
	}
	return started(r.View)
}

// PSRow is one row of `llmos ps`: a job, an array or a service.
type PSRow struct {
	View     *pb.JobView
	Children []*pb.JobView // array jobs or replicas, if the response included them
}

// GroupsChildren reports whether the row of job also stands for its children.
func GroupsChildren(job *pb.Job) bool { return job.GetSpec().GetArray() != nil || IsService(job) }

// GroupJobsIntoRows attaches array jobs and replicas to the row of the parent. If each is true, the
// children also get separate rows.
func GroupJobsIntoRows(views []*pb.JobView, each bool) []PSRow {
	copies := map[string][]*pb.JobView{}
	gathers := map[string]bool{}
	for _, v := range views {
		gathers[v.GetJob().GetId()] = GroupsChildren(v.GetJob())
		if parent := v.GetJob().GetParent(); parent != "" {
			copies[parent] = append(copies[parent], v)
		}
	}
	var lines []PSRow
	for _, v := range views {
		if parent := v.GetJob().GetParent(); each || parent == "" || !gathers[parent] {
			lines = append(lines, PSRow{View: v, Children: copies[v.GetJob().GetId()]})
		}
	}
	return lines
}

// FormatArrayProgress formats the finished and total job counts of an array, such as "40/100".
func FormatArrayProgress(job *pb.Job) string {
	all := max(job.GetSpec().GetArray().GetCount(), job.GetCopies())
	return fmt.Sprintf("%d/%d", job.GetCopies()-job.GetCopiesUnfinished(), all)
}

// FormatArrayStates counts an array's jobs by state, as in "10 running, 50 pending, 38
// succeeded, 2 failed".
func (r PSRow) FormatArrayStates() string {
	job := r.View.GetJob()
	if client.Finished(job.GetState()) && job.GetCopiesFailed() == 0 {
		return FormatJobOutcome(job)
	}
	running := int(r.View.GetCopiesRunning())
	for _, c := range r.Children { // a response either lists the children or counts them
		if s := c.GetJob().GetState(); s == pb.JobState_JOB_STATE_RUNNING || s == pb.JobState_JOB_STATE_STOPPING {
			running++
		}
	}
	text := ""
	add := func(n int, what string) {
		if n > 0 {
			text += fmt.Sprintf(", %d %s", n, what)
		}
	}
	unfinished := int(job.GetCopiesUnfinished())
	add(running, "running")
	add(unfinished-running, "pending")
	add(int(job.GetCopies()-job.GetCopiesUnfinished()-job.GetCopiesFailed()), "succeeded")
	add(int(job.GetCopiesFailed()), "failed")
	if text == "" {
		return cmp.Or(job.GetReason(), "creating the array jobs")
	}
	if array := job.GetSpec().GetArray(); array.GetIndices() != "" {
		text += "; indices " + indices.Of(array).Text(MaxShownIndexRanges)
	}
	return text[2:]
}

// ServiceStateName returns the state shown for a service: ready, starting, unready, sleeping, or
// the job state if the service is not running.
func (r PSRow) ServiceStateName(s replicaCounts) string {
	job := r.View.GetJob()
	switch wanted := int(job.GetServing().GetReplicas()); {
	case job.GetState() != pb.JobState_JOB_STATE_RUNNING:
		return JobStateName(job)
	case wanted == 0 && s.Ready == 0:
		return "sleeping"
	case s.Ready >= wanted:
		return "ready"
	case s.unready > 0 && s.starting+s.pending == 0:
		return "unready"
	}
	return "starting"
}

// FormatServiceGPUs formats the total GPUs allocated to a service's replicas, or "-" for none.
func (r PSRow) FormatServiceGPUs() string {
	held := int64(0)
	for _, v := range r.Children {
		for _, alloc := range v.Allocations {
			for _, d := range alloc.GetDevices() {
				held += int64(d.GetShareMilli())
			}
		}
	}
	if held == 0 {
		return "-"
	}
	return clibase.FormatMilli(held)
}

// FormatServiceStatus summarizes a service's revision, rollout and unready replicas for `llmos ps`.
func (r PSRow) FormatServiceStatus(s replicaCounts) string {
	job := r.View.GetJob()
	if client.Finished(job.GetState()) {
		return FormatJobOutcome(job)
	}
	status := job.GetServing()
	parts := []string{fmt.Sprintf("revision %d", status.GetRevision())}
	switch status.GetRollout() {
	case pb.RolloutState_ROLLOUT_STATE_CANARY:
		parts[0] += " (canary)"
	case pb.RolloutState_ROLLOUT_STATE_ROLLING:
		parts[0] += " (rolling out)"
	}
	if owner := status.GetOwner(); owner != nil {
		parts[0] = "service of " + owner.JobId
	}
	if v := status.GetWeights().GetCurrent(); v != nil && job.Spec.GetService().GetWeights() != nil {
		parts = append(parts, fmt.Sprintf("weights version %d", v.Number))
	}
	if w := status.GetWeights(); w.GetRejectedReason() != "" {
		parts = append(parts, fmt.Sprintf("version %d rejected", w.RejectedNumber))
	}
	if status.GetReplicas() == 0 && s.Ready == 0 {
		parts = append(parts, "scaled to zero until the next request")
	}
	for _, p := range []struct {
		n    int
		what string
	}{{s.starting, "starting"}, {s.unready, "unready"}, {s.retiring, "draining"}, {s.pending, "pending"}} {
		if p.n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", p.n, p.what))
		}
	}
	text := strings.Join(parts, ", ")
	why := s.pendingReason
	if why == "" && s.Ready < int(status.GetReplicas()) {
		why = status.GetReason()
	}
	if why != "" {
		text += ": " + why
	}
	return text
}
