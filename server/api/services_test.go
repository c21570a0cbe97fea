package api

import (
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/routes"
)

func serviceSpec(name string) *pb.JobSpec {
	s := simpleSpec(name, 1)
	s.Kind, s.Service = pb.JobKind_JOB_KIND_SERVICE, &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 2}
	return s
}

// TestServiceCanBeSubmittedUpdatedAndScaled submits a service, adds a revision, scales the service and lists
// its replicas.
func TestServiceCanBeSubmittedUpdatedAndScaled(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	submit := func(spec *pb.JobSpec) *pb.SubmitJobResponse {
		t.Helper()
		resp, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec, Update: true})
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	first := submit(serviceSpec("chat"))
	next := serviceSpec("chat")
	next.Roles[0].Command = []string{"better"}
	if second := submit(next); second.JobId != first.JobId || first.Revision != 1 || second.Revision != 2 {
		t.Errorf("submitting a service twice returned %v, then %v; want revisions 1 and 2 of one job", first, second)
	}
	if _, err := api.ScaleService(ctx, &pb.ScaleServiceRequest{JobId: "chat", ReplicasMin: 2, ReplicasMax: 3}); err != nil {
		t.Fatal(err)
	}
	r.mustApply(&pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: &pb.ChangeReplicas{JobId: first.JobId, Revision: 2, Replicas: -1, Start: 2}}})
	r.mu.Lock()
	r.reason = "no node is free"
	r.mu.Unlock()
	view, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: "chat"})
	if err != nil {
		t.Fatal(err)
	}
	if v := view.Job.Spec.Service; v.ReplicasMin != 2 || v.ReplicasMax != 3 || v.Port != "http" {
		t.Errorf("the service spec is %v, want 2 to 3 replicas and port http", v)
	}
	if len(view.Replicas) != 2 || view.Replicas[1].JobId != first.JobId+"_1" || view.Replicas[1].Status.GetRevision() != 2 || view.Replicas[0].Reason != "no node is free" {
		t.Errorf("the service's replicas are %v, want 2: one pending with \"no node is free\" and one at revision 2", view.Replicas)
	}
	batch, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: simpleSpec("train", 1)})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name  string
		call  func() error
		kind  pb.ErrorKind
		words string
	}{
		{"update a batch job", func() error {
			_, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: simpleSpec("train", 1), Update: true})
			return err
		}, kindInvalid, "only a service can be updated"},
		{"scale a batch job", func() error {
			_, err := api.ScaleService(ctx, &pb.ScaleServiceRequest{JobId: batch.JobId, ReplicasMin: 1, ReplicasMax: 1})
			return err
		}, kindInvalid, "is a batch job"},
		{"scale a replica", func() error {
			_, err := api.ScaleService(ctx, &pb.ScaleServiceRequest{JobId: first.JobId + "_0", ReplicasMin: 1, ReplicasMax: 1})
			return err
		}, kindInvalid, "is a replica of service " + first.JobId},
		{"scale to nothing", func() error {
			_, err := api.ScaleService(ctx, &pb.ScaleServiceRequest{JobId: "chat"})
			return err
		}, kindInvalid, "invalid replica range 0..0"},
	} {
		err := c.call()
		checkErrorKind(t, c.name, err, c.kind)
		if err != nil && !strings.Contains(fault.From(err).Error(), c.words) {
			t.Errorf("%s returned the error %q, want it to contain %q", c.name, fault.From(err).Error(), c.words)
		}
	}
}

// TestServiceRollbackRestoresPreviousRevision returns a service to its previous spec during a
// rollout. The replicas of the previous revision must be kept.
func TestServiceRollbackRestoresPreviousRevision(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	submit := func(command string, replicas int32) *pb.SubmitJobResponse {
		t.Helper()
		spec := serviceSpec("chat")
		spec.Roles[0].Command, spec.Service.ReplicasMin, spec.Service.ReplicasMax = []string{command}, replicas, replicas
		resp, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec, Update: true})
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	decide := func(c *pb.ChangeReplicas) {
		t.Helper()
		r.mustApply(&pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: c}})
	}
	id := submit("old", 2).JobId
	decide(&pb.ChangeReplicas{JobId: id, Revision: 1, Replicas: -1, Start: 2})
	submit("new", 2)
	decide(&pb.ChangeReplicas{JobId: id, Revision: 2, Replicas: -1, Start: 1})
	if rollback := submit("old", 0); rollback.JobId != id || rollback.Revision != 3 || rollback.Index == 0 {
		t.Errorf("the rollback returned %v, want revision 3 of job %s at a nonzero index", rollback, id)
	}
	view, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: "chat"})
	if err != nil {
		t.Fatal(err)
	}
	revisions := map[string]uint64{}
	for _, v := range view.Replicas {
		revisions[v.JobId] = v.Status.Revision
	}
	if s := view.Job.Serving; revisions[id+"_0"] != 3 || revisions[id+"_1"] != 3 || revisions[id+"_2"] != 2 || s.FailedRevision != 2 || view.Job.Spec.Service.ReplicasMin != 2 ||
		s.Reason != "jane rolled back to the previous revision" {
		t.Errorf("the rollback left the replica revisions %v and the status %v, want revisions 3, 3, 2 and failed revision 2",
			revisions, s)
	}
	if again := submit("old", 0); again.Revision != 3 {
		t.Errorf("repeating the rollback returned revision %d, want 3", again.Revision)
	}
	// After a rollout has finished, the previous spec becomes a new revision with its own rollout.
	decide(&pb.ChangeReplicas{JobId: id, Revision: 3, Replicas: -1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE})
	submit("new", 0)
	decide(&pb.ChangeReplicas{JobId: id, Revision: 4, Replicas: -1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE})
	submit("old", 0)
	if view, err = api.GetJob(ctx, &pb.GetJobRequest{JobId: "chat"}); err != nil || view.Job.Serving.PreviousRevision != 4 {
		t.Errorf("GetJob() returned error %v and the service status %v, want PreviousRevision 4", err, view.GetJob().GetServing())
	}
}

