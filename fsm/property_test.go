package fsm

import (
	"bytes"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// recordedLog records the encoded entries of a log and the state hash after each entry.
type recordedLog struct {
	entries [][]byte
	hashes  [][32]byte
}

func decodeEntry(t rapid.TB, data []byte) *pb.Entry {
	entry := &pb.Entry{}
	if err := proto.Unmarshal(data, entry); err != nil {
		t.Fatal(err)
	}
	return entry
}

func encodeEntry(t rapid.TB, entry *pb.Entry) []byte {
	data, err := proto.Marshal(entry)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// replay applies the entries after f's current index, and compares the state hash after each one
// with the recorded hash.
func (h *recordedLog) replay(t rapid.TB, f *FSM, what string) {
	for i := int(f.State().Index()); i < len(h.entries); i++ {
		f.Apply(uint64(i+1), decodeEntry(t, h.entries[i]))
		if f.State().Hash() != h.hashes[i] {
			t.Fatalf("%s: the state hash at log index %d differs from the first run, want equal hashes", what, i+1)
		}
	}
}

// withoutRejectedCommands returns a copy of entry without the rejected commands.
func withoutRejectedCommands(entry *pb.Entry, results []*pb.Result) *pb.Entry {
	out := &pb.Entry{TimeMs: entry.TimeMs}
	for i, c := range entry.Commands {
		if results[i].Fault != nil {
			continue
		}
		if plan := c.GetApplyPlan(); plan != nil {
			kept := &pb.ApplyPlan{Claims: plan.Claims}
			for k, e := range plan.Evictions {
				if results[i].Evictions[k].Kind == pb.ErrorKind_ERROR_KIND_UNSPECIFIED {
					kept.Evictions = append(kept.Evictions, e)
				}
			}
			for k, g := range plan.Gangs {
				if results[i].Gangs[k].Fault == nil {
					kept.Gangs = append(kept.Gangs, g)
				}
			}
			c = &pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: kept}}
		}
		out.Commands = append(out.Commands, c)
	}
	return out
}

// TestRandomRaftLogsPreserveInvariantsAndReplayIdentically generates random logs and checks that
// every invariant holds after every entry. The state hashes must be the same when the log is
// replayed, when rejected commands are omitted, and when replay starts from a snapshot at any
// index.
func TestRandomRaftLogsPreserveInvariantsAndReplayIdentically(t *testing.T) {
	checkRandomLogs(t, drawCommand, "placed", "finished", "lost", "preempted", "claimed", "blocked", "array", "copy placed", "cron copy", "avoids", "used",
		"waits in a queue", "saved", "takes over")
}

// TestRandomServiceCommandsPreserveInvariants runs the checks of
// TestRandomRaftLogsPreserveInvariantsAndReplayIdentically on logs that mostly contain service
// commands.
func TestRandomServiceCommandsPreserveInvariants(t *testing.T) {
	checkRandomLogs(t, drawServiceOrOtherCommand, "ready", "retires", "revised", "goes back", "replica ended", "lost")
}

// maxRounds limits how many rounds of random logs checkRandomLogs generates to reach every required
// situation.
const maxRounds = 20

func checkRandomLogs(t *testing.T, draw func(*rapid.T, *state.State) *pb.Command, demanded ...string) {
	if testing.Short() {
		t.Skip("rapid draws too few logs with -short to reach every demanded state; run make test-all")
	}
	seen := map[string]int{}
	missing := func(what string) bool { return seen[what] == 0 }
	for round := 0; round == 0 || round < maxRounds && slices.ContainsFunc(demanded, missing); round++ {
		rapid.Check(t, randomLogProperty(draw, seen))
	}
	t.Log(seen)
	if slices.ContainsFunc(demanded, missing) { // a situation that never occurred was not tested
		t.Errorf("the random logs covered the situations %v, want each of %q", seen, demanded)
	}
}

