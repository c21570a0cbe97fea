package api

import (
	"fmt"
	"testing"

	"google.golang.org/grpc/status"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestDeniedErrorRecommendsRoleInOneQueue checks the errors for users who have the required role in
// no queue. The errors must not depend on whether the requested queue or job exists.
func TestDeniedErrorRecommendsRoleInOneQueue(t *testing.T) {
	c := newTeamCluster(t)
	job := c.mustSubmit("rita", teamJobSpec("train", "red"))
	c.setRole("bea", pb.AccessRole_ACCESS_ROLE_UNSPECIFIED, "blue")
	bea := c.clusterClient("bea")
	errOf := func(_ any, err error) error { return err }
	submit := func(user, queue string) error { return errOf(c.submitAs(user, teamJobSpec("new", queue))) }
	const anyQueue = "in at least one queue"
	for i, test := range []struct {
		err                              error
		user, action, role, scope, queue string
	}{
		{submit("bea", "blue"), "bea", "submit jobs", "member", "in queue blue", "blue"},
		{submit("bea", "missing"), "bea", "submit jobs", "member", "in queue missing", "missing"},
		{submit("bea", ""), "bea", "submit jobs", "member", anyQueue, "QUEUE"},
		{submit("bea", "/"), "bea", "submit jobs", "member", anyQueue, "QUEUE"},
		{submit("bea", "blue --queue /"), "bea", "submit jobs", "member", anyQueue, "QUEUE"},
		{submit("vera", "blue"), "vera", "submit jobs", "member", "in queue blue", "blue"},
		{errOf(bea.SubmitJobs(c.ctx, &pb.SubmitJobsRequest{Jobs: []*pb.SubmitJobRequest{{Spec: teamJobSpec("new", "blue")}}})), "bea", "submit jobs", "member", "in queue blue", "blue"},
		{errOf(bea.InspectWorkdir(c.ctx, &pb.InspectWorkdirRequest{Queue: "blue"})), "bea", "submit jobs", "member", "in queue blue", "blue"},
		{errOf(bea.ListArtifacts(c.ctx, &pb.ListArtifactsRequest{AsQueue: "blue"})), "bea", "view artifacts", "viewer", "in queue blue", "blue"},
		{errOf(bea.ListJobs(c.ctx, &pb.ListJobsRequest{})), "bea", "view jobs", "viewer", anyQueue, "QUEUE"},
		{errOf(bea.ListNodes(c.ctx, &pb.ListNodesRequest{})), "bea", "view nodes", "viewer", anyQueue, "QUEUE"},
		{errOf(bea.GetStatus(c.ctx, &pb.GetStatusRequest{})), "bea", "query the cluster", "viewer", anyQueue, "QUEUE"},
		{errOf(bea.StopJob(c.ctx, &pb.StopJobRequest{JobId: job.Id})), "bea", "stop or change jobs", "member", anyQueue, "QUEUE"},
		{errOf(bea.StopJob(c.ctx, &pb.StopJobRequest{JobId: "missing-1"})), "bea", "stop or change jobs", "member", anyQueue, "QUEUE"},
		{errOf(bea.DrainNode(c.ctx, &pb.DrainNodeRequest{})), "bea", "manage nodes", "operator", "in the whole cluster", "/"},
	} {
		contacts := "admin, nina"
		if test.role == "operator" {
			contacts = "admin"
		}
		want := fmt.Sprintf("%s is not allowed to %s: this requires the role %s %s (hint: ask %s to grant the role: llmos user role %[1]s %[3]s --queue %[6]s)",
			test.user, test.action, test.role, test.scope, contacts, test.queue)
		if fault.Kind(test.err) != denied || status.Convert(test.err).Message() != want {
			t.Errorf("case %d: the permission error is\n%v, want\n%s", i, test.err, want)
		}
	}
}
