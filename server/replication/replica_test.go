package replication

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// nodeOnMachine returns a node whose machine is the first letter of its ID.
func nodeOnMachine(id string) *pb.Node { return &pb.Node{Id: id, BootId: id[:1]} }

// gangSimulation simulates a gang that saves on disk, with one rank on each node of the gang.
type gangSimulation struct {
	tierPlanInput
	lastStep int64
}

func newGangSimulation(gang, others string) *gangSimulation {
	all := slices.Sorted(slices.Values(strings.Fields(gang + " " + others)))
	return &gangSimulation{tierPlanInput: tierPlanInput{
		Job:     &pb.Job{Id: "j-1", Epoch: 1, Spec: &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Keep: 2}}},
		Attempt: &pb.Attempt{Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE}, ReplicaCount: 2, Stalls: &replicaStalls{},
		GangNodes: strings.Fields(gang), ActiveNodes: strings.Fields(gang), Sources: all, Targets: all, Node: nodeOnMachine}}
}

func (w *gangSimulation) save() {
	w.lastStep++
	s := state.SavedStep{Epoch: 1, Step: w.lastStep, Usable: true}
	for rank, id := range w.GangNodes {
		s.Ranks = append(s.Ranks, &pb.Checkpoint{JobId: w.Job.Id, Epoch: 1, Step: s.Step, Rank: int32(rank), NodeIds: []string{id}})
		s.RequiredRanks = append(s.RequiredRanks, int32(rank))
	}
	w.Steps = slices.Insert(w.Steps, 0, s)
}

// plan computes a plan, prunes its steps, and returns the assignments that have a new holder.
func (w *gangSimulation) plan() []tierAssignment {
	plan := planCheckpointTiers(w.tierPlanInput)
	w.Copying = plan.Copying
	w.Steps = slices.DeleteFunc(w.Steps, func(s state.SavedStep) bool { return slices.ContainsFunc(plan.Prune, s.Is) })
	return slices.DeleteFunc(plan.Assignments, func(a tierAssignment) bool { return len(a.NewHolders) == 0 })
}

// checkCopies compares the planned copies, written as STEP:NODE in rank order, and completes them.
func (w *gangSimulation) checkCopies(t *testing.T, when, want string) {
	t.Helper()
	var got []string
	for _, a := range w.plan() {
		got = append(got, fmt.Sprintf("%d:%s", a.Part.Step, a.NewHolders[0]))
		a.Part.NodeIds = state.WithCheckpointHolder(a.Part, a.NewHolders[0], false).NodeIds
	}
	if strings.Join(got, " ") != want {
		t.Errorf("the copies %s are %v, want %s", when, got, want)
	}
}

func TestSlowLinkCopiesOneStepAndThenTheNewest(t *testing.T) {
	w := newGangSimulation("a b c", "")
	for range 10 {
		w.save()
		w.plan()
	}
	if len(w.Steps) != 3 {
		t.Errorf("the job keeps %d steps, want the 2 newest and the step that is being copied", len(w.Steps))
	}
	w.checkCopies(t, "after ten saves", "1:b 1:c 1:a")
	w.checkCopies(t, "after step 1", "10:b 10:c 10:a")
	w.checkCopies(t, "on idle links", "9:b 9:c 9:a")
	w.checkCopies(t, "at the end", "")
}

func TestOlderStepYieldsToNewSave(t *testing.T) {
	w := newGangSimulation("a b", "")
	w.Job.Spec.Checkpoint.Keep = 3
	w.save()
	w.save()
	w.checkCopies(t, "after two saves", "2:b 2:a")
	w.plan()
	w.save()
	w.checkCopies(t, "after a save during the copy of step 1", "3:b 3:a")
}

func TestAmendedPartIsKeptUntilItsSuccessorIsCopied(t *testing.T) {
	w := newGangSimulation("a b", "")
	w.save()
	w.checkCopies(t, "of the first save", "1:b 1:a")
	replaced := w.Steps[0].Ranks[1]
	w.Steps[0].Ranks[1] = &pb.Checkpoint{Epoch: 1, Step: 1, Rank: 1, Revision: 1, NodeIds: []string{"b"}}
	w.Steps = append(w.Steps, state.SavedStep{Epoch: 1, Step: 1, Revision: 9, Superseded: true, Ranks: []*pb.Checkpoint{replaced}})
	w.checkCopies(t, "after the amendment", "1:a")
	during := len(w.Steps)
	w.plan()
	if during != 2 || len(w.Steps) != 1 {
		t.Errorf("the job keeps %d steps during the copy and %d afterwards, want 2 and 1", during, len(w.Steps))
	}
}

func TestPartAmendedInTransitIsKeptUntilItsSuccessorIsCopied(t *testing.T) {
	w := newGangSimulation("a b", "")
	w.save()
	replaced := w.Steps[0].Ranks[1]
	w.Steps[0].Ranks[1] = &pb.Checkpoint{Epoch: 1, Step: 1, Rank: 1, Revision: 1, NodeIds: []string{"b"}}
	w.Steps = append(w.Steps, state.SavedStep{Epoch: 1, Step: 1, Revision: 9, Superseded: true, Ranks: []*pb.Checkpoint{replaced}})
	w.checkCopies(t, "after the amendment", "1:b 1:a")
	during := len(w.Steps)
	w.plan()
	if during != 2 || len(w.Steps) != 1 {
		t.Errorf("the job keeps %d steps during the copy and %d afterwards, want 2 and 1", during, len(w.Steps))
	}
}

