package submit

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// fakeJobQuerier is a fake cluster that returns jobs by ID and the failed indices of array jobs.
type fakeJobQuerier struct {
	jobs   map[string]*pb.Job
	failed map[string]string
}

func (k fakeJobQuerier) GetJob(_ context.Context, req *pb.GetJobRequest, _ ...grpc.CallOption) (*pb.JobView, error) {
	job := k.jobs[req.JobId]
	if job == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q", req.JobId)
	}
	job.Id = req.JobId
	return &pb.JobView{Job: job}, nil
}

func (k fakeJobQuerier) ExplainJob(_ context.Context, req *pb.ExplainJobRequest, _ ...grpc.CallOption) (*pb.Explanation, error) {
	return &pb.Explanation{FailedIndices: k.failed[req.JobId]}, nil
}

func TestRerunSpecIsBuiltFromOriginalJob(t *testing.T) {
	const ended = pb.JobState_JOB_STATE_FAILED
	array := func(a *pb.ArraySpec) *pb.JobSpec { return &pb.JobSpec{Name: "sweep", Array: a} }
	k := fakeJobQuerier{failed: map[string]string{"sweep-1": "3,7", "part-1": "7", "all-1": "0-1"}, jobs: map[string]*pb.Job{
		"sweep-1":   {State: ended, Spec: array(&pb.ArraySpec{Count: 12, Parallel: 2})},
		"part-1":    {State: ended, Spec: array(&pb.ArraySpec{Count: 2, Indices: "3,7", Whole: "0-11"})},
		"all-1":     {State: ended, Spec: array(&pb.ArraySpec{Count: 2})},
		"good-1":    {State: ended, Spec: array(&pb.ArraySpec{Count: 2})},
		"mute-1":    {State: ended, CopiesFailed: 1, Spec: array(&pb.ArraySpec{Count: 2})},
		"sweep-1_5": {State: ended, Parent: "sweep-1", ArrayIndex: 5, Spec: &pb.JobSpec{Name: "sweep"}},
		"slow-1":    {State: pb.JobState_JOB_STATE_STOPPING, Spec: array(&pb.ArraySpec{Count: 2})},
		"tick-1":    {Spec: &pb.JobSpec{Name: "tick", Cron: &pb.CronSpec{}}},
		"tick-1_0":  {State: ended, Parent: "tick-1", Spec: &pb.JobSpec{Name: "tick"}},
		"chat-1":    {Spec: &pb.JobSpec{Name: "chat", Service: &pb.ServiceSpec{}}},
		"runs-1":    {State: pb.JobState_JOB_STATE_RUNNING, Spec: &pb.JobSpec{Name: "runs"}},
		"train-1":   {State: ended, Spec: &pb.JobSpec{Name: "train", DeadlineMs: 1, After: []*pb.Dependency{{Job: "gone-1"}, {Job: "good-1"}}}},
	}}
	for id, want := range map[string]string{
		"sweep-1":   `parallel:2 indices:"3,7" whole:"0-11"`,
		"part-1":    `indices:"7" whole:"0-11"`,
		"all-1":     `count:2`,
		"sweep-1_5": `parallel:2 indices:"5" whole:"0-11"`,
		"tick-1_0":  `generate_name:"tick"`,
		"train-1":   `name:"train" after:{job:"good-1"}`,
		"good-1":    "job array good-1 has no failed jobs to rerun",
		"mute-1":    "the cluster no longer stores the failed jobs of job array mute-1",
		"slow-1":    "cannot rerun job array slow-1, which is still stopping",
		"tick-1":    "cannot rerun tick-1, which is a cron job",
		"chat-1":    "cannot rerun chat-1, which is a service or a replica of a service",
		"runs-1":    "cannot rerun job runs-1, which has not finished",
		"nobody-1":  `there is no job "nobody-1"`,
	} {
		spec, err := BuildRerunSpec(t.Context(), k, id, RerunOptions{Now: time.UnixMilli(5)})
		got := strings.Join(strings.Fields(spec.String()), " ")
		if err != nil {
			got = fault.From(err).Fault.Message
		} else if spec.Array != nil {
			got = strings.Join(strings.Fields(spec.Array.String()), " ")
		}
		if got != want {
			t.Errorf("the rerun of %s has the array spec %s, want %s", id, got, want)
		}
	}
}

// producerQuerier returns the same job for every GetJob call.
type producerQuerier struct {
	JobQuerier
	spec *pb.JobSpec
}

func (q producerQuerier) GetJob(context.Context, *pb.GetJobRequest, ...grpc.CallOption) (*pb.JobView, error) {
	return &pb.JobView{Job: &pb.Job{Spec: q.spec}}, nil
}

func TestRerunReadsOutputsOfNewDependencies(t *testing.T) {
	producer := producerQuerier{spec: &pb.JobSpec{Roles: []*pb.RoleSpec{{Outputs: []*pb.OutputSpec{{Artifact: "rows"}, {Artifact: "shard", ByCopy: true}}}}}}
	for name, want := range map[string]uint64{"rows": 0, "shard-3": 0, "rows-3": 7, "shards": 7, "other": 7} {
		in := &pb.InputSpec{Artifact: &pb.ArtifactRef{Name: name, Version: 7}}
		spec := &pb.JobSpec{After: []*pb.Dependency{{Job: "clean-2"}}, Roles: []*pb.RoleSpec{{Inputs: []*pb.InputSpec{in}}}}
		if err := UnpinUpstreamInputs(t.Context(), producer, spec); err != nil || in.Artifact.Version != want {
			t.Errorf("UnpinUpstreamInputs() left input %s at version %d, want %d (error: %v)", name, in.Artifact.Version, want, err)
		}
	}
}

func TestRerunTakesMissingInputVersionsFromServices(t *testing.T) {
	roles := func(version uint64) []*pb.RoleSpec {
		return []*pb.RoleSpec{{Inputs: []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "judge", Version: version}}}}}
	}
	service := &pb.Job{Spec: &pb.JobSpec{Roles: roles(3)}, Serving: &pb.ServiceStatus{Owner: &pb.ServiceOwner{Name: "reward"}}}
	spec := &pb.JobSpec{Services: []*pb.JobSpec{{Name: "reward", Roles: roles(0)}}}
	err := copyServiceInputs(t.Context(), fakeJobQuerier{jobs: map[string]*pb.Job{"rl-reward-1": service}}, []string{"rl-reward-1"}, spec)
	if got := spec.Services[0].Roles[0].Inputs[0].Artifact.Version; err != nil || got != 3 {
		t.Errorf("copyServiceInputs() set version %d and returned %v, want version 3", got, err)
	}
}
