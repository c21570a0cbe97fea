package cli

import (
	"context"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// completeActiveJobs returns the unfinished jobs, with running jobs first.
func completeActiveJobs(ctx context.Context, c pb.ClusterServiceClient, prefix string) []string {
	req := &pb.ListJobsRequest{Limit: maxActiveJobCompletions, Gathered: true, Brief: true, StoredOnly: true, Name: jobNameFromIDPrefix(prefix)}
	resp, err := c.ListJobs(ctx, req)
	if err != nil {
		return nil
	}
	if resp.More && len(resp.Jobs) > 0 { // add the running jobs behind a backlog
		req.After = resp.Jobs[len(resp.Jobs)-1].GetJob().GetId()
		req.State = jobview.StartedJobStates
		started, _ := c.ListJobs(ctx, req) // the first page is still useful after an error
		resp.Jobs = slices.Concat(resp.Jobs, started.GetJobs())
	}
	var running, others []string
	for i := len(resp.Jobs) - 1; i >= 0; i-- { // newest first
		if name, state := formatJobCompletion(resp.Jobs[i]); state == pb.JobState_JOB_STATE_RUNNING {
			running = append(running, name)
		} else {
			others = append(others, name)
		}
	}
	return append(running, others...)
}

// completeJobs returns the unfinished jobs, followed by the most recent finished jobs.
func completeJobs(ctx context.Context, c pb.ClusterServiceClient, prefix string) []string {
	all := completeActiveJobs(ctx, c, prefix)
	resp, err := c.ListJobs(ctx, &pb.ListJobsRequest{Limit: maxFinishedJobCompletions, Gathered: true, Brief: true, All: true, Newest: true, Name: jobNameFromIDPrefix(prefix),
		State: []pb.JobState{pb.JobState_JOB_STATE_SUCCEEDED, pb.JobState_JOB_STATE_FAILED, pb.JobState_JOB_STATE_CANCELLED}})
	if err != nil {
		return all
	}
	for i := len(resp.Jobs) - 1; i >= 0; i-- {
		name, _ := formatJobCompletion(resp.Jobs[i])
		all = append(all, name)
	}
	return all
}

// jobNameFromIDPrefix returns the name part of a partial job ID, such as "train" for "train-1".
func jobNameFromIDPrefix(prefix string) string {
	if i := strings.LastIndexByte(prefix, '-'); i >= 0 {
		return prefix[:i]
	}
	return prefix
}

// formatJobCompletion returns the job's completion candidate and state. The description includes
// the submission time because zsh groups candidates with equal descriptions, which changes their
// order.
func formatJobCompletion(v *pb.JobView) (string, pb.JobState) {
	job := v.GetJob()
	text := job.GetId() + "\t" + strings.ToLower(strings.TrimPrefix(job.GetState().String(), "JOB_STATE_"))
	if job.GetSubmittedMs() > 0 {
		text += ", submitted " + time.UnixMilli(job.SubmittedMs).Format(time.DateTime)
	}
	return text, job.GetState()
}

func completeServices(ctx context.Context, c pb.ClusterServiceClient, prefix string) (all []string) {
	req := &pb.ListJobsRequest{State: jobview.StartedJobStates, Gathered: true, Brief: true, StoredOnly: true,
		Name: jobNameFromIDPrefix(prefix)}
	jobs, err := client.AllJobs(ctx, c.ListJobs, req)
	if err != nil {
		return nil
	}
	for _, v := range jobs {
		if job := v.GetJob(); job.GetSpec().GetKind() == pb.JobKind_JOB_KIND_SERVICE && job.GetParent() == "" {
			all = append(all, job.GetSpec().GetName())
		}
	}
	return all
}

func completeNodes(ctx context.Context, c pb.ClusterServiceClient, _ string) (all []string) {
	resp, err := c.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return nil
	}
	for _, n := range resp.Nodes {
		all = append(all, n.GetNode().GetName())
	}
	return all
}

func completeQueues(ctx context.Context, c pb.ClusterServiceClient, _ string) (all []string) {
	resp, err := c.ListQueues(ctx, &pb.ListQueuesRequest{Stale: true})
	if err != nil {
		return nil
	}
	for _, q := range resp.Queues {
		all = append(all, q.GetQueue().GetName())
	}
	return all
}

func completeArtifacts(ctx context.Context, c pb.ClusterServiceClient, prefix string) (all []string) {
	// The list is sorted by name, so start the page shortly before the prefix.
	_, lastSize := utf8.DecodeLastRuneInString(prefix)
	after := prefix[:len(prefix)-lastSize]
	resp, err := c.ListArtifacts(ctx, &pb.ListArtifactsRequest{Stale: true, Limit: maxArtifactCompletions, After: after})
	if err != nil {
		return nil
	}
	for _, a := range resp.Artifacts {
		all = append(all, a.GetArtifact().GetName())
	}
	return all
}