func TestWatchJobReportsServiceReplicaChanges(t *testing.T) {
	r := newFakeCluster(t)
	c := r.newClient("jane", r.startServer("s-000000000001"))
	ctx := testContext(t)
	service, err := c.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: serviceSpec("chat")})
	if err != nil {
		t.Fatal(err)
	}
	started := false
	err = c.WatchJob(ctx, service.JobId, func(v *pb.JobView) error {
		if len(v.Replicas) == 1 {
			return fault.New(kindLimit, "seen")
		}
		if !started {
			started = true
			r.mustApply(&pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: &pb.ChangeReplicas{JobId: service.JobId, Revision: 1, Replicas: -1, Start: 1}}})
		}
		return nil
	})
	checkErrorKind(t, "the watch", err, kindLimit)
}

// TestAPIKeyRPCsNeverExposeKeyHashes creates, lists and removes API keys.
func TestAPIKeyRPCsNeverExposeKeyHashes(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	made, err := api.CreateAccessKey(ctx, &pb.CreateAccessKeyRequest{Name: "web", TtlMs: time.Hour.Milliseconds(), Limit: &pb.RateLimit{TokensPerMin: 5}})
	if err != nil {
		t.Fatal(err)
	}
	id, secret, ok := routes.ParseAccessKey(made.Key)
	kept := r.f.State().AccessKey(id)
	if !ok || !routes.SecretMatches(kept, secret) || routes.SecretMatches(kept, secret+"0") || kept.User != "jane" || kept.ExpiresMs == 0 || kept.Limit.GetTokensPerMin() != 5 {
		t.Errorf("API key %s is stored as %v, want a matching hash, user jane, an expiry and 5 tokens per minute", made.Key, kept)
	}
	list, err := api.ListAccessKeys(ctx, &pb.ListAccessKeysRequest{})
	if err != nil || len(list.Keys) != 1 || list.Keys[0].Name != "web" || len(list.Keys[0].SecretSha256)+len(made.Record.SecretSha256) > 0 {
		t.Errorf("ListAccessKeys() = %v, %v; want only the key web, and no hash in any response", list, err)
	}
	for name, req := range map[string]*pb.CreateAccessKeyRequest{
		"a name of two lines": {Name: "a\nb"}, "a negative bound": {Limit: &pb.RateLimit{RequestsPerMin: -1}}, "a negative time": {TtlMs: -1},
	} {
		_, err := api.CreateAccessKey(ctx, req)
		checkErrorKind(t, name, err, kindInvalid)
	}
	_, err = api.CreateAccessKey(ctx, &pb.CreateAccessKeyRequest{Queue: "nowhere"})
	checkErrorKind(t, "a missing queue", err, kindNotFound)
	if _, err := api.RemoveAccessKey(ctx, &pb.RemoveAccessKeyRequest{Id: made.Key}); err != nil {
		t.Errorf("RemoveAccessKey() with the full key as the ID returned %v, want success", err)
	}
	_, err = api.RemoveAccessKey(ctx, &pb.RemoveAccessKeyRequest{Id: "web"})
	checkErrorKind(t, "removing it again", err, kindNotFound)
}

// TestServiceUpdateKeepsManualReplicaCount checks that an update without a replica count keeps the
// count that a user set by scaling the service.
func TestServiceUpdateKeepsManualReplicaCount(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	for _, step := range []struct {
		command      string
		least, limit int32 // replica range in the update; 0 if omitted
		want         int32
	}{{"first", 0, 0, 1}, {"second", 0, 0, 4}, {"third", 2, 2, 2}} {
		spec := serviceSpec("chat")
		spec.Roles[0].Command, spec.Service.ReplicasMin, spec.Service.ReplicasMax = []string{step.command}, step.least, step.limit
		if _, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec, Update: true}); err != nil {
			t.Fatal(err)
		}
		view, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: "chat"})
		if err != nil {
			t.Fatal(err)
		}
		if v := view.Job.Spec.Service; v.ReplicasMin != step.want || v.ReplicasMax != step.want || view.Job.Serving.Replicas != step.want {
			t.Errorf("after the %s, the service has min %d, max %d and target %d replicas; want %d for all",
				step.command, v.ReplicasMin, v.ReplicasMax, view.Job.Serving.Replicas, step.want)
		}
		if _, err := api.ScaleService(ctx, &pb.ScaleServiceRequest{JobId: "chat", ReplicasMin: 4, ReplicasMax: 4}); err != nil {
			t.Fatal(err)
		}
	}
}
