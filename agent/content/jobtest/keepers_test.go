package jobtest

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/agent/content/restore"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file tests what happens to restored files when scripts change them, and when keepers fail.

func newShardedJob(t *testing.T, onDemand bool, ranks int, spec *pb.CheckpointSpec) shardedJob {
	dir := fastTempDir(t)
	if onDemand && !canMountOnDemand(dir) {
		t.Skip("needs root, FUSE and overlays")
	}
	j := shardedJob{newTreeCluster(t, dir), t}
	t.Cleanup(j.close)
	j.onDemand = onDemand
	j.submitJob(ranks, spec, nil)
	j.startAttempt()
	return j
}

func inBothModes(t *testing.T, run func(t *testing.T, onDemand bool)) {
	t.Run("copy", func(t *testing.T) { run(t, false) })
	t.Run("mount", func(t *testing.T) { run(t, true) })
}

func outSpec() *pb.CheckpointSpec { return &pb.CheckpointSpec{Path: "out"} }

func (j shardedJob) resumeWith(ranks int, spec *pb.CheckpointSpec) {
	j.submitJob(ranks, spec, &pb.ResumeSpec{Job: j.job})
	j.startAttempt()
}

func (j shardedJob) restart() {
	j.crash()
	j.startAttempt()
}

func (j shardedJob) wantFiles(rank int, want map[string]string) {
	j.t.Helper()
	got := readTree(j.t, j.tasks[rank].files.dir)
	var wrong []string
	for name, content := range want {
		if got[name] != content {
			wrong = append(wrong, name)
		}
	}
	if slices.Sort(wrong); len(wrong) > 0 {
		j.t.Errorf("rank %d lacks the saved data of %q; it has %q\n%s", rank, wrong, slices.Sorted(maps.Keys(got)), j.describeSteps())
	}
}

func (j shardedJob) wantNewest(step int64) {
	j.t.Helper()
	if got := state.NewestUsableStep(j.machine.State().SavedSteps(j.job)); got.Step != step {
		j.t.Errorf("the newest usable step is %d, want %d\n%s", got.Step, step, j.describeSteps())
	}
}

// refuseConnections makes all holders unreachable for a task.
func refuseConnections(task *treeTask) {
	task.manager.TrimSources(time.Now().Add(time.Hour)) // the task must read the manifests again
	task.setReadTimeout(50 * time.Millisecond)
	task.isCutOff.Store(true)
}

// The crash interrupts an overwrite of best.pt. The stored version must stay.
func TestUnfinishedOverwriteKeepsRestoredFile(t *testing.T) {
	inBothModes(t, func(t *testing.T, onDemand bool) {
		j := newShardedJob(t, onDemand, 1, outSpec())
		best := shardContent(1, 7) + shardContent(1, 8)
		j.tasks[0].files.writeWholeFile("best.dat", best)
		for step := 1; step <= 3; step++ {
			j.save(step, 0)
		}
		j.restart()
		j.wantFiles(0, map[string]string{"best.dat": best})
		j.tasks[0].files.writeWholeFile(".new/shard-0.dat", shardContent(4, 0))
		j.tasks[0].files.rename(".new", "step-4")
		j.clock.now = j.clock.now.Add(time.Second)
		j.tasks[0].files.beginFile("best.dat", "\x00half")
		j.restart()
		j.wantNewest(4)
		j.wantFiles(0, map[string]string{"best.dat": best})
	})
}

// A keeper that does not save rewrites a small file of its own.
func TestKeptPartKeepsRewrittenSideFile(t *testing.T) {
	inBothModes(t, func(t *testing.T, onDemand bool) {
		j := newShardedJob(t, onDemand, 4, outSpec())
		j.tasks[1].files.writeWholeFile("loader.json", `{"at": 1}`)
		for step := 1; step <= 3; step++ {
			j.save(step, 0, 1, 2, 3)
		}
		j.crash()
		j.resumeWith(2, outSpec())
		j.tasks[1].files.writeWholeFile("loader.json", `{"at": 2}`)
		j.save(4, 0)
		j.restart()
		if got := readTree(t, j.tasks[1].files.dir)["loader.json"]; got == "" {
			t.Errorf("loader.json is gone, want either version\n%s", j.describeSteps())
		}
	})
}

