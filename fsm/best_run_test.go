package fsm

import (
	"fmt"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func reported(name string, value float64) string {
	return fmt.Sprintf(`, metrics {metrics {name: %q, count: 1, min: %g, max: %[2]g, last: %[2]g}}`, name, value)
}

func sweepSpec(metric string) *pb.JobSpec {
	spec := redSpec("tune")
	parameter := &pb.SweepParameter{Name: "lr", Values: []string{"1", "2", "3"}}
	spec.Array = &pb.ArraySpec{Count: 3, Metric: metric, Parameters: []*pb.SweepParameter{parameter}}
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "out", Artifact: "model", Tag: "best"}}
	return spec
}

// startRun starts a run of a sweep, publishes its output and returns the task's ID.
func (s *teamState) startRun(id string) string {
	s.must(textCommand(`apply_plan {gangs {job_id: %q, epoch: 1, tasks {node_id: "n-a"}}}`, id))
	version := weightsContent("model", int64(s.State().Index()))
	version.JobId = id
	version.Epoch = 1
	publish := &pb.PublishArtifact{NodeId: "n-a", Tag: "best", Version: version}
	s.must(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}})
	return state.TaskID(id, 1, 0)
}

func (s *teamState) checkTaggedRun(want string) {
	s.t.Helper()
	got := ""
	for _, tag := range s.State().Artifact("model").Tags {
		got = s.State().ArtifactVersion("model", tag.Version).JobId
	}
	if got != want {
		s.t.Errorf("the tag selects the run %q, want %q", got, want)
	}
}

func TestSweepProvidesOutputOfBestRun(t *testing.T) {
	const ok = "SUCCEEDED"
	const diverged = ok + `, metrics {metrics {name: "loss", count: 1, non_finite: "NaN"}}`
	loss := func(value float64) string { return ok + reported("loss", value) }
	accuracy := func(value float64) string { return ok + reported("accuracy", value) }
	for name, c := range map[string]struct {
		version uint32
		metric  string
		reports [3]string // by index; the runs end in the order 1, 0, 2
		want    string
	}{
		"lowest":            {9, "", [3]string{loss(2), loss(1), diverged}, "tune-1_1"},
		"released":          {8, "", [3]string{loss(2), loss(1), diverged}, "tune-1_2"},
		"highest":           {9, "", [3]string{accuracy(3), accuracy(1), accuracy(2)}, "tune-1_0"},
		"tie":               {9, "", [3]string{loss(1), loss(1), loss(1)}, "tune-1_0"},
		"failed":            {9, "", [3]string{loss(2), loss(3), "FAILED, exit_code: 1" + reported("loss", 1)}, "tune-1_0"},
		"preferred metric":  {9, "", [3]string{ok + reported("val_loss", 5), loss(1), loss(0)}, "tune-1_0"},
		"no metric":         {9, "", [3]string{ok, ok, ok}, "tune-1_2"},
		"unreported metric": {9, "f1", [3]string{loss(2), loss(1), ok}, ""},
		"metric of one run": {9, "accuracy", [3]string{accuracy(1), loss(1), loss(2)}, "tune-1_0"},
		"nothing reported":  {9, "f1", [3]string{ok, ok, ok}, "tune-1_2"},
		"all diverged":      {9, "", [3]string{diverged, diverged, diverged}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTeamState(t, c.version)
			s.must(submitAs("ann", sweepSpec(c.metric)))
			spec := redSpec("export")
			spec.After = []*pb.Dependency{{Job: "tune-1", Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}}
			spec.Roles[0].Inputs = []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "model"}}}
			s.must(submitAs("ann", spec))
			for _, index := range []int32{1, 0, 2} {
				s.must(taskReport(s.startRun(state.ChildJobID("tune-1", index)), c.reports[index]))
			}
			s.checkTaggedRun(c.want)
			checkInput := func(id string) {
				input := s.State().Job(id).Spec.Roles[0].Inputs[0].Artifact
				if got := s.State().ArtifactVersion("model", input.Version).GetJobId(); got != c.want {
					t.Errorf("%s reads the output of %q, want %q", id, got, c.want)
				}
			}
			checkInput("export-1")
			if c.want != "" {
				s.must(textCommand(`collect {job_ids: "tune-1", limit: 2}`))
				spec.Name = "late"
				checkInput(s.must(submitAs("ann", spec)))
			}
		})
	}
}

func TestPartialRerunTakesTagOnlyIfBetter(t *testing.T) {
	s := newTeamState(t, 9)
	s.must(submitAs("ann", sweepSpec("")))
	s.must(taskReport(s.startRun("tune-1_0"), "SUCCEEDED"+reported("loss", 2)))
	s.must(textCommand(`stop_job {job_id: "tune-1"}`))
	rerun := sweepSpec("")
	rerun.Array = &pb.ArraySpec{Count: 2, Indices: "1-2", Whole: "0-2", Parameters: rerun.Array.Parameters}
	s.must(submitAs("ann", rerun))
	s.must(taskReport(s.startRun("tune-2_1"), "SUCCEEDED"+reported("loss", 3)))
	s.checkTaggedRun("tune-1_0")
	s.must(taskReport(s.startRun("tune-2_2"), "SUCCEEDED"+reported("loss", 1)))
	s.checkTaggedRun("tune-2_2")
}

