package replication

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// tierSimulation simulates a single-rank job that saves checkpoints on node a, and nodes that copy
// those checkpoints to a peer's memory or to disk as the controller plans.
type tierSimulation struct {
	tierPlanInput
	sent, written []int64 // training steps of the checkpoints that were sent to a peer, and of those written to disk
}

func newTierSimulation() *tierSimulation {
	nodes := []string{"a", "b", "c"}
	spec := &pb.JobSpec{CheckpointEveryMs: 600_000, Checkpoint: &pb.CheckpointSpec{MemoryEveryMs: 30_000, Keep: 2}}
	return &tierSimulation{tierPlanInput: tierPlanInput{Job: &pb.Job{Id: "j-1", Epoch: 1, Spec: spec}, Attempt: &pb.Attempt{Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE},
		ReplicaCount: 2, Stalls: &replicaStalls{}, GangNodes: nodes[:2], ActiveNodes: nodes[:2], Sources: nodes, Targets: nodes, Node: func(string) *pb.Node { return nil }}}
}

// saveCheckpoint registers a checkpoint whose training step is the current time in seconds.
func (w *tierSimulation) saveCheckpoint() {
	part := state.WithCheckpointHolder(&pb.Checkpoint{Epoch: 1, Step: w.NowMS / 1000, RegisteredMs: w.NowMS}, "a", true)
	w.Steps = slices.Insert(w.Steps, 0, state.SavedStep{Epoch: 1, Step: part.Step, Ranks: []*pb.Checkpoint{part}, RequiredRanks: []int32{0}, Usable: true})
}

// applyPlan plans which checkpoints to copy to a peer or to disk, and carries out the plan. Copies
// to peers complete only if copies is true.
func (w *tierSimulation) applyPlan(copies bool) tierPlan {
	plan := planCheckpointTiers(w.tierPlanInput)
	w.Copying = plan.Copying
	for i, o := range plan.Assignments {
		part := o.Part
		for _, id := range o.NewHolders {
			if copies {
				part, w.sent = state.WithCheckpointHolder(part, id, true), append(w.sent, part.Step)
			}
		}
		if o.Tier != pb.Tier_TIER_MEMORY && len(part.MemoryNodeIds) > 0 {
			part = state.CopyCheckpoint(part)
			part.MemoryNodeIds, w.written = nil, append(w.written, part.Step)
		}
		w.Steps[i].Ranks[0] = part
	}
	w.Steps = slices.DeleteFunc(w.Steps, func(s state.SavedStep) bool {
		return slices.ContainsFunc(plan.Prune, func(at *pb.ResumePoint) bool { return at.Step == s.Step })
	})
	return plan
}

// simulateTraining advances time by the given number of seconds, and saves a checkpoint at the
// interval every.
func (w *tierSimulation) simulateTraining(every, seconds int64) {
	for range seconds {
		if w.NowMS += 1000; w.NowMS%(every*1000) == 0 {
			w.saveCheckpoint()
		}
		w.applyPlan(true)
	}
	w.applyPlan(true)
}

func (w *tierSimulation) String() string {
	var all []string
	for _, o := range planCheckpointTiers(w.tierPlanInput).Assignments {
		all = append(all, fmt.Sprint(o.Part.Step, " ", []string{"disk", "memory", "both"}[o.Tier], " ", o.Part.NodeIds))
	}
	return strings.Join(all, ", ")
}

func (w *tierSimulation) checkKeptCheckpoints(t *testing.T, want string) {
	t.Helper()
	if got := w.String(); got != want {
		t.Errorf("checkpoints kept at %d s = %s, want %s", w.NowMS/1000, got, want)
	}
}

func TestCheckpointsAreCopiedToPeerAndEveryTwentiethIsPersisted(t *testing.T) {
	w := newTierSimulation()
	w.simulateTraining(30, 1860)
	if len(w.sent) != 62 || !slices.Equal(w.written, []int64{600, 1200, 1800}) {
		t.Errorf("the steps %v were sent to a peer and %v were written to disk, want 62 sent and [600 1200 1800] written", w.sent, w.written)
	}
	w.checkKeptCheckpoints(t, "1860 memory [a b], 1800 disk [a b], 1200 disk [a b]")
}

