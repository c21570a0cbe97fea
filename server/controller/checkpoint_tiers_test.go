package controller

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// world simulates a single-rank job that saves checkpoints on node a, and nodes that copy those
// checkpoints to a peer's memory or to disk as the controller plans.
type world struct {
	tierPlanInput
	sent, written []int64 // training steps of the checkpoints that were sent to a peer, and of those written to disk
}

func newWorld() *world {
	nodes := []string{"a", "b", "c"}
	spec := &pb.JobSpec{CheckpointEveryMs: 600_000, Checkpoint: &pb.CheckpointSpec{MemoryEveryMs: 30_000, Keep: 2}}
	return &world{tierPlanInput: tierPlanInput{Job: &pb.Job{Id: "j-1", Epoch: 1, Spec: spec}, Attempt: &pb.Attempt{Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE},
		ReplicaCount: 2, GangNodes: nodes[:2], Sources: nodes, Targets: nodes, Node: func(string) *pb.Node { return nil }}}
}

// save registers a checkpoint whose training step is the current time in seconds.
func (w *world) save() {
	part := state.WithCheckpointHolder(&pb.Checkpoint{Epoch: 1, Step: w.NowMS / 1000, RegisteredMs: w.NowMS}, "a", true)
	w.Steps = slices.Insert(w.Steps, 0, state.SavedStep{Epoch: 1, Step: part.Step, Ranks: []*pb.Checkpoint{part}, RequiredRanks: []int32{0}, Usable: true})
}

// obey plans which checkpoints to copy to a peer or to disk, and carries out the plan. Copies to
// peers complete only if copies is true.
func (w *world) obey(copies bool) tierPlan {
	plan := planCheckpointTiers(w.tierPlanInput)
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

// train advances time by the given number of seconds, and saves a checkpoint at the interval every.
func (w *world) train(every, seconds int64) {
	for range seconds {
		if w.NowMS += 1000; w.NowMS%(every*1000) == 0 {
			w.save()
		}
		w.obey(true)
	}
	w.obey(true)
}

func (w *world) String() string {
	var all []string
	for _, o := range planCheckpointTiers(w.tierPlanInput).Assignments {
		all = append(all, fmt.Sprint(o.Part.Step, " ", []string{"disk", "memory", "both"}[o.Tier], " ", o.Part.NodeIds))
	}
	return strings.Join(all, ", ")
}

func (w *world) is(t *testing.T, want string) {
	t.Helper()
	if got := w.String(); got != want {
		t.Errorf("at %d s it keeps %s, and not %s", w.NowMS/1000, got, want)
	}
}

func TestCheckpointsAreCopiedToPeerAndEveryTwentiethIsPersisted(t *testing.T) {
	w := newWorld()
	w.train(30, 1860)
	if len(w.sent) != 62 || !slices.Equal(w.written, []int64{600, 1200, 1800}) {
		t.Errorf("sent %v, written %v", w.sent, w.written)
	}
	w.is(t, "1860 memory [a b], 1800 disk [a b], 1200 disk [a b]")
}

func TestCheckpointsAreReplicatedOftenEnoughToBoundLostWork(t *testing.T) {
	for every := int64(1); every <= 30; every++ {
		w := newWorld()
		w.train(every, 300)
		for i := 1; i < len(w.sent); i++ {
			if gap := w.sent[i] - w.sent[i-1]; gap > 30 || gap < 15 {
				t.Fatalf("of a save every %d s these are sent: %v", every, w.sent)
			}
		}
	}
}

func TestLastCheckpointIsReplicatedAndPersistedOnTime(t *testing.T) {
	w := newWorld()
	w.train(2, 4)
	w.is(t, "4 memory [a], 2 memory [a b]")
	if plan := w.obey(true); plan.ReplanAfter.Seconds() != 28 {
		t.Errorf("the next plan is due in %s", plan.ReplanAfter)
	}
	w.train(1000, 28)
	w.is(t, "4 memory [a b]")
	w.train(1000, 600)
	w.is(t, "4 both [a b]")
}

func TestNewerCheckpointDoesNotCancelSlowCheckpointCopy(t *testing.T) {
	w := newWorld()
	w.train(30, 30)
	for range 5 {
		w.NowMS += 30_000
		w.save()
		w.obey(false)
	}
	w.is(t, "180 memory [a], 60 memory [a], 30 memory [a b]")
	if w.obey(true); !slices.Equal(w.sent, []int64{30, 60}) {
		t.Errorf("sent %v", w.sent)
	}
}

func TestNewestCheckpointIsPersistedAfterLastAttempt(t *testing.T) {
	w := newWorld()
	w.train(2, 4)
	w.Attempt.State, w.Attempt.EndedMs = pb.AttemptState_ATTEMPT_STATE_ENDED, w.NowMS
	w.train(1000, 9)
	w.is(t, "4 memory [a], 2 memory [a b]")
	w.train(1000, 1)
	w.is(t, "4 disk [a b]")

	w = newWorld()
	w.train(2, 4)
	w.Job.FinishedMs = w.NowMS
	w.train(1000, 1)
	w.is(t, "4 disk [a b]")
}

func TestCheckpointIsReplicatedAgainAfterHostLoss(t *testing.T) {
	w := newWorld()
	w.train(2, 4)
	w.Sources, w.Targets = []string{"b", "c"}, []string{"b", "c"}
	w.train(1000, 1)
	w.is(t, "4 memory [a], 2 memory [a b c]")
}

// TestSharedCheckpointIsPrefetchedToAllRanks covers a checkpoint that one rank saves for the whole
// gang. It is copied to the peer first, and then to every node that would need it for a restart.
func TestSharedCheckpointIsPrefetchedToAllRanks(t *testing.T) {
	wide := strings.Fields("a b c d e f g h i j k l m n o p q")
	for _, c := range []struct {
		name   string
		change func(*world)
		want   string
	}{
		{"gang and spare", func(*world) {}, "[a b c e]"},
		{"a drained node", func(w *world) { w.Targets = []string{"a", "b", "d", "e"} }, "[a b e]"},
		{"copies: 1", func(w *world) { w.ReplicaCount = 1 }, "[a]"},
		{"too wide", func(w *world) { w.GangNodes, w.Sources, w.Targets = wide, wide, wide }, "[a b]"},
		{"another rank has a part of its own", func(w *world) { w.Steps[0].RequiredRanks = []int32{0, 1} }, "[a b]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld()
			w.GangNodes, w.SpareNodes, w.Sources, w.Targets = []string{"a", "b", "c", "c"}, []string{"e"}, wide[:5], wide[:5]
			w.save()
			c.change(w)
			if w.obey(true); len(w.sent) > 1 {
				t.Errorf("the peer shares the links with %d others", len(w.sent)-1)
			}
			w.obey(true)
			w.is(t, "0 memory "+c.want)
		})
	}
}

