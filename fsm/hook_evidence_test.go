package fsm

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// newUncheckedApplier returns a function that applies one line of a script. The function omits the
// invariant checks, which scan all nodes.
func newUncheckedApplier(t testing.TB, s *scenario) func(format string, args ...any) {
	return func(format string, args ...any) {
		line := parseScriptLine(fmt.Sprintf(format, args...))
		s.index++
		entry := &pb.Entry{TimeMs: s.timeMS, Commands: []*pb.Command{commandBuilders[line.verb](s, line)}}
		if f := s.fsm.Apply(s.index, entry)[0].Fault; f != nil {
			t.Fatal(f)
		}
	}
}

func TestRejectedArrayDrainsShareOfLargeCluster(t *testing.T) {
	const nodes = 2000
	s := newScenario(t)
	apply := newUncheckedApplier(t, s)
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

// BenchmarkStartAfterPrologFailure measures the first start on a node after a prolog failure, with
// 100,000 pending jobs. After an outage of the prolog, every node reports such a start.
func BenchmarkStartAfterPrologFailure(b *testing.B) {
	s := newScenario(b)
	apply := newUncheckedApplier(b, s)
	apply("init c-1")
	apply("node n-a hook=prolog")
	for i := range 10 {
		apply("submit backlog%d array=10000 cpu=100", i)
	}
	for i := 0; b.Loop(); i++ {
		b.StopTimer()
		apply("submit j%d cpu=100", i)
		apply("plan j%d-1 1 n-a", i)
		apply("node n-a hook=prolog hooks=j%d-1.e1.r0@1", i)
		apply("report n-a SUCCEEDED j%d-1.e1.r0", i)
		s.timeMS++
		apply("node n-a hook=prolog")
		apply("submit probe%d cpu=100", i)
		apply("plan probe%d-1 1 n-a", i)
		b.StartTimer()
		apply("report n-a SUCCEEDED probe%d-1.e1.r0", i)
	}
}
