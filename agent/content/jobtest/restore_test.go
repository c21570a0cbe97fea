package jobtest

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/agent/content/restore"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

const testShardBytes = 256 << 10

// shardedJob is a job whose ranks each save one shard in step-N.
type shardedJob struct {
	*treeCluster
	t *testing.T
}

// startShardedJob runs three saves of four ranks, and crashes the job.
func startShardedJob(t *testing.T, onDemand bool) shardedJob {
	j := newShardedJob(t, onDemand, 4, outSpec())
	for step := 1; step <= 3; step++ {
		j.save(step, 0, 1, 2, 3)
	}
	j.crash()
	return j
}

func (j shardedJob) crash() { j.endAttempt(exec.Exit{State: exec.Failed, Code: 137, Signal: 9}) }

func shardName(step, rank int) string { return fmt.Sprintf("step-%d/shard-%d.dat", step, rank) }

func shardContent(step, rank int) string {
	return strings.Repeat(fmt.Sprintf("\x00%03d%04d", step, rank), testShardBytes/8)
}

func (j shardedJob) save(step int, ranks ...int) {
	for _, rank := range ranks {
		files := j.tasks[rank].files
		files.writeWholeFile(fmt.Sprintf(".new/shard-%d.dat", rank), shardContent(step, rank))
		files.rename(".new", fmt.Sprint("step-", step))
	}
	j.scan()
}

func (j shardedJob) scan() {
	for range 3 {
		j.clock.now = j.clock.now.Add(20 * time.Second)
		for _, task := range j.tasks {
			task.scanCheckpointDir(false)
		}
	}
}

// shardsOf returns the files of saves that the given number of ranks wrote.
func shardsOf(ranks int, steps ...int) map[string]string {
	files := map[string]string{}
	for _, step := range steps {
		for rank := range ranks {
			files[shardName(step, rank)] = shardContent(step, rank)
		}
	}
	return files
}

func (j shardedJob) checkFiles(dir string, want ...map[string]string) {
	j.t.Helper()
	all := map[string]string{}
	for _, files := range want {
		maps.Copy(all, files)
	}
	if got := readTree(j.t, dir); !maps.Equal(got, all) {
		j.t.Fatalf("the directory has %q, want %q with the saved data\n%s", slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(all)), j.describeSteps())
	}
}

// checkNewestParts compares the number of shards in each part of the newest usable step.
func (j shardedJob) checkNewestParts(step int64, want ...int64) {
	j.t.Helper()
	newest := state.NewestUsableStep(j.machine.State().SavedSteps(j.job))
	var got []int64
	for _, part := range newest.Ranks {
		got = append(got, part.SizeBytes/testShardBytes)
	}
	if newest.Step != step || !slices.Equal(got, want) {
		j.t.Fatalf("the newest step is %d with %v shards in its parts, want %d with %v\n%s", newest.Step, got, step, want, j.describeSteps())
	}
}

func TestRestoreFetchesOnlyTheRanksOwnShard(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	for _, task := range j.tasks {
		task.files.remove(shardName(2, int(task.assignment.Task.Rank))) // the scans now inspect step-2
	}
	j.scan()
	if got := j.fetchedBytes.Load() / testShardBytes; got != 4 {
		t.Errorf("the restore and the scans fetched %d shards, want 4", got)
	}
	for _, task := range j.tasks {
		task.files.remove("step-2")
	}
	j.save(4, 0, 1, 2, 3)
	j.checkNewestParts(4, 3, 3, 3, 3)
	j.crash()
	j.startAttempt()
	j.checkFiles(j.tasks[1].files.dir, shardsOf(4, 1, 3, 4))
}

func TestFewerRanksKeepAllRestoredShards(t *testing.T) {
	for _, onDemand := range []bool{false, true} {
		t.Run(fmt.Sprint("on demand ", onDemand), func(t *testing.T) {
			j := startShardedJob(t, onDemand)
			j.submitJob(2, &pb.CheckpointSpec{Path: "out"}, &pb.ResumeSpec{Job: j.job})
			j.startAttempt()
			j.save(4, 0) // rank 1 never saves, but keeps the shards 1 and 3
			j.checkNewestParts(4, 5, 4)
			j.crash()
			j.startAttempt()
			j.checkFiles(j.tasks[0].files.dir, shardsOf(4, 2, 3), shardsOf(1, 4))
		})
	}
}

