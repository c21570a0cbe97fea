package api

import (
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestJobNamePrefersOwnArchivedJob calls a follower, which must forward the leader's notices.
func TestJobNamePrefersOwnArchivedJob(t *testing.T) {
	r := newFakeCluster(t)
	r.attachArchive()
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	r.setLeader("s-000000000001")
	ctx := testContext(t)
	as := func(user string) pb.ClusterServiceClient {
		return pb.NewClusterServiceClient(r.dialAs(follower, roleUser, user))
	}
	request := func(name string, after ...*pb.Dependency) *pb.SubmitJobRequest {
		roles := []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}}}
		return &pb.SubmitJobRequest{Spec: &pb.JobSpec{GenerateName: name, After: after, Roles: roles}}
	}
	submit := func(user string) string {
		resp, err := as(user).SubmitJob(ctx, request("train"))
		if err != nil {
			t.Fatal(err)
		}
		return resp.JobId
	}
	own := submit("amy")
	r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: own}}})
	r.collectFinishedJobs()
	newer := submit("ben")

	for _, tt := range []struct {
		user, want string
		notices    []string
	}{
		{"amy", own, nil},
		{"ben", newer, nil},
		{"cat", newer, []string{"the name train refers to job train-2 of user ben"}},
	} {
		var trailer metadata.MD
		view, err := as(tt.user).GetJob(ctx, &pb.GetJobRequest{JobId: "train"}, grpc.Trailer(&trailer))
		got := view.GetJob().GetId()
		notices := trailer.Get(compat.NoticeMetadataKey)
		if got != tt.want || !slices.Equal(notices, tt.notices) {
			t.Errorf("GetJob as %s = %s, %v with notices %q, want %s with %q", tt.user, got, err, notices, tt.want, tt.notices)
		}
	}

	next := request("next", &pb.Dependency{Job: "train"})
	_, err := as("amy").SubmitJob(ctx, next)
	if err == nil {
		t.Fatal("SubmitJob accepted an ambiguous dependency")
	}
	f := fault.From(err).Fault
	const message = "the name train is ambiguous: it could mean your job train-1 or job train-2 of user ben"
	const hint = "train-1 is archived, so run that job again, or specify train-2"
	if f.Message != message || f.Hint != hint {
		t.Errorf("SubmitJob failed with %v, want message %q and hint %q", f, message, hint)
	}
	pipeline := &pb.SubmitJobsRequest{Jobs: []*pb.SubmitJobRequest{request("train"), next}}
	if _, err := as("amy").SubmitJobs(ctx, pipeline); err != nil {
		t.Errorf("SubmitJobs with the dependency in the same request failed: %v", err)
	}
}