// A keeper deletes one file of the restored save. The other files must stay.
func TestKeeperDeletesOneFileOfRestoredSave(t *testing.T) {
	inBothModes(t, func(t *testing.T, onDemand bool) {
		j := startShardedJob(t, onDemand)
		j.resumeWith(2, outSpec())
		j.tasks[1].files.remove(shardName(3, 1))
		j.save(4, 0)
		j.restart()
		want := shardsOf(4, 3)
		delete(want, shardName(3, 1))
		j.wantFiles(0, want)
	})
}

// The script overwrites one directory. After a shrink, the directory has stale shards, whose holder is lost.
func TestOverwrittenDirectoryWithLostStaleShard(t *testing.T) {
	j := newShardedJob(t, true, 4, outSpec())
	write := func(step int) {
		for rank, task := range j.tasks {
			task.files.writeWholeFile(fmt.Sprintf("latest/shard-%d.dat", rank), shardContent(step, rank))
		}
		j.scan()
		j.scan()
	}
	write(1)
	write(2)
	j.crash()
	j.resumeWith(2, outSpec())
	j.setReachable("n-2", false)
	for step := 3; step <= 8; step++ {
		write(step)
	}
	if got := state.NewestUsableStep(j.machine.State().SavedSteps(j.job)); got.Epoch != 1 {
		t.Errorf("six saves gave no usable step, and the agents reported %q\n%s", j.skipped, j.describeSteps())
	}
}

// The keeper has space for the new save, but not for the older saves.
func TestKeeperWithoutSpaceForOlderSaves(t *testing.T) {
	j := startShardedJob(t, true)
	j.resumeWith(2, outSpec())
	j.tasks[1].manager.Store.Limits.Bytes = 2 * testShardBytes
	for step := 4; step <= 9; step++ {
		j.save(step, 0)
	}
	j.wantNewest(9)
}

// The leader has deleted all restored saves, so no recovery point needs the keeper's files.
func TestKeptPartIsReleased(t *testing.T) {
	j := startShardedJob(t, false)
	j.resumeWith(2, outSpec())
	for step := 4; step <= 9; step++ {
		j.tasks[0].files.remove(fmt.Sprint("step-", step-3))
		j.save(step, 0)
	}
	if part := state.NewestUsableStep(j.machine.State().SavedSteps(j.job)).PartOfRank(1); part.GetSizeBytes() > testShardBytes {
		t.Errorf("step 9 needs a part of rank 1 with %d deleted shards", part.SizeBytes/testShardBytes)
	}
}

// The holders do not answer when the task saves and stops.
func TestNewSaveDoesNotWaitForOlderSavesAtTaskEnd(t *testing.T) {
	j := newShardedJob(t, true, 2, outSpec())
	best := shardContent(1, 7)
	j.tasks[1].files.writeWholeFile("best/shard-1.dat", best)
	j.tasks[0].files.writeWholeFile("best/shard-0.dat", best)
	for step := 1; step <= 3; step++ {
		j.save(step, 0, 1)
	}
	j.crash()
	j.resumeWith(3, outSpec())
	refuseConnections(j.tasks[1])
	for rank, task := range j.tasks {
		task.files.writeWholeFile(fmt.Sprintf(".new/shard-%d.dat", rank), shardContent(4, rank))
		task.files.rename(".new", "step-4")
	}
	j.restart()
	j.wantFiles(0, shardsOf(3, 4))
	if text := strings.Join(j.skipped, "\n"); !strings.Contains(text, "cannot fetch best/shard-1.dat, step-2, step-3") {
		t.Errorf("the agents reported %q, want the names of the omitted saves", text)
	}
}

