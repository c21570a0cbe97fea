package api

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestListJobsFiltersLiveAndArchivedJobs(t *testing.T) {
	r := newFakeCluster(t)
	r.attachArchive()
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	old := r.submitAndStopJob("train-old")
	r.collectFinishedJobs()
	submit := func(name, queue, user string) string {
		spec := simpleSpec(name, 2)
		spec.Queue = queue
		res := r.applyCommands(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: user}}})
		if res[0].Fault != nil {
			t.Fatalf("submitting a job failed: %v", res[0].Fault)
		}
		return res[0].JobId
	}
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "vision", Weight: 1}, {Name: "vision/near", Weight: 1, Parent: "vision"}, {Name: "vision/far", Weight: 1, Parent: "vision"}}}}})
	near, far, mine := submit("train-near", "vision/near", "bob"), submit("serve", "vision/far", "bob"), submit("train-mine", "", "jane")
	for _, c := range []struct {
		what string
		req  *pb.ListJobsRequest
		want []string
	}{
		{"all", &pb.ListJobsRequest{All: true}, []string{old, near, far, mine}},
		{"of a queue and below it", &pb.ListJobsRequest{Queue: "vision"}, []string{near, far}},
		{"of the queue below alone", &pb.ListJobsRequest{Queue: "vision/near"}, []string{near}},
		{"of a person", &pb.ListJobsRequest{User: "bob"}, []string{near, far}},
		{"with a part of the name", &pb.ListJobsRequest{Name: "train", All: true}, []string{old, near, mine}},
		{"that were stopped", &pb.ListJobsRequest{State: []pb.JobState{pb.JobState_JOB_STATE_CANCELLED}}, []string{old}},
		{"that wait, of a person, by name", &pb.ListJobsRequest{State: []pb.JobState{pb.JobState_JOB_STATE_PENDING}, User: "bob", Name: "er"}, []string{far}},
		{"a page of them", &pb.ListJobsRequest{Queue: "vision", Limit: 1, After: near}, []string{far}},
		{"of nobody", &pb.ListJobsRequest{User: "eve"}, nil},
	} {
		page, err := api.ListJobs(testContext(t), c.req)
		if err != nil {
			t.Fatalf("ListJobs(%s) failed: %v", c.what, err)
		}
		var got []string
		for _, v := range page.Jobs {
			got = append(got, v.Job.Id)
		}
		if !slices.Equal(got, c.want) || page.More {
			t.Errorf("ListJobs(%s) = %q with More = %v, want %q and no more pages", c.what, got, page.More, c.want)
		}
	}
}
