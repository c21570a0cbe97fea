package fsm

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// checkpointModel is a reference model of the checkpoints of a two-rank job that never prunes them.
type checkpointModel struct {
	epoch  uint64
	saved  map[checkpointPosition]map[int32]bool // the ranks that saved a checkpoint at each training step
	broken map[checkpointPosition]bool
	savers map[int32]bool
}

type checkpointPosition struct {
	epoch uint64
	step  int64
}

// newestCheckpoint returns the latest training step whose checkpoint is complete and not marked
// broken.
func (m *checkpointModel) newestCheckpoint() (best checkpointPosition, found bool) {
	needed := m.savers
	if len(needed) == 0 {
		needed = map[int32]bool{0: true}
	}
	for at, ranks := range m.saved { // unordered: the maximum does not depend on the order
		good := !m.broken[at]
		for rank := range needed { // unordered: every rank must be present
			good = good && ranks[rank]
		}
		if good && (!found || at.epoch > best.epoch || at.epoch == best.epoch && at.step > best.step) {
			best, found = at, true
		}
	}
	return best, found
}

// TestCheckpointStateMatchesReferenceModel runs random job histories against checkpointModel.
// Checkpoints from an older attempt must be rejected, a duplicate report must change nothing, and
// every attempt must resume from the latest usable checkpoint.
func TestCheckpointStateMatchesReferenceModel(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	resumed, refused, broken := 0, 0, 0
	rapid.Check(t, func(rt *rapid.T) {
		k := newScenario(t)
		for _, line := range []string{"init c-1", "node n-1 cpu=4000", "node n-2 cpu=4000", "submit train count=2 cpu=1000 keep=100 retries=1000", "plan train-1 1 n-1//20000 n-2"} {
			k.runLine(line)
		}
		m := &checkpointModel{epoch: 1, saved: map[checkpointPosition]map[int32]bool{}, broken: map[checkpointPosition]bool{}, savers: map[int32]bool{}}
		for range rapid.IntRange(5, 40).Draw(rt, "words") {
			k.timeMS += 10
			switch rapid.IntRange(0, 7).Draw(rt, "what") {
			case 0:
				m.startNextAttempt(rt, k, false)
			case 1:
				if k.fsm.State().Attempt("train-1", m.epoch).Resume != nil {
					m.startNextAttempt(rt, k, true)
					broken++
				}
			default:
				if !m.saveCheckpoint(rt, k) {
					refused++
				}
			}
			s := k.fsm.State()
			if err := state.CheckInvariants(s); err != nil {
				rt.Fatal(err)
			}
			best, found := m.newestCheckpoint()
			if j := s.Job("train-1"); (j.SavedMs > 0) != found || found && j.SavedStep != best.step {
				rt.Fatalf("the job has SavedStep %d and SavedMs %d, want the reference model's newest checkpoint %v (exists: %v)",
					j.SavedStep, j.SavedMs, best, found)
			}
			if s.Attempt("train-1", m.epoch).Resume != nil {
				resumed++
			}
		}
	})
	if resumed == 0 || refused == 0 || broken == 0 {
		t.Errorf("the random runs covered %d resumes, %d rejected checkpoints and %d broken checkpoints, want at least one of each",
			resumed, refused, broken)
	}
}

// saveCheckpoint registers a checkpoint twice for a rank of the current, the previous or a future
// attempt. It reports whether the checkpoint was accepted.
func (m *checkpointModel) saveCheckpoint(t *rapid.T, k *scenario) (taken bool) {
	at := checkpointPosition{epoch: m.epoch, step: int64(rapid.IntRange(1, 6).Draw(t, "step"))}
	if drawWithProbability(t, 30) {
		at.epoch = m.epoch + uint64(rapid.IntRange(0, 2).Draw(t, "other")) - 1
	}
	rank := int32(rapid.IntRange(0, 1).Draw(t, "rank"))
	line := fmt.Sprintf("save n-%d train-1.e%d.r%d %d", rank+1, at.epoch, rank, at.step)
	before := k.fsm.State().Hash()
	answer := k.runLine(line)
	known := m.saved[at][rank]
	if taken = at.epoch == m.epoch || known; taken != (answer == "ok\n") {
		t.Fatalf("at epoch %d, command %q returned %q, want accepted = %t", m.epoch, line, answer, taken)
	}
	after := k.fsm.State().Hash()
	if (!taken || known) && after != before {
		t.Fatalf("rejected or duplicate command %q (result %q) changed the state hash, want no change", line, answer)
	}
	if k.runLine(line); k.fsm.State().Hash() != after {
		t.Fatalf("repeating command %q changed the state hash, want no change", line)
	}
	if taken {
		if m.saved[at] == nil {
			m.saved[at] = map[int32]bool{}
		}
		m.saved[at][rank], m.savers[rank] = true, true
	}
	return taken
}

// startNextAttempt ends the current attempt and places the next one. If broken is true, the attempt
// fails because it cannot resume from its checkpoint.
func (m *checkpointModel) startNextAttempt(t *rapid.T, k *scenario, broken bool) {
	more := ""
	if broken {
		r := k.fsm.State().Attempt("train-1", m.epoch).Resume
		m.broken[checkpointPosition{r.Epoch, r.Step}] = true
		more = " resumefailed=1 badcopies=n-1,n-2,n-3"
	}
	k.runLine(fmt.Sprintf("report n-1 STOPPED train-1.e%d.r0%s", m.epoch, more))
	k.runLine(fmt.Sprintf("report n-2 STOPPED train-1.e%d.r1", m.epoch))
	if j := k.fsm.State().Job("train-1"); j.State != pb.JobState_JOB_STATE_PENDING {
		t.Skip("it has failed too often") // the job has no attempts left
	}
	m.epoch++
	if answer := k.runLine(fmt.Sprintf("plan train-1 %d n-1//20000 n-2", m.epoch)); answer != "ok\n  train-1 placed\n" {
		t.Fatalf("placing the next attempt returned %q, want train-1 placed", answer)
	}
	best, found := m.newestCheckpoint()
	r := k.fsm.State().Attempt("train-1", m.epoch).Resume
	if (r != nil) != found || found && (r.Epoch != best.epoch || r.Step != best.step) {
		t.Fatalf("attempt %d resumes from %v, want the reference model's newest checkpoint %v (exists: %v)", m.epoch, r, best, found)
	}
}
