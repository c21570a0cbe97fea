package fsm

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// sharedOutputSpec returns a job with an output in a shared working directory. fields are further
// fields of the spec, in text format.
func sharedOutputSpec(name, workdir, output, fields string) *pb.JobSpec {
	spec := redSpec(name)
	spec.Roles[0].Workdir = workdir
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: output, Artifact: name}}
	proto.Merge(spec, textCommand(`submit_job {spec {%s}}`, fields).GetSubmitJob().Spec)
	return spec
}

func TestRunsOfOneJobCannotShareAnOutput(t *testing.T) {
	const cron = `cron {schedule: "* * * * *", overlap: CRON_OVERLAP_`
	for _, c := range []struct {
		version         uint32
		workdir, fields string
		isRejected      bool
	}{
		{10, "/w", `array {count: 2}`, true},
		{9, "/w", `array {count: 2}`, false},
		{10, "", `array {count: 2}`, false},
		{10, "/w", `array {count: 3, parallel: 2}`, true},
		{10, "/w", `array {count: 3, parallel: 1}`, false},
		{10, "/w", `array {count: 1, indices: "7"}`, false},
		{10, "/w", cron + `ALLOW}`, true},
		{10, "/w", cron + `REPLACE}`, false},
	} {
		f := newTeamState(t, c.version).apply(submitAs("ann", sharedOutputSpec("a", c.workdir, "out", c.fields))).Fault
		if (f != nil) != c.isRejected {
			t.Errorf("case %+v: the submission returned %v", c, f)
		}
	}
}

func TestJobsCannotShareAnOutputAtTheSameTime(t *testing.T) {
	const serial = `array {count: 2, parallel: 1} `
	mounted := sharedOutputSpec("b", "/data", "out", "")
	mounted.Roles[0].Mounts = []*pb.MountSpec{{Source: "/w", Target: "/data"}}
	for name, c := range map[string]struct {
		spec       *pb.JobSpec
		isRejected bool
	}{
		"same path":       {sharedOutputSpec("b", "/w/", "./out/", ""), true},
		"below":           {sharedOutputSpec("b", "/w/out", "model.pt", ""), true},
		"above":           {sharedOutputSpec("b", "/w", ".", ""), true},
		"mount":           {mounted, true},
		"longer name":     {sharedOutputSpec("b", "/w", "out2", ""), false},
		"shorter name":    {sharedOutputSpec("b", "/w", "ou", ""), false},
		"private":         {sharedOutputSpec("b", "", "out", ""), false},
		"after":           {sharedOutputSpec("b", "/w", "out", `after {job: "a"}`), false},
		"after dependent": {sharedOutputSpec("b", "/w", "out", `after {job: "middle"}`), false},
		"after each":      {sharedOutputSpec("b", "/w", "out", serial+`after {job: "a-1", each: true}`), true},
		"after one index": {sharedOutputSpec("b", "/w", "out", `after {job: "a-1_0"}`), true},
		"after start":     {sharedOutputSpec("b", "/w", "out", `after {job: "a", started: true, kind: DEPENDENCY_KIND_ANY}`), true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTeamState(t, 10)
			s.must(submitAs("ann", sharedOutputSpec("a", "/w", "out", serial)))
			s.must(submitAs("ann", sharedOutputSpec("middle", "", "out", `after {job: "a"}`)))
			f := s.apply(submitAs("ann", c.spec)).Fault
			if (f != nil) != c.isRejected || f != nil && f.Field != "outputs" {
				t.Errorf("the submission returned %v, want a rejection: %t", f, c.isRejected)
			}
		})
	}
}

func TestChangeCannotMakeOutputsOverlap(t *testing.T) {
	s := newTeamState(t, 10)
	s.must(submitAs("ann", sharedOutputSpec("a", "/w", "out", `array {count: 2, parallel: 1}`)))
	s.must(submitAs("ann", sharedOutputSpec("b", "/w", "out", `after {job: "a"}`)))
	const wantMessage = "the output /w/out overlaps an output of job a-1, which has not finished, so the jobs would store each other's files"
	const wantHint = "to give each run its own directory, use --code upload or set code: upload; to wait for the other job, use --after a-1:any"
	removeDependency := textCommand(`change_job {job_id: "b-1", change {after {}}}`)
	if f := s.apply(removeDependency).Fault; f.GetMessage() != wantMessage || f.GetHint() != wantHint {
		t.Errorf("removing the dependency returned %v, want %q with the hint %q", f, wantMessage, wantHint)
	}
	if s.apply(textCommand(`change_job {job_id: "a-1", change {parallel: 2}}`)).Fault == nil {
		t.Error("raising the number of parallel runs succeeded, want a rejection")
	}
	s.must(textCommand(`change_job {job_id: "a-1", change {parallel: 1}}`))
	s.must(textCommand(`stop_job {job_id: "b-1"}`))
	s.must(textCommand(`stop_job {job_id: "a-1"}`))
	s.must(submitAs("ann", sharedOutputSpec("c", "/w", "out", "")))
}
