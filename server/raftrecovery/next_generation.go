package raftrecovery

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// NextGenerationState returns the initial state of the next generation. The new generation number
// exceeds both the number in s and highestSeen, because a backup may predate the last recovery.
//
// restored is true if s comes from a backup. Scheduling is then paused until an operator resumes
// it, because jobs that finished after the backup would run again.
func NextGenerationState(s *state.State, taskSecret []byte, restored bool, highestSeen uint64, now time.Time) (*state.State, error) {
	prev := compat.ClusterGeneration(s.Cluster())
	g := compat.NewGeneration(max(prev.Number, highestSeen), "").Next("")
	t := state.Begin(s, s.Index()+(g.Number-prev.Number)*compat.GenerationIndexGap, now.UnixMilli())
	next := proto.CloneOf(t.Cluster())
	g.Tag = newGenerationTag(taskSecret, g.Number)
	next.Generation, next.GenerationTag = g.Number, g.Tag
	next.StateVersion = max(next.StateVersion, fsm.StateVersion) // safe with a single server; older binaries do not support generations
	next.Paused, next.StopStrays = restored || next.Paused, false
	t.PutCluster(next)
	for n := range s.Nodes() { // nodes are unreachable until they connect to the new generation
		if n.State == pb.NodeState_NODE_STATE_READY {
			unreachable := state.CopyNode(n)
			unreachable.State, unreachable.StateSinceMs = pb.NodeState_NODE_STATE_SILENT, t.TimeMS()
			if f := t.PutNode(unreachable); f != nil {
				return nil, fault.Of(f)
			}
		}
	}
	reason := "the cluster was recovered from a single server after losing quorum"
	if restored {
		reason = "a backup was restored"
	}
	t.AddEvent(&pb.Event{Kind: "cluster.generation", Message: fmt.Sprintf("cluster generation %s started after Raft index %d: %s", g, s.Index(), reason)})
	return t.Commit(), nil
}
