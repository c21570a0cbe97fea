package fsm

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// TestIndexedCheckpointsMatchScans applies random histories of a gang. After each log entry, the state must
// have the hash that applyByScan computes. The invariants compare the job's saved step with a scan of the
// records, and the indexes with rebuilt ones.
func TestIndexedCheckpointsMatchScans(t *testing.T) {
	seeds := 2 * flag.Lookup("rapid.checks").Value.(flag.Getter).Get().(int) // `make properties` raises the number
	if testing.Short() {
		seeds /= 2
	}
	covered := map[string]bool{}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := newGangHistory(t, seed, covered)
			for range 12 {
				h.playRound()
			}
		})
	}
	for _, want := range []string{"resume", "keepers", "fault", "superseded", "match progress", "repeated revisions"} {
		if !covered[want] {
			t.Errorf("no history covered %q", want)
		}
	}
}

// gangHistory generates the reports of a gang.
type gangHistory struct {
	*testGang
	random    *rand.Rand
	covered   map[string]bool
	step      int64
	revisions []uint32      // the last revision of each rank
	delayed   []*pb.Command // reports that arrive in a later round
	// The percentages of reports with each property.
	entries, covering, fallbacks, repeats, irregular int
}

func newGangHistory(t *testing.T, seed uint64, covered map[string]bool) *gangHistory {
	h := &gangHistory{random: rand.New(rand.NewPCG(seed, 0)), covered: covered}
	spec := &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Path: "ckpt", Keep: int32(h.pick(1, 3)), Ranks: pb.CheckpointRanks(h.pick(0, 0, 1, 2))}}
	if h.chance(20) {
		role := &pb.RoleSpec{Name: "task", Count: 1, Command: []string{"evaluate"}, Resources: &pb.Resources{CpuMilli: 1, MemoryBytes: 1 << 20}}
		spec.EachCheckpoint = &pb.JobSpec{GenerateName: "evaluate", Kind: pb.JobKind_JOB_KIND_BATCH, Roles: []*pb.RoleSpec{role}}
	}
	version := uint32(h.pick(5, 6, 7, 8, 8, 9, 9, 9, StateVersion, StateVersion))
	h.testGang = newTestGang(t, version, int32(h.pick(2, 4, 9)), 2, spec)
	h.revisions = make([]uint32, h.ranks)
	h.entries = h.pick(0, 0, 0, 10, 100)
	h.covering = h.pick(0, 30, 90)
	h.fallbacks = h.pick(0, 0, 20)
	h.repeats = h.pick(0, 0, 0, 10)
	h.irregular = h.pick(0, 10, 30)
	return h
}

func (h *gangHistory) pick(values ...int) int { return values[h.random.IntN(len(values))] }

func (h *gangHistory) chance(percent int) bool { return h.random.IntN(100) < percent }

// playRound applies one save, mixed with other reports, and then perhaps a restart.
func (h *gangHistory) playRound() {
	h.step += int64(h.pick(0, 1, 1, 1))
	commands := h.delayed
	h.delayed = nil
	for rank := range h.ranks {
		for range h.pick(0, 1, 1, 1, 1, 2) {
			report := registerCommand(h.node(rank), h.randomCheckpoint(rank))
			if h.chance(h.irregular) {
				h.delayed = append(h.delayed, report)
			} else {
				commands = append(commands, report)
			}
		}
	}
	for c := range h.fsm.State().Checkpoints() {
		if h.chance(10) {
			commands = append(commands, registerCommand(h.node(h.random.Int32N(h.ranks)), c))
		}
		if h.chance(h.irregular / 4) {
			commands = append(commands, loseCommand(c.NodeIds[0], c))
		}
	}
	if h.chance(40) {
		commands = append(commands, h.prune())
	}
	h.random.Shuffle(len(commands), func(i, j int) { commands[i], commands[j] = commands[j], commands[i] })
	for entry := range slices.Chunk(commands, h.pick(1, 3, 100)) {
		h.applyAndCompare(entry...)
	}
	if h.chance(25) {
		h.restart()
	}
}