// After a change of size, every rank has all files. The next restart has the same size.
func TestRestoreOwnAfterResize(t *testing.T) {
	own := &pb.CheckpointSpec{Path: "out", Restore: pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN}
	t.Run("side file", func(t *testing.T) {
		j := newShardedJob(t, false, 2, own)
		for _, task := range j.tasks {
			task.files.writeWholeFile("config.json", "{}")
		}
		j.save(1, 0, 1)
		j.crash()
		j.resumeWith(4, own)
		j.wantFiles(3, map[string]string{"config.json": "{}"})
		j.save(2, 0, 1, 2, 3)
		j.restart()
		j.wantFiles(3, map[string]string{"config.json": "{}"})
	})
	// The only new save is best.dat, so the ranks must load step-3 again, from all four shards.
	t.Run("latest save", func(t *testing.T) {
		j := newShardedJob(t, false, 4, own)
		j.save(3, 0, 1, 2, 3)
		j.crash()
		j.resumeWith(2, own)
		j.wantFiles(0, shardsOf(4, 3))
		j.tasks[0].files.writeWholeFile("best.dat", shardContent(7, 7))
		j.scan()
		j.restart()
		j.wantFiles(0, shardsOf(4, 3))
	})
}

// No rank saves, so no recovery point can use the keepers' parts.
func TestCrashWithoutSaveFetchesNothing(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	before := j.fetchedBytes.Load()
	j.crash()
	if got := (j.fetchedBytes.Load() - before) / testShardBytes; got > 0 {
		t.Errorf("the end of an attempt without a save fetched %d shards", got)
	}
}

// A restored file that bypassed the store has lost its data, as after a power failure.
func TestKeeperVerifiesRestoredFiles(t *testing.T) {
	j := startShardedJob(t, false)
	j.startAttempt()
	name := filepath.Join(j.tasks[1].files.dir, shardName(2, 1))
	info, err := os.Stat(name)
	failOnError(t, err)
	failOnError(t, os.WriteFile(name, make([]byte, testShardBytes), 0o644))
	failOnError(t, os.Chtimes(name, info.ModTime(), info.ModTime()))
	j.save(4, 0, 1, 2, 3)
	j.restart()
	j.wantFiles(0, shardsOf(4, 2))
}

// A rank that does not save replaces its checkpoint directory with a link to scratch space.
func TestKeeperCannotScan(t *testing.T) {
	j := startShardedJob(t, false)
	j.resumeWith(2, outSpec())
	dir := j.tasks[1].files.dir
	failOnError(t, os.RemoveAll(dir))
	failOnError(t, os.Symlink(t.TempDir(), dir))
	for step := 4; step <= 6; step++ {
		j.save(step, 0)
	}
	j.crash()
	j.wantNewest(6)
}

