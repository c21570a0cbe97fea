package jobreport

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/jobspec"
)

func TestJobFilterOmitsHelperAndNestedJobs(t *testing.T) {
	withOutput := func(path string) *pb.JobSpec {
		return &pb.JobSpec{Name: "env-1", Roles: []*pb.RoleSpec{{Outputs: []*pb.OutputSpec{{Path: path}}}}}
	}
	spec := &pb.JobSpec{Name: "train"}
	all := func(*pb.Job) bool { return true }
	for _, c := range []struct {
		name           string
		job            *pb.Job
		helper, nested bool
	}{
		{name: "environment build", job: &pb.Job{Spec: withOutput(taskconventions.EnvironmentDir)}, helper: true},
		{name: "job with the name of a build", job: &pb.Job{Spec: withOutput("out")}},
		{name: "engine probe", job: &pb.Job{Spec: &pb.JobSpec{GenerateName: jobspec.EngineProbeName}}, helper: true},
		{name: "job with the name of a probe", job: &pb.Job{Spec: &pb.JobSpec{Name: jobspec.EngineProbeName}}},
		{name: "spare", job: &pb.Job{Spec: spec, Standby: &pb.Standby{Of: "train-1"}}, helper: true},
		{name: "job with spares", job: &pb.Job{Spec: spec, Standby: &pb.Standby{Spares: []string{"train-spare-1"}}}},
		{name: "evaluation", job: &pb.Job{Spec: spec, Evaluates: "train-1"}},
		{name: "service", job: &pb.Job{Spec: spec, Serving: &pb.ServiceStatus{}}},
		{name: "service of a job", job: &pb.Job{Spec: spec, Serving: &pb.ServiceStatus{Owner: &pb.ServiceOwner{}}}, nested: true},
		{name: "successful job", job: &pb.Job{Spec: spec, State: pb.JobState_JOB_STATE_SUCCEEDED}},
		{name: "successful run", job: &pb.Job{Spec: spec, Parent: "daily-1", State: pb.JobState_JOB_STATE_SUCCEEDED}, nested: true},
		{name: "failed run", job: &pb.Job{Spec: spec, Parent: "daily-1", State: pb.JobState_JOB_STATE_FAILED}},
	} {
		if omitted := !newJobFilter(state.New(), &pb.ListJobsRequest{OmitHelpers: true}, all)(c.job); omitted != c.helper {
			t.Errorf("%s: omitted as a helper = %v, want %v", c.name, omitted, c.helper)
		}
		if omitted := !newJobFilter(state.New(), &pb.ListJobsRequest{OmitNested: true}, all)(c.job); omitted != c.nested {
			t.Errorf("%s: omitted as nested = %v, want %v", c.name, omitted, c.nested)
		}
	}
}