func (h *gangHistory) randomCheckpoint(rank int32) *pb.Checkpoint {
	if h.revisions[rank] == 0 || !h.chance(h.repeats) {
		h.revisions[rank]++
	}
	h.timeMS++
	c := h.part(rank, h.step, h.revisions[rank])
	if h.chance(h.fallbacks) {
		c.FallbackLevel = uint32(h.pick(1, 2))
	}
	if h.chance(h.entries) {
		c.Tree = nil
		c.Revision = uint32(h.pick(0, 0, 0, 0, 1))
		return c
	}
	tree := c.Tree
	if h.chance(h.covering) {
		tree.CoveredRanks = []int32{h.random.Int32N(h.ranks + 1)}
	}
	if h.chance(h.irregular) {
		tree.State = pb.TreeState(h.pick(1, 2))
	}
	if h.chance(h.irregular) {
		tree.Explicit = false
		tree.Saves[0].Series = uint64(h.pick(1, 2))
		tree.Saves[0].Step = int64(h.pick(-1, int(h.step)))
		tree.Saves[0].GapMs = int64(h.pick(0, 10, 20_000))
	}
	if h.chance(h.irregular) {
		tree.Saves = append(tree.Saves, &pb.TreeSave{Series: 3, Step: h.step / 2})[h.pick(0, 0, 1, 2):]
	}
	return c
}

func (h *gangHistory) restart() {
	reports := h.taskReports(pb.TaskState_TASK_STATE_FAILED)
	first := reports[0].GetReportTasks().Reports[0]
	first.ExitCode = 1
	first.ResumeFailed = h.chance(40)
	for rank := range h.ranks {
		if first.ResumeFailed && h.chance(70) {
			first.BadCopyNodeIds = append(first.BadCopyNodeIds, h.node(rank))
		}
	}
	h.applyAndCompare(reports...)
	h.applyAndCompare(h.placement())
	h.applyAndCompare(h.taskReports(pb.TaskState_TASK_STATE_RUNNING)...)
	clear(h.revisions)
}

func (h *gangHistory) applyAndCompare(commands ...*pb.Command) {
	h.timeMS += int64(h.pick(0, 1, 1, 2*state.ShardWaitMS))
	before := h.fsm.State()
	entry := &pb.Entry{TimeMs: h.timeMS, Commands: commands}
	want := applyByScan(h.fsm, before.Index()+1, proto.CloneOf(entry))
	h.fsm.Apply(before.Index()+1, entry)
	s := h.fsm.State()
	if s.Hash() != want.Hash() {
		h.tb.Fatalf("after %v, the checkpoints are\n%v\nwant\n%v", entry, slices.Collect(s.Checkpoints()), slices.Collect(want.Checkpoints()))
	}
	if err := state.CheckInvariants(s); err != nil {
		h.tb.Fatalf("after %v: %v", entry, err)
	}
	if h.restore(before).Hash() != before.Hash() {
		h.tb.Fatalf("%v modified a record of the previous state", entry)
	}
	steps := s.SavedSteps(h.jobID)
	for _, step := range steps {
		at := step.ResumePoint()
		if got, want := s.SavedStep(h.jobID, at), findSavedStep(steps, at); !reflect.DeepEqual(got, want) {
			h.tb.Fatalf("SavedStep(%v) = %v, want %v", at, got, want)
		}
		h.cover("fault", step.FailureReason() != "")
		h.cover("superseded", step.Leader != nil && step.Superseded)
	}
	attempt := s.Attempt(h.jobID, h.job().Epoch)
	txn := state.Begin(s, s.Index()+1, h.timeMS)
	h.cover("resume", attempt.Resume != nil)
	h.cover("keepers", len(attempt.KeeperRanks) > 0)
	h.cover("match progress", txn.MatchProgress(h.jobID) != nil)
	h.cover("repeated revisions", txn.HasRepeatedRevisions(h.jobID))
	if h.chance(5) {
		h.fsm.Restore(h.restore(s))
	}
}

func (h *gangHistory) cover(what string, isCovered bool) {
	if isCovered {
		h.covered[what] = true
	}
}

// restore returns the state that a snapshot of s restores.
func (h *gangHistory) restore(s *state.State) *state.State {
	r := state.NewRestorer()
	for record := range s.SnapshotRecords() {
		if err := r.Add(record); err != nil {
			h.tb.Fatal(err)
		}
	}
	return r.Finish(s.Index(), s.TimeMS())
}
