package api

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestNewUmaskAloneDoesNotReviseService(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	for _, step := range []struct {
		command, umask string
		wantUmask      string
		wantRevision   uint64
	}{{"first", "", "", 1}, {"first", "002", "", 1}, {"second", "077", "077", 2}, {"second", "", "077", 2}} {
		spec := serviceSpec("chat")
		spec.Roles[0].Command = []string{step.command}
		spec.Roles[0].Umask = step.umask
		if _, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec, Update: true}); err != nil {
			t.Fatal(err)
		}
		view, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: "chat"})
		if err != nil {
			t.Fatal(err)
		}
		umask, revision := view.Job.Spec.Roles[0].Umask, view.Job.Serving.Revision
		if umask != step.wantUmask || revision != step.wantRevision {
			t.Errorf("after %+v, the service has the umask %q and revision %d", step, umask, revision)
		}
	}
}

func TestUmaskIsDroppedBeforeItsStateVersion(t *testing.T) {
	spec := serviceSpec("chat")
	spec.Roles[0].Umask = "077"
	completeUmasks(state.New(), spec, false)
	if got := spec.Roles[0].Umask; got != "" {
		t.Errorf("the spec has the umask %q, want none", got)
	}
}
