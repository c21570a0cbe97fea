package fsm

import (
	"fmt"
	"testing"
)

func TestRunRecordsEvaluationsThatFinishAfterIt(t *testing.T) {
	for version, want := range map[uint32]string{8: "", 9: "score@10=0.25 score@20=0.5 "} {
		s := newTeamState(t, version)
		finish := func(id, outcome string, score float64) {
			s.must(textCommand(`apply_plan {gangs {job_id: %q, epoch: 1, tasks {node_id: "n-a"}}}`, id))
			s.must(taskReport(id+".e1.r0", fmt.Sprintf(`%s, metrics {step: 7, metrics {name: "score", count: 2, max: 1, last: %g}}`, outcome, score)))
		}
		scores := func() (text string) {
			for _, m := range s.State().Job("train-1").GetEvaluationMetrics() {
				for _, score := range m.Scores {
					text += fmt.Sprintf("%s@%d=%g ", m.Name, score.Step, score.Value)
				}
			}
			return text
		}
		collect := textCommand(`collect {job_ids: ["train-1", "train-eval-2"]}`)
		task := s.start(trainerWith(redSpec("eval")))
		for _, step := range []int{10, 20, 30} {
			s.must(saveStep(task, step))
		}
		s.must(taskReport(task, "SUCCEEDED"))
		finish("train-eval-2", "SUCCEEDED", 0.5)
		if version == 8 && scores() != "" {
			t.Errorf("state version 8 stored the scores %q, want none", scores())
		}
		s.must(collect)
		if isKept := s.State().Job("train-1") != nil; isKept != (version == 9) {
			t.Errorf("version %d: the run is kept: %t, want the opposite", version, isKept)
		}
		finish("train-eval-3", "FAILED, exit_code: 1", 1)
		finish("train-eval-1", "SUCCEEDED", 0.25)
		if got := scores(); got != want {
			t.Errorf("version %d: the scores are %q, want %q", version, got, want)
		}
		s.must(collect)
		if s.State().Job("train-1") != nil {
			t.Errorf("version %d: the run is kept after its last evaluation, want it archived", version)
		}
	}
}
