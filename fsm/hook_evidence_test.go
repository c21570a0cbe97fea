package fsm

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestRejectedArrayDrainsShareOfLargeCluster(t *testing.T) {
	const nodes = 2000
	s := newScenario(t)
	apply := func(format string, args ...any) { // omits the invariant checks, which scan all nodes
		line := parseScriptLine(fmt.Sprintf(format, args...))
		s.index++
		entry := &pb.Entry{TimeMs: s.timeMS, Commands: []*pb.Command{commandBuilders[line.verb](s, line)}}
		if f := s.fsm.Apply(s.index, entry)[0].Fault; f != nil {
			t.Fatal(f)
		}
	}
	apply("init c-1")
	for i := range nodes {
		apply("node n-%d", i)
	}
	apply("submit sweep array=%d cpu=100", nodes)
	tried := 0
	for ; tried < nodes && !s.fsm.State().Job("sweep-1").Held; tried++ {
		apply("plan sweep-1_%d 1 n-%[1]d", tried)
		apply("node n-%d hook=prolog hooks=sweep-1_%[1]d.e1.r0@1", tried)
	}
	status := s.fsm.State().HookStatus()
	if drained := status.Failing - status.OverLimit; drained != 400 || tried != 417 {
		t.Errorf("the array drained %d nodes and tried %d, want 400 and 417", drained, tried)
	}
}
