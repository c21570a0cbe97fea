package api

import (
	"testing"

	"google.golang.org/grpc/metadata"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestTaskResolvesOnlyEnvironmentsOfItsQueue(t *testing.T) {
	const environment = pb.InputUse_INPUT_USE_ENVIRONMENT
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	line := r.startJobWithPermissions("line", "member", "submit")
	plain := r.startJobWithPermissions("env-1", "member")
	c := pb.NewClusterServiceClient(r.dialAs(server, roleAgent, "n-1"))
	resolve := func(job, queue string, use pb.InputUse) (*pb.ResolveInputResponse, error) {
		ctx := metadata.AppendToOutgoingContext(testContext(t), compat.TaskMetadataKey, taskID(job, 1, 0))
		return c.ResolveInput(ctx, &pb.ResolveInputRequest{Queue: queue, Use: use, Artifact: &pb.ArtifactRef{Name: "vision/env-1"}})
	}
	if resp, err := resolve(line, "vision", environment); err != nil || resp.JobId != "" {
		t.Errorf("the lookup returned %v, %v; want no error, and the owner's other job hidden", resp, err)
	}
	if _, err := resolve(line, "vision", pb.InputUse_INPUT_USE_UNSPECIFIED); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("the lookup of data returned %v, want a denial", err)
	}
	if _, err := resolve(line, "default", environment); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("the lookup in another queue returned %v, want a denial", err)
	}
	if _, err := resolve(plain, "vision", environment); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("the lookup without the permission submit returned %v, want a denial", err)
	}
}

func TestTaskResolvesTheVersionOfASecret(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	job := r.startJobWithPermissions("line", "member", "submit")
	c := pb.NewClusterServiceClient(r.dialAs(server, roleAgent, "n-1"))
	ctx := metadata.AppendToOutgoingContext(testContext(t), compat.TaskMetadataKey, taskID(job, 1, 0))
	req := &pb.ResolveInputRequest{Queue: "vision", Artifact: &pb.ArtifactRef{Name: "secret:token"}}
	digests := map[string]bool{}
	for _, version := range []uint64{1, 2} {
		secret := &pb.Secret{Queue: "/", Name: "token", Version: version, Sealed: []byte("sealed")}
		r.mustApply(&pb.Command{Op: &pb.Command_ChangeSecrets{ChangeSecrets: &pb.ChangeSecrets{Set: secret}}})
		for range 2 {
			resp, err := c.ResolveInput(ctx, req)
			if err != nil {
				t.Fatal(err)
			}
			digests[string(resp.BuildInputs[0].Digest)] = true
		}
	}
	if len(digests) != 2 {
		t.Errorf("2 versions have %d digests, want 2", len(digests))
	}
	req.Queue = "default"
	if _, err := c.ResolveInput(ctx, req); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("the lookup in another queue returned %v, want a denial", err)
	}
}
