package api

import (
	"bytes"
	"crypto/sha256"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestRequestRepeatsIfItsSpecOrOneDigestMatches(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	task := firstTaskOfAttempt(r.startJobWithPermissions("line", "member", "submit"), 1)
	c := pb.NewTaskServiceClient(r.dialAs(server, roleAgent, "n-1"))
	digest := func(b byte) []byte { return bytes.Repeat([]byte{b}, sha256.Size) }
	submit := func(command string, digests ...[]byte) (*pb.SubmitForTaskResponse, error) {
		return c.SubmitForTask(testContext(t), &pb.SubmitForTaskRequest{Task: task, RequestId: "key", RequestDigests: digests, File: []byte("command: " + command)})
	}
	first, err := submit("first", digest(1), digest(2))
	if err != nil {
		t.Fatal(err)
	}
	if resp, err := submit("first"); err != nil || resp.JobId != first.JobId {
		t.Errorf("the same spec without digests returned %v, %v; want job %s", resp, err, first.JobId)
	}
	if resp, err := submit("second", digest(3), digest(2)); err != nil || resp.JobId != first.JobId {
		t.Errorf("another spec with a common digest returned %v, %v; want job %s", resp, err, first.JobId)
	}
	if _, err := submit("second", digest(3)); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		t.Errorf("another spec with another digest returned %v, want a conflict", err)
	}
	if _, err := submit("first", []byte("short")); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
		t.Errorf("a short digest returned %v, want an invalid request", err)
	}
}
