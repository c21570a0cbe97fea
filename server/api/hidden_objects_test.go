package api

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// TestJobThatCallerMayNotViewLooksNonexistent checks that every RPC returns the same error for a job in a
// queue that the caller may not view as for a job that does not exist.
func TestJobThatCallerMayNotViewLooksNonexistent(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	foreign, none := "language-of-somebody", "language-of-nobodyyy"
	for _, who := range []string{"viewer", "member", "operator"} {
		conn := r.dialAs(server, roleUser, "u-"+who)
		requested := 0
		forEachRPCMethod(func(full string, m protoreflect.MethodDescriptor) {
			name := auth.ShortMethodName(full)
			seen, absent := requestsForJob("vision", foreign, who)[name], requestsForJob("vision", none, who)[name]
			if seen == nil || seen.ProtoReflect().Descriptor().Fields().ByName("job_id") == nil && name != "Exec" && name != "Forward" {
				return
			}
			requested++
			got, want := callWithRequest(t, conn, full, m, seen), callWithRequest(t, conn, full, m, absent)
			if got == nil || strings.ReplaceAll(got.Error(), foreign, none) != want.Error() {
				t.Errorf("%s by %s on a hidden job returned %v, want the same error as for a missing job: %v", name, who, got, want)
			}
		})
		if requested < 8 {
			t.Errorf("the test called %d RPCs that take a job, want at least 8", requested)
		}
	}
	api := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-member"))
	for _, job := range []string{foreign, none} {
		spec := simpleSpec("next", 1)
		spec.Queue, spec.After = "vision", []*pb.Dependency{{Job: job}}
		_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: spec})
		checkErrorKind(t, "a dependency on "+job, err, pb.ErrorKind_ERROR_KIND_NOT_FOUND)
		if f := fault.From(err).Fault; f.Message != `there is no job "`+job+`" to wait for` || f.Field != "after[0].job" || f.Hint != "submit that job first; to list the jobs, run: llmos ps --all" {
			t.Errorf("the error for a dependency on job %q is %v, want \"there is no job\" for after[0].job with a hint", job, f)
		}
	}
	for who, all := range map[string]bool{"viewer": false, "viewer-of-all": true} {
		status, err := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-"+who)).GetStatus(testContext(t), &pb.GetStatusRequest{Events: true})
		if err != nil {
			t.Fatal(err)
		}
		reported := false
		for _, e := range status.Events {
			reported = reported || strings.HasPrefix(e.Kind, "key.") || strings.HasPrefix(e.Kind, "access.")
		}
		if reported != all {
			t.Errorf("%s receives key and access events: %v, want %v", who, reported, all)
		}
	}
}

// TestArtifactsAndAPIKeysThatCallerMayNotViewLookNonexistent checks that an artifact or API key that the caller may
// not view produces the same error as one that does not exist.
func TestArtifactsAndAPIKeysThatCallerMayNotViewLookNonexistent(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	ctx := testContext(t)
	api := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-operator"))
	taking := func(name string) error {
		spec := simpleSpec("next", 1)
		spec.Queue, spec.Roles[0].Inputs = "vision", []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: name}}}
		_, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec})
		return err
	}
	for action, ask := range map[string]func(name string) error{
		"take in": taking,
		"list": func(name string) error {
			_, err := api.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: name})
			return err
		},
		"read": func(name string) error {
			parts, err := api.ReadContent(ctx, &pb.ReadContentRequest{Artifact: &pb.ArtifactRef{Name: name}})
			if err == nil {
				_, err = parts.Recv()
			}
			return err
		},
		"change": func(name string) error {
			_, err := api.ChangeArtifact(ctx, &pb.ChangeArtifactRequest{Change: &pb.ChangeArtifact{Artifact: &pb.ArtifactRef{Name: name}, Copies: 2}})
			return err
		},
		"remove": func(name string) error {
			_, err := api.RemoveArtifact(ctx, &pb.RemoveArtifactRequest{Artifact: &pb.ArtifactRef{Name: name}, All: true})
			return err
		},
		"misname": func(name string) error {
			_, err := api.RemoveArtifact(ctx, &pb.RemoveArtifactRequest{Artifact: &pb.ArtifactRef{Name: name, Tag: "a:b"}})
			return err
		},
		"end a key": func(name string) error {
			_, err := api.RemoveAccessKey(ctx, &pb.RemoveAccessKeyRequest{Id: strings.Replace(name, "data-language", apiKeyIDFor("language-of-somebody", "viewer"), 1)})
			return err
		},
	} {
		got, want := ask("data-language"), ask("data-languagE")
		if want == nil || got == nil || !strings.EqualFold(strings.ReplaceAll(got.Error(), apiKeyIDFor("language-of-somebody", "viewer"), "data-language"), want.Error()) {
			t.Errorf("%s on a hidden object returned %v, want the same error as for a missing object: %v", action, got, want)
		}
	}
	_, err := api.PublishArtifact(ctx, &pb.PublishArtifactRequest{Name: "data-language"})
	checkErrorKind(t, "a push with another team's artifact name", err, pb.ErrorKind_ERROR_KIND_CONFLICT)
	if err != nil && strings.Contains(err.Error(), "queue language") {
		t.Errorf("the name conflict error is %q, want it not to reveal the queue language", err)
	}
}
