package api

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

func TestJobListsItsServicesInAnyOrderOfArchiving(t *testing.T) {
	const file = `{name: rl, command: "true", services: [{name: rollout, command: serve}, {name: reward, command: serve}]}`
	want := []string{"rl-rollout-1", "rl-reward-1"}
	r := newFakeCluster(t)
	r.attachArchive()
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	spec, err := jobspec.Parse("rl", []byte(file))
	if err != nil {
		t.Fatal(err)
	}
	r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "jane"}}})
	r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: "rl-1"}}})
	for _, id := range []string{r.submitAndStopJob("other"), "rl-rollout-1_0", "rl-rollout-1", "rl-1", "rl-reward-1_0", "rl-reward-1"} {
		r.mustApply(&pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{JobIds: []string{id}}}})
		if r.f.State().Job(id) != nil {
			t.Fatalf("%s is still in the state, want it archived", id)
		}
		view, err := api.GetJob(testContext(t), &pb.GetJobRequest{JobId: "rl-1"})
		if err != nil || !slices.Equal(view.ServiceIds, want) {
			t.Errorf("after archiving %s, the services are %v (error: %v), want %v", id, view.GetServiceIds(), err, want)
		}
	}
}