func TestSaveIsUnusableUntilEveryKeeperHasStoredItsFiles(t *testing.T) {
	j := startShardedJob(t, false)
	j.submitJob(2, &pb.CheckpointSpec{Path: "out"}, &pb.ResumeSpec{Job: j.job})
	j.startAttempt()
	all := j.tasks
	j.tasks = all[:1]
	j.save(4, 0)
	j.tasks = all
	j.checkNewestParts(3, 3, 3, 3, 3)
	j.endAttempt(exec.Exit{State: exec.Stopped, Code: 143}) // rank 1 has not heard of the save
	j.checkNewestParts(4, 5, 6)
}

func TestSaveThatReturnsToTheTreeKeepsItsKeepers(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	j.save(4, 0, 1, 2, 3)
	j.save(5, 0, 1, 2, 3)
	j.tasks[0].files.remove("step-1") // the script keeps more saves than llmos, so step-2 is wanted again
	j.save(6, 0, 1, 2, 3)
	j.save(7, 0, 1, 2, 3)
	j.checkNewestParts(7, 6, 6, 6, 6)
	j.crash()
	j.startAttempt()
	j.checkFiles(j.tasks[2].files.dir, shardsOf(4, 2, 3, 4, 5, 6, 7))
}

func TestRanksFollowTheLeadersRotationAfterARestore(t *testing.T) {
	j := startShardedJob(t, false)
	j.startAttempt()
	rotate := func(step int) {
		j.tasks[0].files.remove(fmt.Sprint("step-", step-3))
		j.save(step, 0, 1, 2, 3)
	}
	rotate(4)
	j.crash()
	j.startAttempt()
	for step := 5; step <= 8; step++ {
		rotate(step)
	}
	j.checkNewestParts(8, 3, 3, 3, 3)
}

func TestRenamedRestoredSaveIsStoredWhole(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	j.tasks[0].files.rename("step-2", "best")
	j.save(4, 0, 1, 2, 3)
	j.crash()
	j.startAttempt()
	best := map[string]string{}
	for name, content := range shardsOf(4, 2) {
		best["best/"+filepath.Base(name)] = content
	}
	j.checkFiles(j.tasks[3].files.dir, shardsOf(4, 1, 3, 4), best)
}

func TestDeletedRestoredSavesAreFreed(t *testing.T) {
	j := startShardedJob(t, false)
	j.startAttempt()
	task := j.tasks[0]
	for step := 1; step <= 3; step++ {
		task.files.remove(fmt.Sprint("step-", step))
		j.save(step+3, 0, 1, 2, 3)
	}
	j.checkFiles(task.dirs().ResumeDir(), shardsOf(4, 3))
	if got := task.manager.Store.SharedCopyBytes(taskdir.RestoreScope(task.assignment)) / testShardBytes; got != 4 {
		t.Errorf("the node has copies of %d shards, want the 4 of LLMOS_RESUME", got)
	}
	if st := j.machine.State(); st.SavedStep(j.job, task.assignment.Attempt.Resume) != nil {
		t.Errorf("the servers keep the restored step, want it pruned\n%s", j.describeSteps())
	}
}

func TestServersKeepTheStepThatAMountServes(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	for step := 4; step <= 8; step++ {
		j.save(step, 0, 1, 2, 3)
	}
	if st := j.machine.State(); st.SavedStep(j.job, j.tasks[0].assignment.Attempt.Resume) == nil {
		t.Errorf("the servers have pruned the restored step, want it kept\n%s", j.describeSteps())
	}
}

func TestNodeWithoutSpaceOrMountRestoresTheLatestAndNamedSaves(t *testing.T) {
	j := startShardedJob(t, false)
	j.startAttempt()
	j.tasks[0].files.writeWholeFile("best.txt", "step-2")
	j.save(4, 0, 1, 2, 3)
	j.crash()
	j.configure = func(o *nodeOptions) {
		o.restorer.Limits = &restore.Limits{}
		o.restorer.AvailableBytes = func() int64 { return 0 }
	}
	j.startAttempt()
	j.checkFiles(j.tasks[1].files.dir, shardsOf(4, 2, 4), map[string]string{"best.txt": "step-2"})
	if !slices.ContainsFunc(j.skipped, func(text string) bool {
		return strings.HasSuffix(text, "restored only the latest and the best saves, and omitted step-3")
	}) {
		t.Errorf("the agents reported %q, want the omitted save", j.skipped)
	}
	j.save(5, 0, 1, 2, 3)
	j.crash()
	j.configure = nil
	j.startAttempt()
	j.checkFiles(j.tasks[1].files.dir, shardsOf(4, 2, 4, 5), map[string]string{"best.txt": "step-2"})
}

