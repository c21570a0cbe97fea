package api

import (
	"fmt"
	"slices"
	"testing"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// TestSlurmFilterFollowsJobsIntoArchive lists the elements of an array in pages, while they change
// their states and move to the archive.
func TestSlurmFilterFollowsJobsIntoArchive(t *testing.T) {
	r := newFakeCluster(t)
	r.attachArchive()
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.registerNode(testNode, "a", "127.0.0.1:1", 0)
	for i := range 40 { // more than the first limit of the index lookup
		r.submitJob(fmt.Sprint("other", i), 1)
	}
	spec := simpleSpec("sweep", 1)
	spec.Array = &pb.ArraySpec{Count: 3}
	array := r.applyCommands(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "bob"}}})[0].JobId
	first, second, third := array+"_0", array+"_1", array+"_2"
	check := func(all bool, f *pb.SlurmJobFilter, want ...string) {
		t.Helper()
		views, err := client.AllJobs(testContext(t), api.ListJobs, &pb.ListJobsRequest{All: all, Limit: 2, Slurm: f})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, v := range views {
			got = append(got, v.Job.Id)
		}
		if !slices.Equal(got, want) {
			t.Errorf("ListJobs(all: %t, %v) = %q, want %q", all, f, got, want)
		}
	}
	ofBob := &pb.SlurmJobFilter{Users: []string{"bob"}}
	pendingOfBob := &pb.SlurmJobFilter{Users: []string{"bob"}, States: []string{"PENDING"}}
	onNode := &pb.SlurmJobFilter{Nodes: []string{"a"}}

	check(false, ofBob, array, first, second, array, third)
	check(false, onNode)

	r.placeJob(second, testNode)
	check(false, pendingOfBob, array, first, third)
	check(false, onNode, array, second)

	r.reportAllTaskStates(second, testNode, pb.TaskState_TASK_STATE_SUCCEEDED)
	check(false, onNode)
	check(true, onNode, array, second)
	check(true, ofBob, array, first, second, array, third)

	r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: array}}})
	r.collectFinishedJobs()
	if r.f.State().Job(array) != nil {
		t.Fatalf("job %s is still in the state, want it in the archive", array)
	}
	check(false, ofBob)
	check(true, onNode, array, second)
	check(true, &pb.SlurmJobFilter{States: []string{"CANCELLED"}}, array, first, third)
}
