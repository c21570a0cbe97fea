package jobview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/proto/util/humanize"
)

// This file formats jobs as text. The functions return strings and print nothing.

// JobStateName returns a job's state in lowercase, such as "running".
func JobStateName(j *pb.Job) string {
	return clibase.EnumDisplayName(j.GetState().String(), "JOB_STATE_")
}

// CountJobTasks returns the number of running tasks and the total number of tasks. For an elastic
// job, the total is the size of the current attempt, or the maximum size while the job is pending.
func CountJobTasks(v *pb.JobView) (running, all int) {
	for i, r := range v.GetJob().GetSpec().GetRoles() {
		all += int(roleTaskCount(v, i, r))
	}
	for _, t := range v.Tasks {
		if t.State == pb.TaskState_TASK_STATE_RUNNING {
			running++
		}
	}
	return running, all
}

// roleTaskCount returns the number of tasks in a role. The count of the current attempt overrides
// the count in the spec.
func roleTaskCount(v *pb.JobView, role int, r *pb.RoleSpec) int32 {
	isPending := v.GetJob().GetState() == pb.JobState_JOB_STATE_PENDING
	if counts := v.GetAttempt().GetCounts(); !isPending && role < len(counts) {
		return counts[role]
	}
	return r.GetCount()
}

// FormatJobGPUs formats the GPUs that a job requests or uses, such as "8" or "0.5". A pending
// elastic job shows a range ("2..8"), and a job without GPUs shows "-". An array or a service shows
// what its children have allocated, or else the GPUs for each child.
func FormatJobGPUs(v *pb.JobView) string {
	low, high := int64(0), int64(0)
	isPending := v.GetJob().GetState() == pb.JobState_JOB_STATE_PENDING
	for i, r := range v.GetJob().GetSpec().GetRoles() {
		each := int64(r.GetResources().GetGpus()) * 1000
		if share := int64(r.GetResources().GetGpuShareMilli()); share > 0 {
			each = each / 1000 * share
		}
		n := int64(roleTaskCount(v, i, r))
		high += n * each
		if isPending && r.GetCountMin() > 0 {
			n = int64(r.GetCountMin())
		}
		low += n * each
	}
	if allocated := v.GetJob().GetAllocated(); allocated != nil && !isPending {
		high = int64(allocated.Gpus) * 1000
		low = high
	}
	switch {
	case high == 0 && v.GetChildrenGpuMilli() == 0:
		return "-"
	case v.ChildrenGpuMilli > 0:
		return clibase.FormatMilli(v.ChildrenGpuMilli)
	case v.GetJob().GetSpec().GetArray() != nil || v.GetJob().GetServing() != nil:
		return clibase.FormatMilli(high) + " each"
	case low < high:
		return clibase.FormatMilli(low) + ".." + clibase.FormatMilli(high)
	}
	return clibase.FormatMilli(high)
}

// LowestRankProgress returns the progress of the lowest rank that has reported a step or a metric,
// or nil. Entries that contain only measured resource usage are skipped.
func LowestRankProgress(v *pb.JobView) *pb.Progress {
	var first *pb.Progress
	for _, p := range v.Progress {
		reported := p.Step != 0 || p.Steps != 0 || len(p.Values) > 0
		if reported && (first == nil || p.Rank < first.Rank) {
			first = p
		}
	}
	return first
}

// FormatJobProgress formats progress compactly, such as "30% loss 1.83" or "step 120 loss 1.83".
func FormatJobProgress(v *pb.JobView) string {
	p := LowestRankProgress(v)
	if p == nil || (p.Step == 0 && p.Steps == 0) {
		return "-"
	}
	text := fmt.Sprintf("step %d", p.Step)
	if p.Steps > 0 {
		text = fmt.Sprintf("%d%%", 100*min(p.Step, p.Steps)/p.Steps)
	}
	if value := runmetrics.Find(p.Metrics, "loss").GetNonFinite(); value != "" {
		text += " loss " + value
	} else if loss, reported := p.Values["loss"]; reported {
		text += " loss " + clibase.FormatMetricValue(loss)
	}
	return text
}