// TestCheckpointReplicationPrefersPeerInOtherRack checks that each node of a gang copies its checkpoints to
// one other node, in another rack if possible.
func TestCheckpointReplicationPrefersPeerInOtherRack(t *testing.T) {
	for _, c := range []struct{ gang, others, want string }{
		{"a1 a2 a3", "", "a2 a3 a1"},
		{"a1 a2 a3", "a4", "a2 a3 a1"},
		{"a1 a2 b1 b2 c1 c2", "d1", "b1 b2 c1 c2 a1 a2"},
		{"a1 a2 a3 b1", "", "b1 b1 b1 a3"},
		{"a1", "", ""},
	} {
		if got := peersOf(c.gang, c.others); strings.Join(got, " ") != c.want {
			t.Errorf("%s beside %q give to %v, and not to %s", c.gang, c.others, got, c.want)
		}
	}
	if got := peersOf("a1 a2 a3", "a4 b1 b2 c1"); !slices.Equal(slices.Sorted(slices.Values(got)), []string{"b1", "b2", "c1"}) {
		t.Errorf("a gang in one rack gives to %v", got)
	}
}

// peersOf returns the checkpoint peer of each node of a gang. The first letter of a node's name is
// its rack.
func peersOf(gang, others string) (out []string) {
	all := slices.Sorted(slices.Values(strings.Fields(gang + " " + others)))
	p := newReplicaRing(tierPlanInput{Job: &pb.Job{Id: "j-1"}, GangNodes: strings.Fields(gang), Targets: all,
		Node: func(id string) *pb.Node { return &pb.Node{Labels: map[string]string{"rack": id[:1]}} }})
	for _, id := range strings.Fields(gang) {
		out = append(out, p.pickTarget(&pb.Checkpoint{NodeIds: []string{id}}))
	}
	return out
}

func TestLastReplicatedCheckpointIsKeptWhileAgentsAreDisconnected(t *testing.T) {
	for _, connected := range [][]string{nil, {"a"}, {"b"}, {"a", "c"}} {
		w := newWorld()
		w.train(2, 4)
		w.Sources, w.Targets = connected, connected
		for range 100 {
			w.NowMS += 1000
			w.save()
			w.obey(false)
		}
		if got := w.String(); !strings.Contains(got, "2 memory [a b]") || len(w.Steps) > 4 {
			t.Errorf("with sessions of %v, the job keeps %s", connected, got)
		}
	}
}

func TestNewLeaderKeepsCheckpointsUntilAgentsConnect(t *testing.T) {
	w := newWorld()
	for range 3 {
		w.NowMS += 1000
		w.save()
	}
	w.Sources, w.Targets = nil, nil
	w.Node = func(string) *pb.Node { return &pb.Node{State: pb.NodeState_NODE_STATE_READY} }
	if plan := w.obey(false); len(plan.Prune) > 0 {
		t.Errorf("the leader prunes %v", plan.Prune)
	}
}

// TestDepartingNodeReplicatesStepsThatAreNotDue covers a complete step, and a step that other ranks
// are still saving.
func TestDepartingNodeReplicatesStepsThatAreNotDue(t *testing.T) {
	w := newWorld()
	w.train(30, 30)
	for range 2 {
		w.NowMS += 1000
		w.save()
	}
	w.Steps[0].Usable = false
	w.obey(true)
	w.is(t, "32 memory [a], 31 memory [a], 30 memory [a b]")
	w.ReplicaCount, w.Targets, w.Departing = 1, []string{"b", "c"}, []string{"a"}
	w.obey(true)
	w.is(t, "32 memory [a b], 31 memory [a b], 30 memory [a b]")
}
