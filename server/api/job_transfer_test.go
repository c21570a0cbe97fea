package api

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestTransferringJobGivesNewOwnerPermissions(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	spec := simpleSpec("train", 1)
	spec.Queue = "vision"
	r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "s", Spec: spec, User: "member"}}})
	owner, next := r.dialAs(server, roleUser, "u-member"), r.dialAs(server, roleUser, "u-member-of-all")
	_, err := pb.NewAccessServiceClient(owner).GiveJob(testContext(t), &pb.GiveJobRequest{JobId: "train", Person: "viewer"})
	if checkErrorKind(t, "a job transfer to a viewer", err, pb.ErrorKind_ERROR_KIND_CONFLICT); !strings.Contains(err.Error(), `no user named "viewer" has the role member in queue vision`) {
		t.Errorf("GiveJob() to a viewer returned %v, want an error that the user lacks the role member", err)
	}
	given, err := pb.NewAccessServiceClient(owner).GiveJob(testContext(t), &pb.GiveJobRequest{JobId: "train", Person: "member-of-all"})
	if err != nil || given.JobId != "train-1" || given.Name != "member-of-all" || given.Index == 0 {
		t.Fatalf("GiveJob() = %v, %v; want train-1 given to member-of-all at a nonzero index", given, err)
	}
	_, err = pb.NewClusterServiceClient(owner).StopJob(testContext(t), &pb.StopJobRequest{JobId: "train"})
	checkErrorKind(t, "a stop by the old owner", err, pb.ErrorKind_ERROR_KIND_DENIED)
	if _, err = pb.NewClusterServiceClient(next).StopJob(testContext(t), &pb.StopJobRequest{JobId: "train"}); err != nil {
		t.Errorf("StopJob() by the new owner returned %v, want success", err)
	}
}

// TestServiceUpdateIsAuthorizedAgainstServiceOwner checks that a user cannot update another user's
// service by owning a job whose generated name starts with the service's name.
func TestServiceUpdateIsAuthorizedAgainstServiceOwner(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	service, own := serviceSpec("chat"), simpleSpec("", 1)
	service.Queue, own.Queue, own.GenerateName = "vision", "vision", "chat"
	service.Roles[0].Ports, service.Service.Port = []string{"http"}, "http"
	r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "s", Spec: service, User: "member-of-all"}}},
		&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "o", Spec: own, User: "member"}}})
	next := serviceSpec("chat")
	next.Queue = "vision"
	_, err := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-member")).SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: next, Update: true})
	checkErrorKind(t, "an update of another user's service", err, pb.ErrorKind_ERROR_KIND_DENIED)
}