// FormatProgressCell returns a progress bar if the output is a terminal and the job is unfinished
// with a known step count. Otherwise it returns text.
func FormatProgressCell(a *clibase.App, v *pb.JobView, text string) string {
	p := LowestRankProgress(v)
	if !a.OutTTY || p == nil || p.Steps <= 0 || client.Finished(v.GetJob().GetState()) {
		return text
	}
	return fmt.Sprintf("%s %d%%", clibase.RenderGauge(p.Step, p.Steps), 100*min(max(p.Step, 0), p.Steps)/p.Steps)
}

const maxNamedJobNodes = 2 // a job on more nodes shows only the node count

// FormatLocationOrReason returns the nodes of a running job, the reason for a pending job, or the
// outcome of a finished job.
func FormatLocationOrReason(v *pb.JobView, nodeNames map[string]string) string {
	job := v.GetJob()
	switch {
	case job.GetState() == pb.JobState_JOB_STATE_PENDING:
		return cmp.Or(v.WaitingReason, job.GetReason(), "waiting to be scheduled")
	case client.Finished(job.GetState()):
		return FormatJobOutcome(job)
	case v.WaitingReason != "":
		return v.WaitingReason
	}
	var nodes []string
	for _, t := range v.Tasks {
		name := cmp.Or(nodeNames[t.NodeId], t.NodeId)
		if !slices.Contains(nodes, name) {
			nodes = append(nodes, name)
		}
	}
	if len(nodes) > maxNamedJobNodes {
		return humanize.Plural(len(nodes), "node")
	}
	return strings.Join(nodes, ", ")
}

// FormatJobOutcome describes how a finished job ended.
func FormatJobOutcome(job *pb.Job) string {
	if job.State == pb.JobState_JOB_STATE_SUCCEEDED {
		return "took " + clibase.FormatDuration(JobDuration(job)) + FormatUnsavedOutputs(job)
	}
	if job.Reason != "" {
		return job.Reason
	}
	if job.State == pb.JobState_JOB_STATE_FAILED {
		return fmt.Sprintf("exit code %d", job.ExitCode)
	}
	return "stopped"
}

// FormatUnsavedOutputs returns a suffix that lists the outputs that could not be saved as
// artifacts, or "" if there are none.
func FormatUnsavedOutputs(job *pb.Job) string {
	if job.GetUnkept() == "" {
		return ""
	}
	return "; " + clibase.SanitizeLine(job.Unkept)
}

// FormatFilesNotice returns a suffix that describes the written files that the cluster could not store,
// or "" if there are none.
func FormatFilesNotice(job *pb.Job) string {
	if job.GetFilesNotice() == "" {
		return ""
	}
	return "; " + clibase.SanitizeLine(job.FilesNotice)
}

// JobDuration returns the time from the job's start to its end. For a job that never started, it
// measures from submission.
func JobDuration(job *pb.Job) time.Duration {
	from := job.StartedMs
	if from == 0 {
		from = job.SubmittedMs
	}
	return time.Duration(max(job.FinishedMs-from, 0)) * time.Millisecond
}

// JobExitCode returns the exit code for `run --wait`. The code is the job's own where possible, and
// is 0 only if the job succeeded.
func JobExitCode(job *pb.Job) int {
	switch {
	case job.GetState() == pb.JobState_JOB_STATE_SUCCEEDED:
		return clibase.ExitOK
	case job.GetExitCode() > 0 && job.GetExitCode() < 256:
		return int(job.GetExitCode())
	}
	return clibase.ExitFailed
}

// FormatStep returns text such as "step 120/400".
func FormatStep(p *pb.Progress) string {
	if p.Steps > 0 {
		return fmt.Sprintf("step %d/%d", p.Step, p.Steps)
	}
	return fmt.Sprintf("step %d", p.Step)
}

// IsSweep reports whether a job is an array with parameters.
func IsSweep(spec *pb.JobSpec) bool { return len(spec.GetArray().GetParameters()) > 0 }
