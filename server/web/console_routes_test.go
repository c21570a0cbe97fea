package web

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
)

// fakeConsoleBackend is a fake cluster with one job, which stores the last submitted spec.
type fakeConsoleBackend struct {
	pb.UnimplementedClusterServiceServer
	pb.UnimplementedAccessServiceServer
	view      *pb.JobView
	submitted *pb.JobSpec
}

func (b *fakeConsoleBackend) GetJob(context.Context, *pb.GetJobRequest) (*pb.JobView, error) {
	return b.view, nil
}

func (b *fakeConsoleBackend) SubmitJob(_ context.Context, req *pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
	b.submitted = req.Spec
	return &pb.SubmitJobResponse{}, nil
}

func (b *fakeConsoleBackend) ListPeople(_ context.Context, req *pb.ListPeopleRequest) (*pb.ListPeopleResponse, error) {
	resp := &pb.ListPeopleResponse{Caller: "u-bob", Names: map[string]string{}, People: []*pb.PersonView{{}}}
	for _, id := range req.NameIds {
		resp.Names[id] = strings.TrimPrefix(id, "u-")
	}
	return resp, nil
}

func (b *fakeConsoleBackend) handler() http.Handler {
	services := &LocalInvoker{}
	gate := &fakeClusterService{}
	services.AddInterceptors(gate.interceptUnary, gate.interceptStream)
	registrar := services.TeeRegistrar(grpc.NewServer())
	pb.RegisterClusterServiceServer(registrar, b)
	pb.RegisterAccessServiceServer(registrar, b)
	return newHandler(services, fakeLeader{fsm.New()})
}

func TestDownloadedJobFileSubmitsSameJob(t *testing.T) {
	spec := &pb.JobSpec{GenerateName: "echo", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 70, Roles: []*pb.RoleSpec{{Name: "worker", Count: 2, Command: []string{"echo", "a: b"}}}}
	b := &fakeConsoleBackend{view: &pb.JobView{Job: &pb.Job{Spec: spec}, EnvHidden: true}}
	handler := b.handler()
	file := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/echo-1/file", ""))
	if file.Code != http.StatusOK || !strings.HasPrefix(file.Body.String(), hiddenEnvComment) {
		t.Fatalf("GET of the job file returned status %d and %s, want 200 and a file that starts with the hidden-environment comment", file.Code, file.Body)
	}
	w := serveRequest(handler, newUserRequest("POST", "/api/v1/jobs", file.Body.String(), "Content-Type: "+file.Header().Get("Content-Type"), "Content-Disposition: "+file.Header().Get("Content-Disposition")))
	if !proto.Equal(b.submitted, spec) {
		t.Errorf("POST of the downloaded job file\n%s\nsubmitted %v (response %s), want %v", file.Body, b.submitted, w.Body, spec)
	}
}

func TestUserNamesEndpointReturnsOnlyRequestedNames(t *testing.T) {
	handler := (&fakeConsoleBackend{}).handler()
	w := serveRequest(handler, newUserRequest("GET", "/api/v1/users:names?name_ids=u-ann&name_ids=u-joe", ""))
	if want := `{"caller":"u-bob","names":{"u-ann":"ann","u-joe":"joe"}}` + "\n"; w.Body.String() != want {
		t.Errorf("GET users:names returned status %d and %s, want %s", w.Code, w.Body, want)
	}
	for _, query := range []string{"", "?name_ids=%ff"} {
		if w := serveRequest(handler, newUserRequest("GET", "/api/v1/users:names"+query, "")); w.Code != http.StatusBadRequest {
			t.Errorf("GET users:names%s returned status %d and %s, want 400", query, w.Code, w.Body)
		}
	}
}
