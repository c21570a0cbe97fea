package schedulerinput

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

func TestAgentLabelsDoNotLiftQueueLimit(t *testing.T) {
	n := &pb.Node{Id: "n-a", Name: "a", State: pb.NodeState_NODE_STATE_READY, Queues: []string{"red/lab"}, Labels: map[string]string{allowedQueueLabel("blue"): ""}}
	txn := state.Begin(state.New(), 1, 1)
	if f := txn.PutNode(n); f != nil {
		t.Fatalf("PutNode() failed: %v", f)
	}
	st, node := txn.Commit(), scheduler.Node{Labels: NodeLabels(n)}
	var cache queueLimitCache
	for queue, want := range map[string]bool{"red/lab": true, "red/lab/x": true, "red": false, "red/labs": false, "blue": false} {
		if got := node.Satisfies(&scheduler.NodeExpr{All: cache.constraints(st, queue)}); got != want {
			t.Errorf("Satisfies(constraints of queue %s) = %t, want %t", queue, got, want)
		}
	}
}
