package api

import (
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestDeleteJobsRemovesArchivedAndRecentJobs(t *testing.T) {
	r := newFakeCluster(t)
	r.attachArchive()
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	archived := r.submitAndStopJob("archived")
	kept := r.submitAndStopJob("kept")
	r.collectFinishedJobs()
	ids := []string{archived, r.submitAndStopJob("recent")}
	resp, err := api.DeleteJobs(ctx, &pb.DeleteJobsRequest{JobIds: ids})
	if err != nil {
		t.Fatal(err)
	}
	for i, id := range ids {
		_, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if resp.Jobs[i].Fault != nil || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			t.Errorf("DeleteJobs() returned %v and GetJob(%s) returned %v, want a deleted job", resp.Jobs[i], id, err)
		}
	}
	list, err := api.ListJobs(ctx, &pb.ListJobsRequest{All: true})
	if err != nil || len(list.Jobs) != 1 || list.Jobs[0].Job.Id != kept {
		t.Errorf("ListJobs() = %v, %v, want only %s", list, err, kept)
	}
}