func TestFinalStepIsCopiedFirst(t *testing.T) {
	w := newGangSimulation("a b", "c d e")
	w.save()
	w.plan()
	w.save()
	w.Job.FinishedMs = 1
	w.ActiveNodes = nil
	w.checkCopies(t, "after the job's end", "2:b 2:a")
}

func TestRankKeepsItsPeer(t *testing.T) {
	w := newGangSimulation("b d f", "a c e")
	w.save()
	w.checkCopies(t, "of the first save", "1:d 1:f 1:b")
	w.GangNodes = strings.Fields("b d c")
	w.save()
	w.checkCopies(t, "after a restart on another node", "2:d 2:f 2:b")
	w.Targets = strings.Fields("a b c d e")
	w.Sources = w.Targets
	w.checkCopies(t, "after the loss of a peer", "2:b")
}

func TestPeerIsOnAnotherMachine(t *testing.T) {
	for _, c := range []struct{ gang, others, want string }{
		{"a1 a2 b1 b2", "", "1:b1 1:b2 1:a1 1:a2"},
		{"a1 a2", "b1", "1:b1 1:b1"},
		{"a1 a2", "a3", "1:a2 1:a1"},
	} {
		w := newGangSimulation(c.gang, c.others)
		w.save()
		w.checkCopies(t, "of the gang "+c.gang, c.want)
		w.checkCopies(t, "after the first copies", "")
	}
	w := newGangSimulation("a1 a2", "")
	w.save()
	w.checkCopies(t, "on one machine", "1:a2 1:a1")
	w.Targets = strings.Fields("a1 a2 b1")
	w.checkCopies(t, "after a second machine has joined", "1:b1 1:b1")
}

func TestDrainedNodeIsEvacuatedAfterItsTasksEnd(t *testing.T) {
	w := newGangSimulation("a", "b")
	w.ReplicaCount = 1
	w.Targets = []string{"b"}
	w.save()
	w.save()
	w.Steps[0].Usable = false
	if got := len(w.plan()); got != 1 {
		t.Errorf("a drained node that runs the job sends %d steps at a time, want 1", got)
	}
	w.ActiveNodes = nil
	w.checkCopies(t, "after the task's end", "2:b 1:b")
}

func TestStalledPeersAreTheLastChoice(t *testing.T) {
	w := newGangSimulation("a b c", "")
	w.save()
	series := seriesOf(stored.PartKey(w.Steps[0].Ranks[0]))
	for i, want := range []string{"b", "c", "b", "c"} {
		copies := w.plan()
		if got := copies[0].NewHolders[0]; got != want || copies[1].NewHolders[0] != "c" {
			t.Errorf("after %d stalls of rank 0, the copies are %v, want %s for rank 0 and c for rank 1", i, copies, want)
		}
		w.Stalls.recordStall(series, want, time.Duration(i))
	}
}

func TestReplicaStallsOnlyWithoutProgress(t *testing.T) {
	transfer := func(digest string, done int64) []*pb.Transfer {
		return []*pb.Transfer{{ContentSha256: []byte(digest), DoneBytes: done}}
	}
	for _, c := range []struct {
		name    string
		report  func(i int64) []*pb.Transfer
		stalled bool
	}{
		{"slow", func(i int64) []*pb.Transfer { return transfer("own", i) }, false},
		{"queued behind other content", func(i int64) []*pb.Transfer { return transfer("other", i) }, false},
		{"never started", func(int64) []*pb.Transfer { return nil }, true},
		{"restarting", func(i int64) []*pb.Transfer { return transfer("own", i%2) }, true},
		{"failing on a busy node", func(i int64) []*pb.Transfer { return append(transfer("own", 0), transfer("other", i)...) }, true},
	} {
		var s replicaStalls
		content := stored.Ref{Key: stored.Key{Artifact: "model"}, Digest: "own"}
		s.track(fetch{"b", content}, 0)
		for i := range int64(10) {
			now := time.Duration(i) * replicaStallTimeout / 2
			s.check(now)
			s.recordTransfers("b", c.report(i), c.report(i+1), now)
		}
		if got := len(s.stalledNodes(content.Key)) > 0; got != c.stalled {
			t.Errorf("a fetch that is %s is stalled: %v, want %v", c.name, got, c.stalled)
		}
	}
}

func TestSurplusReplicasLeaveTwoMachines(t *testing.T) {
	ids := strings.Fields("a1 a2 a3 b1")
	for i := range 20 {
		v := &pb.ArtifactVersion{Artifact: fmt.Sprint("model-", i), NodeIds: ids}
		if got := surplusReplicaNodes(v, replicaTargets{ids: ids, node: nodeOnMachine}, 2); len(got) != 2 || slices.Contains(got, "b1") {
			t.Errorf("surplusReplicaNodes(%s) = %v, want two nodes of machine a", v.Artifact, got)
		}
	}
}
