package fsm

import (
	"fmt"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestFinalDivergenceSurvivesRecoveryOfAnotherRank(t *testing.T) {
	k := newScenario(t)
	k.runLine(fmt.Sprint("init c-1 version=", StateVersion))
	k.runLine("node n-a cpu=4000")
	k.runLine("submit train count=3 cpu=1000")
	if out := k.runLine("plan train-1 1 n-a//20000 n-a n-a"); !strings.HasPrefix(out, "ok") {
		t.Fatalf("the plan failed: %s", out)
	}
	apply := func(c *pb.Command) {
		t.Helper()
		if out := k.applyCommands([]*pb.Command{c}); !strings.HasPrefix(out, "ok") || strings.Contains(out, "VIOLATED") {
			t.Fatalf("the command %v failed: %s", c, out)
		}
	}
	finish := func(rank int32, nonFinite string) {
		t.Helper()
		report := &pb.TaskReport{TaskId: state.TaskID("train-1", 1, rank), Epoch: 1, State: pb.TaskState_TASK_STATE_SUCCEEDED,
			Metrics: &pb.MetricSummary{Rank: rank, Metrics: []*pb.Metric{{Name: "loss", Count: 1, NonFinite: nonFinite}}}}
		apply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: "n-a", Reports: []*pb.TaskReport{report}}}})
	}
	apply(&pb.Command{Op: &pb.Command_Remark{Remark: &pb.Remark{TaskId: state.TaskID("train-1", 1, 0), Kind: divergedEventKind,
		Divergence: &pb.Divergence{Metric: "loss", Value: "NaN"}}}})
	finish(1, "NaN")
	finish(2, "NaN")
	finish(0, "")
	if d := k.fsm.State().Attempt("train-1", 1).Divergence; d.GetRank() != 1 {
		t.Errorf("the divergence is %v, want that of rank 1", d)
	}
	if events := k.runLine("events job train-1"); strings.Count(events, divergedEventKind) != 1 {
		t.Errorf("the events are:\n%swant one %s", events, divergedEventKind)
	}
}
