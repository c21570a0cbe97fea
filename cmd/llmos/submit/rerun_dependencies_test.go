package submit

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestRerunKeepsOnlyUnmetDependencies(t *testing.T) {
	const failed = pb.JobState_JOB_STATE_FAILED
	jobs := map[string]*pb.Job{
		"ok-1":      {State: pb.JobState_JOB_STATE_SUCCEEDED},
		"running-1": {State: pb.JobState_JOB_STATE_RUNNING},
		"mixed-1":   {State: failed, CopiesFailed: 1},
		"mixed-1_0": {State: pb.JobState_JOB_STATE_SUCCEEDED},
		"mixed-1_1": {State: failed},
	}
	for _, c := range []struct {
		after    *pb.Dependency
		indices  string
		wantKept int
	}{
		{&pb.Dependency{Job: "ok-1"}, "0", 0},
		{&pb.Dependency{Job: "ok-1", Kind: pb.DependencyKind_DEPENDENCY_KIND_FAILED}, "0", 1},
		{&pb.Dependency{Job: "running-1", Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}, "0", 1},
		{&pb.Dependency{Job: "mixed-1"}, "0", 1},
		{&pb.Dependency{Job: "mixed-1", Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}, "0", 0},
		{&pb.Dependency{Job: "mixed-1", Kind: pb.DependencyKind_DEPENDENCY_KIND_FAILED}, "0", 0},
		{&pb.Dependency{Job: "mixed-1", Each: true}, "0", 0},
		{&pb.Dependency{Job: "mixed-1", Each: true}, "0-1", 1},
	} {
		jobs["tune-1"] = &pb.Job{State: failed, Spec: &pb.JobSpec{Array: &pb.ArraySpec{Count: 2}, After: []*pb.Dependency{c.after}}}
		cluster := fakeJobQuerier{jobs: jobs, failed: map[string]string{"tune-1": c.indices}}
		spec, err := BuildRerunSpec(t.Context(), cluster, "tune-1", RerunOptions{})
		if err != nil || len(spec.After) != c.wantKept {
			t.Errorf("case %v: the rerun has the dependencies %v (error: %v)", c, spec.GetAfter(), err)
		}
		err = RestorePerIndexDependencies(t.Context(), cluster, "tune-1", spec)
		if err != nil || c.after.Each && len(spec.After) != 1 {
			t.Errorf("case %v: a rerun with other indices has the dependencies %v (error: %v)", c, spec.After, err)
		}
	}
}

func TestArrayRerunTakesSharedInputVersionsFromElements(t *testing.T) {
	reads := func(version uint64) []*pb.RoleSpec {
		return []*pb.RoleSpec{{Inputs: []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "rows", Version: version}}}}}
	}
	writes := []*pb.RoleSpec{{Outputs: []*pb.OutputSpec{{Artifact: "rows"}}}}
	for _, c := range []struct {
		first, last, wantVersion uint64
		wantKept                 int
	}{{3, 3, 3, 0}, {3, 4, 0, 1}, {0, 0, 0, 1}} {
		cluster := fakeJobQuerier{failed: map[string]string{"tune-1": "0-1"}, jobs: map[string]*pb.Job{
			"prep-1":   {State: pb.JobState_JOB_STATE_SUCCEEDED, Spec: &pb.JobSpec{Roles: writes}},
			"tune-1":   {Spec: &pb.JobSpec{Array: &pb.ArraySpec{Count: 2}, Roles: reads(0), After: []*pb.Dependency{{Job: "prep-1"}}}},
			"tune-1_0": {Spec: &pb.JobSpec{Roles: reads(c.first)}},
			"tune-1_1": {Spec: &pb.JobSpec{Roles: reads(c.last)}},
		}}
		spec, err := BuildRerunSpec(t.Context(), cluster, "tune-1", RerunOptions{})
		if err != nil || len(spec.After) != c.wantKept || spec.Roles[0].Inputs[0].Artifact.Version != c.wantVersion {
			t.Errorf("case %+v: the rerun has the spec %v (error: %v)", c, spec, err)
		}
	}
}
