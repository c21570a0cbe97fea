package controller

import (
	"slices"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestNewLeaderWaitsBeforeRemovingEphemeralNodes(t *testing.T) {
	for _, c := range []struct {
		name    string
		paused  bool
		elapsed time.Duration
		want    []string
	}{
		{"during the grace period", false, maxEphemeralGrace - time.Second, nil},
		{"after the grace period", false, maxEphemeralGrace, []string{"old"}},
		{"after the retention time", false, time.Hour, []string{"old", "recent"}},
		{"paused after a restore", true, time.Hour, nil},
	} {
		x := state.Begin(state.New(), 1, dayMS)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 7, Paused: c.paused})
		for id, sinceMS := range map[string]int64{"old": 1, "recent": dayMS, "permanent": 1} {
			for _, s := range []pb.NodeState{pb.NodeState_NODE_STATE_READY, pb.NodeState_NODE_STATE_SILENT} {
				if f := x.PutNode(&pb.Node{Id: id, Name: id, State: s, StateSinceMs: sinceMS}); f != nil {
					t.Fatalf("PutNode() = %v, want no fault", f)
				}
			}
			x.PutEnrollment(&pb.Enrollment{NodeId: id, Presets: &pb.NodePresets{Ephemeral: id != "permanent"}})
		}
		leader := New(Config{}, x.Commit(), 0)
		leader.now = c.elapsed
		var got []string
		for _, command := range leader.removeExpiredNodes() {
			got = append(got, command.GetRemoveNode().GetNodeId())
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: removeExpiredNodes() removes %v, want %v", c.name, got, c.want)
		}
	}
}
