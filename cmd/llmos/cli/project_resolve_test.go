package cli

import (
	"path"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
	"llmos/transport"
)

// newStubPreparer returns a submit.Preparer that is connected to a StubServer. The methods in failures
// return their error instead of a response.
func newStubPreparer(t *testing.T, responses map[string]string, failures map[string]error) *submit.Preparer {
	t.Helper()
	stub := &clitest.StubServer{Responses: responses}
	server := grpc.NewServer(append(transport.GRPCServerOptions(), grpc.UnknownServiceHandler(func(srv any, stream grpc.ServerStream) error {
		name, _ := grpc.MethodFromServerStream(stream)
		if err := failures[path.Base(name)]; err != nil {
			return err
		}
		return stub.HandleRPC(srv, stream)
	}))...)
	a, _, _, dir := clitest.ServeOverTLS(t, server, "u-1", func(addr string) { stub.Addr = addr })
	s, err := a.OpenSession(t.Context(), &clibase.ConnectionFlags{ClientDir: dir, Servers: []string{stub.Addr}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.SaveAndClose)
	return jobsubmit.NewJobPreparer(a, s, &jobsubmit.SpecFlags{}, time.Minute)
}

// TestResolveInputFallsBackOnOlderServer checks what an input means for user u-1 in queue red if the
// server lacks ResolveInput.
func TestResolveInputFallsBackOnOlderServer(t *testing.T) {
	const (
		numbered    = `queue: "red" artifact {name: "train" version: 2}`
		environment = `queue: "red" artifact {name: "red/env-1"} use: INPUT_USE_ENVIRONMENT`
		ownVersion  = `versions {artifact: "red/env-1" version: 1 manifest_sha256: "one" user: "u-1" node_ids: "n-1"}`
		lostVersion = `versions {artifact: "red/env-1" version: 2 manifest_sha256: "two" user: "u-1"}`
		planted     = `versions {artifact: "red/env-1" version: 3 manifest_sha256: "three" user: "u-2" node_ids: "n-1"}`
	)
	inQueue := func(queue, versions string) string {
		return `artifacts {artifact {queue: "` + queue + `"} ` + versions + `}`
	}
	for _, c := range []struct {
		name, request               string
		artifacts, checkpoints, job string // responses; an empty response means that the object does not exist
		want                        string
	}{
		{name: "artifact and job", request: numbered, artifacts: inQueue("red", ""), checkpoints: `job_id: "train-1"`, want: `artifact {name: "train" version: 2}`},
		{name: "only a job", request: numbered, checkpoints: `job_id: "train-1"`, want: `job_id: "train-1"`},
		{name: "unknown name", request: numbered},
		{name: "own environment", request: environment, artifacts: inQueue("red", planted+lostVersion+ownVersion),
			want: `artifact {name: "red/env-1" version: 1 manifest_sha256: "one"}`},
		{name: "environment of another user", request: environment, artifacts: inQueue("red", planted)},
		{name: "environment in another queue", request: environment, artifacts: inQueue("blue", ownVersion)},
		{name: "own build", request: environment, job: `job {id: "env-1-1" user: "u-1" state: JOB_STATE_RUNNING}`, want: `job_id: "env-1-1"`},
		{name: "finished build", request: environment, job: `job {id: "env-1-1" user: "u-1" state: JOB_STATE_FAILED}`},
		{name: "build of another user", request: environment, job: `job {id: "env-1-1" user: "u-2" state: JOB_STATE_RUNNING}`},
		{name: "build given by another user", request: environment, job: `job {id: "env-1-1" user: "u-1" state: JOB_STATE_RUNNING limit {other_author: true}}`},
		{name: "no environment", request: environment},
	} {
		t.Run(c.name, func(t *testing.T) {
			responses := map[string]string{"ListArtifacts": c.artifacts, "ListCheckpoints": c.checkpoints, "GetJob": c.job}
			failures := map[string]error{"ResolveInput": grpcstatus.Error(codes.Unimplemented, "unknown method")}
			for method, response := range responses {
				if response == "" {
					failures[method] = fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "not found")
				}
			}
			req, want := &pb.ResolveInputRequest{}, &pb.ResolveInputResponse{}
			for text, m := range map[string]proto.Message{c.request: req, c.want: want} {
				if err := prototext.Unmarshal([]byte(text), m); err != nil {
					t.Fatal(err)
				}
			}
			got, err := newStubPreparer(t, responses, failures).InputResolver().ResolveName(t.Context(), req, "u-1")
			if err != nil || !proto.Equal(got, want) {
				t.Errorf("ResolveName() = {%v}, %v; want {%v}", got, err, want)
			}
		})
	}
}

// TestResolveInputReturnsServerErrors checks that the fallback does not hide a rejected request.
func TestResolveInputReturnsServerErrors(t *testing.T) {
	rejection := fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the request was denied")
	for name, failures := range map[string]map[string]error{
		"current server": {"ResolveInput": rejection},
		"older server":   {"ResolveInput": grpcstatus.Error(codes.Unimplemented, "unknown method"), "ListArtifacts": rejection},
	} {
		req := &pb.ResolveInputRequest{Queue: "red", Artifact: &pb.ArtifactRef{Name: "train", Version: 2}}
		got, err := newStubPreparer(t, nil, failures).InputResolver().ResolveName(t.Context(), req, "u-1")
		if err == nil || !proto.Equal(fault.From(err).Fault, rejection.Fault) {
			t.Errorf("%s: ResolveName() = {%v}, %v; want the error %v", name, got, err, rejection)
		}
	}
}
