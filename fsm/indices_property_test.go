package fsm

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// TestRandomArrayJobCommandsPreserveInvariants runs the checks of
// TestRandomRaftLogsPreserveInvariantsAndReplayIdentically on logs that mostly contain array jobs
// with explicit indices and per-index dependencies.
func TestRandomArrayJobCommandsPreserveInvariants(t *testing.T) {
	checkRandomLogs(t, drawArrayIndicesCommand, "array", "array ended", "blocked", "unblocked", "copy placed")
}

func drawArrayIndicesCommand(t *rapid.T, s *state.State) *pb.Command {
	if s.Cluster() == nil {
		return commandBuilders["init"](nil, parseScriptLine("init c-1 version=6"))
	}
	if s.Index() < 4 {
		return drawNode(t, s)
	}
	switch rapid.IntRange(0, 9).Draw(t, "kind") {
	case 0, 1:
		w := scriptLine{verb: "submit", set: map[string]string{"generate": "g", "count": "1", "cpu": "100",
			"array": rapid.SampledFrom([]string{"1,3", "0-2", "3", "2-8:3,9", "0-2/1"}).Draw(t, "array")}}
		arrays := slices.DeleteFunc(slices.Collect(s.Jobs()), func(j *pb.Job) bool { return j.Spec.Array == nil })
		if len(arrays) > 0 && drawWithProbability(t, 70) {
			on := arrays[rapid.IntRange(0, len(arrays)-1).Draw(t, "on")]
			w.set["after"] = fmt.Sprintf("%s:each%s", on.Id, rapid.SampledFrom([]string{"", "any", "failed"}).Draw(t, "condition"))
		}
		return submitCommand(w)
	case 2, 3, 4:
		return drawPlan(t, s)
	case 5, 6, 7, 8:
		return drawReport(t, s)
	}
	return drawStop(t, s)
}
