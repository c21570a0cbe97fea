package cluster_test

import (
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
)

// TestFollowerServesEveryRequestType sends each type of request to a follower, without retries.
func TestFollowerServesEveryRequestType(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	agent := c.Agent("node", 4, 0).Connect()
	leader := c.Leader()
	follower := followers(c, leader)[0]
	api, ctx := c.API(follower), c.Context()
	must := func(what string, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s through a follower failed: %v", what, err)
		}
	}
	made, err := api.SubmitJob(ctx, newSubmitRequest("r-1", newJobSpec("one", 1, 1, 0)))
	must("submit", err)
	// The follower forwards the read to the leader, so the client sees its own write even if the
	// follower lags.
	got, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: "one"})
	must("get", err)
	if got.Job.Id != made.JobId || got.Job.User == "" {
		t.Errorf("GetJob() returned %v, want the submitted job with its user", got.Job)
	}
	watch, err := api.WatchJob(ctx, &pb.WatchJobRequest{JobId: made.JobId})
	must("watch", err)
	_, err = watch.Recv()
	must("watch", err)
	agent.Report(cluster.NewReport(agent.AwaitAssignment(made.JobId, toRun).Task, succeeded))
	for last := (*pb.JobView)(nil); last.GetJob().GetState() != pb.JobState_JOB_STATE_SUCCEEDED; {
		last, err = watch.Recv()
		must("watch to the end", err)
	}
	list, err := api.ListJobs(ctx, &pb.ListJobsRequest{All: true})
	must("list", err)
	nodes, err := api.ListNodes(ctx, &pb.ListNodesRequest{})
	must("list nodes", err)
	if len(list.Jobs) != 1 || len(nodes.Nodes) != 1 {
		t.Errorf("the follower listed %d jobs and %d nodes, want 1 and 1", len(list.Jobs), len(nodes.Nodes))
	}
	big, err := api.SubmitJob(ctx, newSubmitRequest("r-2", newJobSpec("big", 5, 1, 0)))
	must("submit", err)
	why, err := api.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: big.JobId})
	must("explain", err)
	if why.Reason == "" {
		t.Error("ExplainJob() through a follower returned no pending reason, want one")
	}
	_, err = api.StopJob(ctx, &pb.StopJobRequest{JobId: big.JobId})
	must("stop", err)
	status, err := api.GetStatus(ctx, &pb.GetStatusRequest{})
	must("status", err)
	if status.ServerId != leader.ServerID() || status.LeaderId != leader.ServerID() || status.InvariantFault != "" {
		t.Errorf("GetStatus() through a follower returned %v, want the leader's status without an invariant violation", status)
	}
	local, err := api.GetStatus(ctx, &pb.GetStatusRequest{Local: true})
	must("local status", err)
	if local.ServerId != follower.ServerID() {
		t.Errorf("GetStatus(Local) returned the status of server %s, want the follower's own status", local.ServerId)
	}
	_, err = api.CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_AGENT})
	must("make a token", err)
	_, err = api.GetJob(ctx, &pb.GetJobRequest{JobId: "nobody"})
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		t.Errorf("GetJob() of an unknown job through a follower returned %v, want ERROR_KIND_NOT_FOUND", err)
	}
}
