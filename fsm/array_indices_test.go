package fsm

import (
	"slices"
	"strings"
	"testing"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

func TestSweepParametersCountOnceTowardArraySize(t *testing.T) {
	values := slices.Repeat([]string{strings.Repeat("x", 100)}, 1000)
	for version, wantField := range map[string]string{"7": "array.count", "8": ""} {
		submit := submitCommand(parseScriptLine("submit sweep array=1000"))
		submit.GetSubmitJob().Spec.Array.Parameters = []*pb.SweepParameter{{Name: "text", Values: values}}
		create := commandBuilders["init"](nil, parseScriptLine("init c1 version="+version))
		results := New().Apply(1, &pb.Entry{TimeMs: 1, Commands: []*pb.Command{create, submit}})
		if f := results[1].Fault; results[0].Fault != nil || f.GetField() != wantField || (f == nil) != (wantField == "") {
			t.Errorf("Apply() at state version %s returned %v, want a fault only before version %d", version, results, stateversion.Experiments)
		}
	}
}
