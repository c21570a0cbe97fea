package fsm

import (
	"errors"
	"fmt"
	"math"
	"testing"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// finishAndCollectJobs submits and stops each named job, then garbage-collects the finished jobs
// from the state.
func finishAndCollectJobs(k *scenario, names ...string) {
	for _, name := range names {
		k.runLine("submit " + name)
		k.runLine("stop " + name)
	}
	k.applyCommands([]*pb.Command{{Op: &pb.Command_Collect{Collect: &pb.Collect{JobsFinishedBeforeMs: math.MaxInt64}}}})
}

// TestFinishedJobsAreArchivedBeforeRemoval checks that finished jobs reach the archiver in order,
// before readers see them removed. State versions that predate the archive must archive nothing.
// The state is the same with and without an archiver.
func TestFinishedJobsAreArchivedBeforeRemoval(t *testing.T) {
	for version, want := range map[int]string{stateversion.FirstRelease: "", stateversion.Archive: "[a-1 b-1]"} {
		k, alone := newScenario(t), newScenario(t)
		got := ""
		k.fsm.SetArchiver(func(index uint64, ended []state.ArchivedJob) error {
			var ids []string
			for _, e := range ended {
				if k.fsm.State().Job(e.Job.Id) == nil || len(e.Events) == 0 {
					t.Errorf("archived job %s is already removed from the state or has no events, want it archived with its events before removal",
						e.Job.Id)
				}
				ids = append(ids, e.Job.Id)
			}
			got += fmt.Sprint(ids)
			return nil
		})
		for _, one := range []*scenario{k, alone} {
			one.runLine(fmt.Sprintf("init c-1 version=%d", version))
			finishAndCollectJobs(one, "a", "b")
		}
		if got != want || k.fsm.State().Hash() != alone.fsm.State().Hash() {
			t.Errorf("at state version %d the archive received %s, want %s and the same state hash as without an archive",
				version, got, want)
		}
	}
}

// TestArchiveWriteFailureHaltsStateMachine also checks that the jobs that could not be archived
// remain in the state.
func TestArchiveWriteFailureHaltsStateMachine(t *testing.T) {
	k := newScenario(t)
	full := errors.New("the disk is full")
	k.fsm.SetArchiver(func(uint64, []state.ArchivedJob) error { return full })
	k.runLine("init c-1")
	finishAndCollectJobs(k, "a")
	if !errors.Is(k.fsm.Diverged(), full) || k.fsm.State().Job("a-1") == nil {
		t.Errorf("Diverged() after a failed archive write = %v, want the write error and job a-1 still in the state", k.fsm.Diverged())
	}
}

// TestIdempotencyKeyCountIsBounded checks that only a limited number of keys of finished jobs is
// kept, even if the keys have not expired.
func TestIdempotencyKeyCountIsBounded(t *testing.T) {
	k := newScenario(t)
	k.runLine("init c-1")
	var keys []string
	for n := range 5 {
		name := fmt.Sprintf("job%d", n)
		submit := commandBuilders["submit"](k, parseScriptLine("submit "+name))
		submit.GetSubmitJob().RequestId = "r-" + name
		keys = append(keys, "r-"+name)
		k.applyCommands([]*pb.Command{submit})
		k.runLine("stop " + name)
	}
	k.runLine("collect keys=2")
	left := 0
	for _, key := range keys {
		if k.fsm.State().RequestRecord(key) != nil {
			left++
		}
	}
	if left != 2 || k.fsm.State().RequestRecord("r-job4") == nil {
		t.Errorf("the state retains %d idempotency keys, want 2 including the newest key", left)
	}
}