func TestScriptChangesRestoredSaves(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	renamed := func(step int, to string) map[string]string {
		files := map[string]string{}
		for name, content := range shardsOf(4, step) {
			files[to+"/"+filepath.Base(name)] = content
		}
		return files
	}
	without := func(files map[string]string, names ...string) map[string]string {
		maps.DeleteFunc(files, func(name, _ string) bool { return slices.Contains(names, name) })
		return files
	}
	cases := map[string]struct {
		change func(j shardedJob)
		want   []map[string]string
	}{
		"hard link": {func(j shardedJob) {
			d := j.tasks[0].files
			for rank := range 4 {
				d.withParents(fmt.Sprintf("best/shard-%d.dat", rank), func(full string) { failOnError(j.t, os.Link(filepath.Join(d.dir, shardName(3, rank)), full)) })
			}
		}, []map[string]string{shardsOf(4, 2, 3, 4), renamed(3, "best")}},
		"chmod": {func(j shardedJob) {
			for rank := range 4 {
				failOnError(j.t, os.Chmod(filepath.Join(j.tasks[0].files.dir, shardName(3, rank)), 0o444))
			}
		}, []map[string]string{shardsOf(4, 2, 3, 4)}},
		"rename on all ranks": {func(j shardedJob) {
			for _, task := range j.tasks {
				task.files.rename("step-2", "best")
			}
		}, []map[string]string{shardsOf(4, 1, 3, 4), renamed(2, "best")}},
		"rename and back": {func(j shardedJob) {
			j.tasks[0].files.rename("step-2", "aside")
			j.scan()
			j.tasks[0].files.rename("aside", "step-2")
		}, []map[string]string{shardsOf(4, 1, 2, 3, 4)}},
		"leader renames another rank's shard": {func(j shardedJob) { j.tasks[0].files.rename(shardName(2, 1), "step-2/renamed.dat") },
			[]map[string]string{without(shardsOf(4, 2, 3, 4), shardName(2, 1)), {"step-2/renamed.dat": shardContent(2, 1)}}},
		"leader deletes another rank's shard": {func(j shardedJob) { j.tasks[0].files.remove(shardName(2, 1)) },
			[]map[string]string{without(shardsOf(4, 2, 3, 4), shardName(2, 1))}},
		"a rank deletes its shard": {func(j shardedJob) { j.tasks[2].files.remove(shardName(2, 2)) },
			[]map[string]string{without(shardsOf(4, 2, 3, 4), shardName(2, 2))}},
		"each rank overwrites its shard": {func(j shardedJob) {
			for rank, task := range j.tasks {
				task.files.writeWholeFile(shardName(3, rank), shardContent(9, rank))
			}
		}, []map[string]string{shardsOf(4, 2, 4), renamed(9, "step-3")}},
		"agents restart": {func(j shardedJob) {
			for _, task := range j.tasks {
				task.restartAgent(j.t)
			}
		}, []map[string]string{shardsOf(4, 2, 3, 4)}},
		"two restarts without a save": {func(j shardedJob) { j.restart(); j.restart() }, []map[string]string{shardsOf(4, 2, 3, 4)}},
		"mounts are repaired": {func(j shardedJob) {
			for _, task := range j.tasks {
				if task.restored != nil {
					task.saver.Close()
					mount := task.dirs().Mount()
					failOnError(j.t, mount.Unmount())
					task.restored.Repair()
					task.startSaver(j.t)
				}
			}
		}, []map[string]string{shardsOf(4, 2, 3, 4)}},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, onDemand bool) {
				j := startShardedJob(t, onDemand)
				j.startAttempt()
				c.change(j)
				j.scan()
				j.save(4, 0, 1, 2, 3)
				j.restart()
				j.wantNewest(4)
				j.checkFiles(j.tasks[3].files.dir, c.want...)
			})
		})
	}
}

// Each rank strips its shard from an old save when it saves, and the job stops at once.
func TestStripOldSaveAtTaskEnd(t *testing.T) {
	inBothModes(t, func(t *testing.T, onDemand bool) {
		j := startShardedJob(t, onDemand)
		j.startAttempt()
		for rank, task := range j.tasks {
			task.files.writeWholeFile(fmt.Sprintf(".new/shard-%d.dat", rank), shardContent(4, rank))
			task.files.rename(".new", "step-4")
		}
		j.tasks[2].files.remove(shardName(2, 2))
		for _, task := range j.tasks {
			task.scanCheckpointDir(false)
		}
		j.scan()
		j.endAttempt(exec.Exit{State: exec.Failed, Code: 137, Signal: 9})
		j.startAttempt()
		want := shardsOf(4, 2)
		delete(want, shardName(2, 2))
		j.wantFiles(0, want)
		if text := strings.Join(j.skipped, "\n"); text != "" {
			t.Errorf("the agents reported %s", text)
		}
	})
}

// Rank 0 keeps five saves. Rank 1 stores two parts before rank 0 has saved, and leads until then.
func TestTemporaryLeaderDropsRestoredSaves(t *testing.T) {
	j := newShardedJob(t, false, 2, outSpec())
	j.save(1, 0, 1)
	j.save(2, 0, 1)
	j.tasks[0].files.remove("step-1")
	for step := 3; step <= 6; step++ {
		j.save(step, 0, 1)
	}
	j.restart()
	j.wantFiles(0, shardsOf(2, 2, 3, 4, 5, 6))
	j.save(7, 1)
	j.tasks[1].files.writeWholeFile("step-7/rng-1.dat", shardContent(7, 9))
	j.scan()
	j.scan()
	j.save(7, 0)
	j.restart()
	j.wantNewest(7)
	j.wantFiles(0, shardsOf(2, 2, 3, 4, 5, 6, 7))
}