func TestOutputOfBestRunDoesNotExpire(t *testing.T) {
	s := newTeamState(t, 9)
	spec := sweepSpec("")
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "out", Artifact: "model", KeepMs: 1000}}
	s.must(submitAs("ann", spec))
	s.must(taskReport(s.startRun("tune-1_0"), "SUCCEEDED"+reported("loss", 1)))
	s.must(taskReport(s.startRun("tune-1_1"), "SUCCEEDED"+reported("loss", 2)))
	s.nowMS += state.DayMS
	for version, want := range map[uint64]bool{1: true, 2: false} {
		s.must(textCommand(`collect {expired_versions {name: "model", version: %d}}`, version))
		if got := s.State().ArtifactVersion("model", version) != nil; got != want {
			t.Errorf("version %d is kept: %t, want %t", version, got, want)
		}
	}
}

func TestLateEvaluationMovesSweepTag(t *testing.T) {
	s := newTeamState(t, 9)
	spec := sweepSpec("score")
	trainer := trainerWith(redSpec("eval"))
	spec.Checkpoint = trainer.Checkpoint
	spec.EachCheckpoint = trainer.EachCheckpoint
	s.must(submitAs("ann", spec))
	for index := range int32(3) {
		task := s.startRun(state.ChildJobID("tune-1", index))
		s.must(saveStep(task, 10))
		s.must(taskReport(task, "SUCCEEDED"+reported("loss", 1)))
	}
	scores := map[string]float64{"tune-1_0": 1, "tune-1_1": 3, "tune-1_2": 2}
	for job := range s.State().UnfinishedJobs() {
		s.must(textCommand(`apply_plan {gangs {job_id: %q, epoch: 1, tasks {node_id: "n-a"}}}`, job.Id))
		s.must(taskReport(state.TaskID(job.Id, 1, 0), "SUCCEEDED"+reported("score", scores[job.Evaluates])))
	}
	s.checkTaggedRun("tune-1_1")
}

// ledEarly is a report whose error was lowest before the end.
const ledEarly = `SUCCEEDED, metrics {metrics {name: "error", count: 2, min: 1, max: 9, last: 9}}`

func TestSweepSelectsByStoredModel(t *testing.T) {
	const last, best = pb.StoredModel_STORED_MODEL_LAST, pb.StoredModel_STORED_MODEL_BEST
	const endsWithNaN = `SUCCEEDED, metrics {metrics {name: "error", count: 1, min: 1, max: 1, last: 1, non_finite: "NaN"}}`
	trainer := func(selected string) string {
		return fmt.Sprintf(`SUCCEEDED, metrics {metrics {name: "error", count: 2, min: 1, max: 9, last: 9} best_model {metrics {%s}}}`, selected)
	}
	for name, c := range map[string]struct {
		version uint32
		stored  pb.StoredModel
		report  string // of run 0; run 1 ends with the error 2
		want    string
	}{
		"default":           {10, 0, ledEarly, "tune-1_1"},
		"released":          {9, 0, ledEarly, "tune-1_0"},
		"setting":           {10, best, ledEarly, "tune-1_0"},
		"NaN":               {10, 0, endsWithNaN, "tune-1_1"},
		"NaN after best":    {10, best, endsWithNaN, "tune-1_0"},
		"Trainer":           {10, 0, trainer(`name: "error", count: 1, last: 1`), "tune-1_0"},
		"unsaved best step": {10, 0, trainer(`name: "error", count: 1, last: 3`), "tune-1_1"},
		"Trainer keeps NaN": {10, 0, trainer(`name: "error", non_finite: "NaN"`), "tune-1_1"},
		"own metric":        {10, 0, trainer(`name: "other", count: 1, last: 3`), "tune-1_0"},
		"overridden":        {10, last, trainer(`name: "error", count: 1, last: 1`), "tune-1_1"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTeamState(t, c.version)
			spec := sweepSpec("error")
			spec.Array.StoredModel = c.stored
			s.must(submitAs("ann", spec))
			s.must(taskReport(s.startRun("tune-1_0"), c.report))
			s.must(taskReport(s.startRun("tune-1_1"), "SUCCEEDED"+reported("error", 2)))
			s.checkTaggedRun(c.want)
		})
	}
}

func TestSweepIsRankedAgainAfterUpgrade(t *testing.T) {
	s := newTeamState(t, 9)
	s.must(submitAs("ann", sweepSpec("error")))
	s.must(taskReport(s.startRun("tune-1_0"), ledEarly))
	s.must(taskReport(s.startRun("tune-1_1"), "SUCCEEDED"+reported("error", 2)))
	s.must(&pb.Command{Op: &pb.Command_RaiseVersion{RaiseVersion: &pb.RaiseVersion{Version: 10}}})
	s.must(taskReport(s.startRun("tune-1_2"), "SUCCEEDED"+reported("error", 3)))
	s.checkTaggedRun("tune-1_1")
}