// randomLogProperty returns a rapid property that generates one random log and checks its
// invariants and hashes.
func randomLogProperty(draw func(*rapid.T, *state.State) *pb.Command, seen map[string]int) func(*rapid.T) {
	return func(t *rapid.T) {
		h := &recordedLog{}
		f, twin := New(), New()
		var snapshot bytes.Buffer
		cutAt := rapid.IntRange(0, 40).Draw(t, "snapshot at")
		length := rapid.SampledFrom([]int{5, 30, 45, 45}).Draw(t, "entries")
		for i := 1; i <= length; i++ {
			entry := &pb.Entry{TimeMs: int64(1000 * i)}
			for range rapid.IntRange(1, 3).Draw(t, "commands") {
				entry.Commands = append(entry.Commands, draw(t, f.State()))
			}
			data := encodeEntry(t, entry)
			results := f.Apply(uint64(i), decodeEntry(t, data))
			s := f.State()
			if err := state.CheckInvariants(s); err != nil {
				t.Fatalf("CheckInvariants() after entry %d (%v) = %v, want nil", i, entry, err)
			}
			if err := f.Diverged(); err != nil {
				t.Fatal(err)
			}
			twin.Apply(uint64(i), decodeEntry(t, encodeEntry(t, withoutRejectedCommands(entry, results))))
			if twin.State().Hash() != s.Hash() {
				t.Fatalf("entry %d changes the state hash when its rejected commands are removed, want rejected commands to have no effect: %v",
					i, entry)
			}
			h.entries, h.hashes = append(h.entries, data), append(h.hashes, s.Hash())
			if i == cutAt {
				if err := WriteSnapshot(&snapshot, s); err != nil {
					t.Fatal(err)
				}
			}
		}
		h.replay(t, New(), "replay")
		if snapshot.Len() > 0 {
			s, err := ReadSnapshot(&snapshot)
			if err != nil {
				t.Fatal(err)
			}
			if err := state.CheckInvariants(s); err != nil {
				t.Fatal(err)
			}
			restored := New()
			restored.Restore(s)
			h.replay(t, restored, "snapshot and tail")
		}
		for j := range f.State().Jobs() {
			countJobSituations(seen, f.State(), j)
		}
	}
}

// countJobSituations counts the situations that job j is in, so that the test can verify the
// coverage of its random logs.
func countJobSituations(seen map[string]int, s *state.State, j *pb.Job) {
	parent := s.Job(j.Parent)
	for what, is := range map[string]bool{ // unordered: the counters are independent
		"placed": j.Epoch > 0, "finished": state.IsJobFinished(j.State), "preempted": j.Preemptions > 0, "resized": j.Resizes > 0,
		"claimed": j.Claim != nil, "blocked": len(j.BlockedBy) > 0, "unblocked": len(j.Spec.After) > 0 && j.ReadyMs > j.SubmittedMs,
		"array": j.Spec.Array != nil, "array ended": j.Spec.Array != nil && state.IsJobFinished(j.State), "copy placed": j.Parent != "" && j.Epoch > 0,
		"cron copy": parent.GetSpec().GetCron() != nil, "avoids": len(j.Avoid) > 0, "used": j.GpuMilliMs > 0,
		"saved": j.SavedMs > 0, "goes on": s.Attempt(j.Id, j.Epoch).GetResume().GetEpoch() > 0, "takes over": j.Spec.Resume != nil,
		"waits in a queue": j.Spec.Queue != "" && j.State == pb.JobState_JOB_STATE_PENDING,
		"ready":            j.Replica.GetReadyMs() > 0, "retires": j.Replica.GetRetireMs() > 0, "revised": j.Serving.GetRevision() > 1,
		"goes back": j.Serving.GetFailedRevision() > 0, "replica ended": state.IsReplica(j) && state.IsJobFinished(j.State),
		"new weights": j.Replica.GetWeights().GetLoaded().GetNumber() > 0, "rejected weights": j.Serving.GetWeights().GetRejectedReason() != "", "evaluates": j.Evaluates != "",
		"rejected inner job": j.LastRejection != "", "revoked key": j.Serving.GetOwner().GetKeyRevoked(),
	} {
		if is {
			seen[what]++
		}
	}
	for _, step := range s.SavedSteps(j.Id) {
		if step.FailureReason() != "" {
			seen["broken"]++
		}
	}
	for a := range s.Attempts(j.Id) {
		if a.Lost {
			seen["lost"]++
		}
		if int(a.WorldSize) != state.WorldSize(j.Spec) {
			seen["other counts"]++
		}
	}
}