// The script could not read its checkpoint while the agent was down, and trained from the beginning.
func TestSaveAfterReadFailureIsNotUsed(t *testing.T) {
	j := newShardedJob(t, true, 1, outSpec())
	for step := 101; step <= 103; step++ {
		j.save(step, 0)
	}
	j.restart()
	task := j.tasks[0]
	failOnError(t, task.dirs().Mount().RecordFailure(ondemand.Failure{Reason: "the agent did not respond for 15m0s"}))
	task.files.writeWholeFile(".new/shard-0.dat", shardContent(1, 0))
	task.files.rename(".new", "step-1")
	j.clock.now = j.clock.now.Add(5 * time.Minute)
	task.files.writeWholeFile(".new/shard-0.dat", shardContent(2, 0))
	task.files.rename(".new", "step-2")
	j.clock.now = j.clock.now.Add(5 * time.Minute)
	task.restartAgent(t)
	j.crash()
	j.wantNewest(103)
}

// The holder of some older saves is lost for two saves.
func TestSavesAfterLostOlderSaves(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	j.setReachable("n-1", false)
	j.save(4, 0, 1, 2, 3)
	j.save(5, 0, 1, 2, 3)
	j.setReachable("n-1", true)
	j.save(6, 0, 1, 2, 3)
	j.restart()
	j.checkFiles(j.tasks[0].files.dir, shardsOf(4, 4, 5, 6))
}

// A node without a mount has no space for step-1 and step-2. The new job counts its steps from 1.
func TestOmittedStepIsWrittenAgain(t *testing.T) {
	j := startShardedJob(t, false)
	j.configure = func(o *nodeOptions) {
		o.restorer.Limits = &restore.Limits{}
		o.restorer.AvailableBytes = func() int64 { return 0 }
	}
	j.resumeWith(4, outSpec())
	j.configure = nil
	for step := 1; step <= 2; step++ {
		for rank, task := range j.tasks {
			task.files.writeWholeFile(fmt.Sprintf(".new/shard-%d.dat", rank), shardContent(step, rank))
			task.files.rename(".new", fmt.Sprint("finetune-", step))
		}
		j.scan()
	}
	j.restart()
	j.wantFiles(0, map[string]string{"finetune-1/shard-1.dat": shardContent(1, 1), "finetune-2/shard-1.dat": shardContent(2, 1)})
}

func TestKeepersWithRanksSetting(t *testing.T) {
	specs := map[string]*pb.CheckpointSpec{
		"ranks first": {Path: "out", Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST},
		"ranks each":  {Path: "out", Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_EACH},
	}
	for name, spec := range specs {
		t.Run(name, func(t *testing.T) {
			j := startShardedJob(t, true)
			j.resumeWith(2, spec)
			j.save(4, 0, 1)
			j.restart()
			j.checkFiles(j.tasks[1].files.dir, shardsOf(4, 2, 3), shardsOf(2, 4))
		})
	}
}

// Each attempt has another size, and other ranks save.
func TestKeepersFollowRepeatedResizes(t *testing.T) {
	j := newShardedJob(t, true, 4, outSpec())
	j.save(1, 2, 3)
	j.crash()
	j.resumeWith(3, outSpec())
	j.save(2, 1)
	j.crash()
	j.resumeWith(5, outSpec())
	j.save(3, 4)
	j.restart()
	j.wantFiles(0, map[string]string{shardName(1, 2): shardContent(1, 2), shardName(1, 3): shardContent(1, 3), shardName(2, 1): shardContent(2, 1), shardName(3, 4): shardContent(3, 4)})
}

// The keeper has space for the files of one part, but keeps those of two parts.
func TestKeeperWithSpaceForOnePart(t *testing.T) {
	for _, shards := range []int64{4, 5} {
		t.Run(fmt.Sprint(shards), func(t *testing.T) {
			j := startShardedJob(t, true)
			j.resumeWith(2, outSpec())
			j.tasks[1].manager.Store.Limits.Bytes = shards * testShardBytes
			j.save(4, 0)
			j.restart()
			j.wantFiles(0, shardsOf(4, 2, 3))
		})
	}
}

func TestSlowRankCompletesNewestStep(t *testing.T) {
	j := newShardedJob(t, false, 2, outSpec())
	j.save(1, 0, 1)
	for rank := range 2 {
		for step := 2; step <= 10; step++ {
			j.save(step, rank)
		}
	}
	j.wantNewest(10)
}