func TestNewSaveIsStoredWithoutOlderSavesThatAreLost(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	j.setReachable("n-1", false)
	j.save(4, 0, 1, 2, 3)
	if !slices.ContainsFunc(j.skipped, func(text string) bool { return strings.Contains(text, "later checkpoints omit those older saves") }) {
		t.Errorf("the agents reported %q, want the lost saves", j.skipped)
	}
	j.crash()
	j.startAttempt()
	j.checkFiles(j.tasks[0].files.dir, shardsOf(4, 3, 4))
}

// findOnDemandFile returns the position of a file in the task's mount.
func (j shardedJob) findOnDemandFile(task *treeTask, name string) int {
	spec, err := task.dirs().Mount().Load()
	failOnError(j.t, err)
	return slices.IndexFunc(spec.Files, func(f ondemand.File) bool { return strings.HasSuffix(f.Stored, name) })
}

func TestReadReturnsNoCorruptData(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	stored, _ := filepath.Glob(filepath.Join(j.dir, "n-1", "store", "objects", "*", "[0-9]*"))
	for _, name := range stored {
		if data, _ := os.ReadFile(name); string(data) == shardContent(2, 1) {
			failOnError(t, os.WriteFile(name, []byte(shardContent(9, 9)), 0o600))
		}
	}
	restored := j.tasks[0].restored
	file := j.findOnDemandFile(j.tasks[0], shardName(2, 1))
	if err := restored.ReadAt(t.Context(), file, 0, make([]byte, 8)); !errors.Is(err, chunk.ErrCorrupt) {
		t.Fatalf("ReadAt() of a corrupt shard returned %v, want ErrCorrupt", err)
	}
	<-restored.Failed()
	if failure := restored.Failure(); !failure.NoIntactCopy || !slices.Equal(failure.SourceIDs, []string{"n-1"}) {
		t.Errorf("Failure() = %+v, want no intact copy on n-1", failure)
	}
}

func TestReadFailsIfNoHolderAnswers(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	j.setReachable("n-1", false)
	j.tasks[0].setReadTimeout(200 * time.Millisecond)
	restored := j.tasks[0].restored
	file := j.findOnDemandFile(j.tasks[0], shardName(2, 1))
	err := restored.ReadAt(t.Context(), file, 0, make([]byte, 8))
	<-restored.Failed()
	if failure := restored.Failure(); err == nil || failure.NoIntactCopy || !strings.Contains(failure.Reason, "no node that stores checkpoint train-1@3, rank 1 has responded") {
		t.Errorf("ReadAt() returned %v and Failure() = %+v, want an error that names the checkpoint and proves no damage", err, failure)
	}
}

// TestLateRotationIsRestored has the script of seed 7171935099242785418 of the property test. In the second
// attempt, each rank deletes its files of the restored save long after the next save has finished.
func TestLateRotationIsRestored(t *testing.T) {
	c := newTreeCluster(t, fastTempDir(t))
	defer c.close()
	style := saverStyle{Layout: layoutFlat, Ranks: 3, ByRename: true, Pointer: "file", Rotation: 1}
	pause := func(d time.Duration) {
		c.clock.now = c.clock.now.Add(d)
		for _, task := range slices.Concat(c.tasks, c.tasks) {
			task.scanCheckpointDir(false)
		}
	}
	perform := func(phase barrierPhase, pauseBeforeRank time.Duration) {
		for rank, ops := range phase {
			pause(pauseBeforeRank)
			for _, op := range ops {
				c.clock.now = c.clock.now.Add(fileOpDuration)
				op(c.tasks[rank].files)
			}
		}
	}
	c.submitJob(style.Ranks, &pb.CheckpointSpec{Path: "out", Keep: 1}, nil)
	c.startAttempt()
	for n := 1; n <= 2; n++ {
		for _, phase := range append(style.dataPhases(n, n), style.phaseAfterTrainingState(n)) {
			perform(phase, 0)
		}
		perform(style.deletePhase(n), 15*time.Second)
		pause(4 * time.Second)
		pause(time.Minute)
		c.endAttempt(exec.Exit{State: exec.Failed, Code: 137, Signal: 9})
		c.startAttempt()
	}
	want := []string{"latest", "model_000100.pt", "optim_000100_rank0.pt", "optim_000100_rank1.pt", "optim_000100_rank2.pt"}
	for rank, task := range c.tasks {
		if got := slices.Sorted(maps.Keys(readTree(t, task.files.dir))); !slices.Equal(got, want) {
			t.Errorf("rank %d has the files %q, want %q", rank, got, want)
		}
	}
}