func TestCheckpointsAreReplicatedOftenEnoughToBoundLostWork(t *testing.T) {
	for every := int64(1); every <= 30; every++ {
		w := newTierSimulation()
		w.simulateTraining(every, 300)
		for i := 1; i < len(w.sent); i++ {
			if gap := w.sent[i] - w.sent[i-1]; gap > 30 || gap < 15 {
				t.Fatalf("with a save every %d s, the steps %v were sent to a peer, want gaps of 15 to 30 s", every, w.sent)
			}
		}
	}
}

func TestLastCheckpointIsReplicatedAndPersistedOnTime(t *testing.T) {
	w := newTierSimulation()
	w.simulateTraining(2, 4)
	w.checkKeptCheckpoints(t, "4 memory [a], 2 memory [a b]")
	if plan := w.applyPlan(true); plan.ReplanAfter.Seconds() != 28 {
		t.Errorf("plan.ReplanAfter = %s, want 28s", plan.ReplanAfter)
	}
	w.simulateTraining(1000, 28)
	w.checkKeptCheckpoints(t, "4 memory [a b]")
	w.simulateTraining(1000, 600)
	w.checkKeptCheckpoints(t, "4 both [a b]")
}

func TestNewerCheckpointDoesNotCancelSlowCheckpointCopy(t *testing.T) {
	w := newTierSimulation()
	w.simulateTraining(30, 30)
	for range 5 {
		w.NowMS += 30_000
		w.saveCheckpoint()
		w.applyPlan(false)
	}
	w.checkKeptCheckpoints(t, "180 memory [a], 60 memory [a], 30 memory [a b]")
	if w.applyPlan(true); !slices.Equal(w.sent, []int64{30, 60}) {
		t.Errorf("the steps %v were sent to a peer, want [30 60]", w.sent)
	}
}

func TestNewestCheckpointIsPersistedAfterLastAttempt(t *testing.T) {
	w := newTierSimulation()
	w.simulateTraining(2, 4)
	w.Attempt.State, w.Attempt.EndedMs = pb.AttemptState_ATTEMPT_STATE_ENDED, w.NowMS
	w.simulateTraining(1000, 9)
	w.checkKeptCheckpoints(t, "4 memory [a], 2 memory [a b]")
	w.simulateTraining(1000, 1)
	w.checkKeptCheckpoints(t, "4 disk [a b]")

	w = newTierSimulation()
	w.simulateTraining(2, 4)
	w.Job.FinishedMs = w.NowMS
	w.simulateTraining(1000, 1)
	w.checkKeptCheckpoints(t, "4 disk [a b]")
}

func TestCheckpointIsReplicatedAgainAfterHostLoss(t *testing.T) {
	w := newTierSimulation()
	w.simulateTraining(2, 4)
	w.Sources, w.Targets = []string{"b", "c"}, []string{"b", "c"}
	w.simulateTraining(1000, 1)
	w.checkKeptCheckpoints(t, "4 memory [a], 2 memory [a b c]")
}

// TestSharedCheckpointIsPrefetchedToAllRanks covers a checkpoint that one rank saves for the whole
// gang. It is copied to the peer first, and then to every node that would need it for a restart.
func TestSharedCheckpointIsPrefetchedToAllRanks(t *testing.T) {
	wide := strings.Fields("a b c d e f g h i j k l m n o p q")
	for _, c := range []struct {
		name   string
		change func(*tierSimulation)
		want   string
	}{
		{"gang and spare", func(*tierSimulation) {}, "[a b c e]"},
		{"a drained node", func(w *tierSimulation) { w.Targets = []string{"a", "b", "d", "e"} }, "[a b e]"},
		{"copies: 1", func(w *tierSimulation) { w.ReplicaCount = 1 }, "[a]"},
		{"too wide", func(w *tierSimulation) { w.GangNodes, w.Sources, w.Targets = wide, wide, wide }, "[a b]"},
		{"another rank has a part of its own", func(w *tierSimulation) { w.Steps[0].RequiredRanks = []int32{0, 1} }, "[a b]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newTierSimulation()
			w.GangNodes, w.SpareNodes, w.Sources, w.Targets = []string{"a", "b", "c", "c"}, []string{"e"}, wide[:5], wide[:5]
			w.saveCheckpoint()
			c.change(w)
			if w.applyPlan(true); len(w.sent) > 1 {
				t.Errorf("the first plan copied the checkpoint to %d nodes besides the peer, want 0", len(w.sent)-1)
			}
			w.applyPlan(true)
			w.checkKeptCheckpoints(t, "0 memory "+c.want)
		})
	}
}

