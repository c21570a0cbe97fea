package serviceupdate

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// fakeServiceQuerier looks up jobs by name or ID. Its room field sets whether the cluster has
// capacity for another replica.
type fakeServiceQuerier struct {
	jobs    map[string]*pb.JobView
	room    bool
	blocked *pb.Explanation // why stopping the only replica would not help
}

func (q fakeServiceQuerier) GetJob(_ context.Context, req *pb.GetJobRequest, _ ...grpc.CallOption) (*pb.JobView, error) {
	if v := q.jobs[req.JobId]; v != nil {
		return v, nil
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q", req.JobId)
}

func (q fakeServiceQuerier) PlanJob(context.Context, *pb.PlanJobRequest, ...grpc.CallOption) (*pb.PlanJobResponse, error) {
	return &pb.PlanJobResponse{StartsNow: q.room, BlockedAfterStop: q.blocked}, nil
}

func chatServiceSpec(version string) *pb.JobSpec {
	return &pb.JobSpec{Name: "chat", Kind: pb.JobKind_JOB_KIND_SERVICE, Service: &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 1},
		Roles: []*pb.RoleSpec{{Name: "replica", Count: 1, Command: []string{"serve", version}, Inputs: []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "weights"}}}}}}
}

// querierWithRunningService returns a fake cluster with a one-replica service that took 40 s to
// start.
func querierWithRunningService() fakeServiceQuerier {
	has := chatServiceSpec("1")
	has.Roles[0].Inputs[0] = &pb.InputSpec{Path: "weights", Artifact: &pb.ArtifactRef{Name: "weights", Version: 3, ManifestSha256: []byte("sum")}}
	has.Service.Port, has.Roles[0].Ports = "http", []string{"http"}
	return fakeServiceQuerier{jobs: map[string]*pb.JobView{
		"chat": {Job: &pb.Job{Id: "chat-1", State: pb.JobState_JOB_STATE_RUNNING, Spec: has, Serving: &pb.ServiceStatus{Replicas: 1, Revision: 4}},
			Replicas: []*pb.ReplicaView{{JobId: "chat-1_7", Status: &pb.ReplicaStatus{Ready: true, ReadyMs: 50_000, Revision: 4}}}},
		"chat-1_7": {Job: &pb.Job{Id: "chat-1_7"}, Attempt: &pb.Attempt{PlacedMs: 10_000}},
	}}
}

func TestServiceUpdateDowntimeIsPredicted(t *testing.T) {
	many := chatServiceSpec("1")
	many.Service = &pb.ServiceSpec{ReplicasMin: 2, ReplicasMax: 4, Models: []string{"other"}}
	elsewhere := chatServiceSpec("2")
	elsewhere.Queue = "vision"
	for _, c := range []struct {
		name   string
		spec   *pb.JobSpec
		change func(*fakeServiceQuerier)
		gap    bool
	}{
		{"another version", chatServiceSpec("2"), nil, true},
		{"the same version", chatServiceSpec("1"), nil, false},
		{"the same replicas", many, nil, false},
		{"another queue's service", elsewhere, nil, false},
		{"a new service", chatServiceSpec("2"), func(c *fakeServiceQuerier) { c.jobs = nil }, false},
		{"a service that has ended", chatServiceSpec("2"), func(c *fakeServiceQuerier) { c.jobs["chat"].Job.State = pb.JobState_JOB_STATE_CANCELLED }, false},
		{"room for a second one", chatServiceSpec("2"), func(c *fakeServiceQuerier) { c.room = true }, false},
		{"nobody answers anyway", chatServiceSpec("2"), func(c *fakeServiceQuerier) { c.jobs["chat"].Replicas[0].Status.Ready = false }, false},
		{"the same version, which waits for a place", chatServiceSpec("1"), func(c *fakeServiceQuerier) {
			c.jobs["chat"].Job.Serving.Revision = 5
			c.jobs["chat"].Replicas = append(c.jobs["chat"].Replicas, &pb.ReplicaView{State: pb.JobState_JOB_STATE_PENDING})
		}, true},
		{"the new one has a place", chatServiceSpec("2"), func(c *fakeServiceQuerier) {
			c.jobs["chat"].Replicas = append(c.jobs["chat"].Replicas, &pb.ReplicaView{State: pb.JobState_JOB_STATE_RUNNING})
		}, false},
		{"a rollback to the running replica", chatServiceSpec("1"), func(c *fakeServiceQuerier) {
			job := c.jobs["chat"].Job
			job.Serving = &pb.ServiceStatus{Replicas: 1, Revision: 5, Previous: job.Spec, PreviousRevision: 4}
			job.Spec = chatServiceSpec("2")
		}, false},
		{"two replicas", chatServiceSpec("2"), func(c *fakeServiceQuerier) { c.jobs["chat"].Job.Serving.Replicas = 2 }, false},
	} {
		k := querierWithRunningService()
		if c.change != nil {
			c.change(&k)
		}
		gap, err := PredictDowntime(t.Context(), k, "chat", c.spec)
		if err != nil || (gap != nil) != c.gap {
			t.Errorf("%s: PredictDowntime() = %v, %v; want downtime: %v", c.name, gap, err, c.gap)
		}
		if gap != nil && (gap.Revision != 4 || gap.Duration != 40*time.Second) {
			t.Errorf("%s: PredictDowntime() = %+v, want 40s for replica chat-1_7 of revision 4", c.name, gap)
		}
	}
}

func TestPreviousServiceSpecIsFetched(t *testing.T) {
	k := querierWithRunningService()
	v := k.jobs["chat"]
	checkError := func(want string) {
		t.Helper()
		if _, err := PreviousSpec(t.Context(), k, "chat"); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("PreviousSpec() returned %v, want the error %q", err, want)
		}
	}
	checkError("cannot roll back service chat-1: the service has had only one revision")
	v.Job.Serving.FailedRevision = 3
	checkError("service chat-1 has no revision to roll back to: revision 3 was already rolled back, and the previous revision is serving requests")
	v.Job.Serving.Previous, v.EnvHidden = chatServiceSpec("0"), true
	checkError("cannot roll back service chat-1: its environment variables are visible only to its owner and to operators")
	v.EnvHidden = false
	want := chatServiceSpec("0")
	want.Service.ReplicasMin, want.Service.ReplicasMax = 0, 0
	if got, err := PreviousSpec(t.Context(), k, "chat"); err != nil || !proto.Equal(got, want) {
		t.Errorf("PreviousSpec() = %v, %v; want %v", got, err, want)
	}
	v.Job.State = pb.JobState_JOB_STATE_CANCELLED
	checkError("service chat-1 is no longer running")
	k.jobs["chat"] = &pb.JobView{Job: &pb.Job{Id: "train-1", Spec: &pb.JobSpec{}}}
	checkError("train-1 is not a service, so there is no revision to roll back to")
	k.jobs = nil
	checkError(`there is no job "chat"`)
}

func TestPredictionIncludesWhyStoppingWouldNotHelp(t *testing.T) {
	cluster := querierWithRunningService()
	cluster.blocked = &pb.Explanation{Reason: "no node has 9 GPUs"}
	gap, err := PredictDowntime(t.Context(), cluster, "chat", chatServiceSpec("2"))
	if err != nil || gap == nil || gap.Blocked != cluster.blocked {
		t.Errorf("PredictDowntime() = %+v, %v; want the reason %v", gap, err, cluster.blocked)
	}
}