// TestCheckpointReplicationPrefersPeerInOtherRack checks that each node of a gang copies its
// checkpoints to one other node, in another rack if possible.
func TestCheckpointReplicationPrefersPeerInOtherRack(t *testing.T) {
	for _, c := range []struct{ gang, others, want string }{
		{"a1 a2 a3", "", "a2 a3 a1"},
		{"a1 a2 a3", "a4", "a2 a3 a1"},
		{"a1 a2 b1 b2 c1 c2", "d1", "b1 b2 c1 c2 a1 a2"},
		{"a1 a2 a3 b1", "", "b1 b1 b1 a3"},
		{"a1", "", ""},
	} {
		if got := checkpointPeers(c.gang, c.others); strings.Join(got, " ") != c.want {
			t.Errorf("checkpoint peers of the gang %q with the other nodes %q = %v, want %s", c.gang, c.others, got, c.want)
		}
	}
	if got := checkpointPeers("a1 a2 a3", "a4 b1 b2 c1"); !slices.Equal(slices.Sorted(slices.Values(got)), []string{"b1", "b2", "c1"}) {
		t.Errorf("checkpoint peers of a gang in one rack = %v, want b1, b2 and c1", got)
	}
}

// checkpointPeers returns the checkpoint peer of each node of a gang. The first letter of a node's
// name is its rack.
func checkpointPeers(gang, others string) (out []string) {
	all := slices.Sorted(slices.Values(strings.Fields(gang + " " + others)))
	p := newReplicaRing(tierPlanInput{Job: &pb.Job{Id: "j-1"}, ReplicaCount: 2, GangNodes: strings.Fields(gang), Targets: all, MultiRack: all[0][0] != all[len(all)-1][0],
		Node: func(id string) *pb.Node { return &pb.Node{Labels: map[string]string{"rack": id[:1]}} }})
	for rank, id := range strings.Fields(gang) {
		out = append(out, p.pickTarget(&pb.Checkpoint{Rank: int32(rank), NodeIds: []string{id}}, nil))
	}
	return out
}

func TestLastReplicatedCheckpointIsKeptWhileAgentsAreDisconnected(t *testing.T) {
	for _, connected := range [][]string{nil, {"a"}, {"b"}, {"a", "c"}} {
		w := newTierSimulation()
		w.simulateTraining(2, 4)
		w.Sources, w.Targets = connected, connected
		for range 100 {
			w.NowMS += 1000
			w.saveCheckpoint()
			w.applyPlan(false)
		}
		if got := w.String(); !strings.Contains(got, "2 memory [a b]") || len(w.Steps) > 4 {
			t.Errorf("with the connected nodes %v, the job keeps %s, want at most 4 steps, including step 2 on a and b", connected, got)
		}
	}
}

func TestNewLeaderKeepsCheckpointsUntilAgentsConnect(t *testing.T) {
	w := newTierSimulation()
	for range 3 {
		w.NowMS += 1000
		w.saveCheckpoint()
	}
	w.Sources, w.Targets = nil, nil
	w.Node = func(string) *pb.Node { return &pb.Node{State: pb.NodeState_NODE_STATE_READY} }
	if plan := w.applyPlan(false); len(plan.Prune) > 0 {
		t.Errorf("plan.Prune before any agent connects = %v, want none", plan.Prune)
	}
}

// TestDepartingNodeReplicatesStepsThatAreNotDue covers a complete step, and a step that other ranks
// are still saving.
func TestDepartingNodeReplicatesStepsThatAreNotDue(t *testing.T) {
	w := newTierSimulation()
	w.simulateTraining(30, 30)
	for range 2 {
		w.NowMS += 1000
		w.saveCheckpoint()
	}
	w.Steps[0].Usable = false
	w.applyPlan(true)
	w.checkKeptCheckpoints(t, "32 memory [a], 31 memory [a], 30 memory [a b]")
	w.ReplicaCount, w.Targets, w.Departing = 1, []string{"b", "c"}, []string{"a"}
	w.applyPlan(true)
	w.checkKeptCheckpoints(t, "32 memory [a b], 31 memory [a b], 30 memory [a b]")
}
