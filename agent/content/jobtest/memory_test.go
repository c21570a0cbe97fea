package jobtest

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// This file tests when a task loses the restored files that it has in memory.

// startJobWithLateRank returns a job whose two ranks have restored step 1 into memory. Rank 0 has saved step 2,
// and the memory tier has dropped step 1. Rank 1 has done nothing.
func startJobWithLateRank(t *testing.T) (shardedJob, *treeTask) {
	spec := &pb.CheckpointSpec{Path: "out", MemoryEveryMs: 30_000, Restore: pb.CheckpointRestore_CHECKPOINT_RESTORE_ALL}
	j := newShardedJob(t, false, 2, spec)
	j.save(1, 0, 1)
	late := j.tasks[1].manager
	restored := late.Memory().Refs()
	for _, task := range j.tasks { // the nodes of this test fetch only from disks
		for _, ref := range task.manager.Memory().Refs() {
			failOnError(t, task.manager.FlushToDisk(t.Context(), ref))
		}
	}
	j.crash()
	j.startAttemptOn([]string{"n-0", "n-1"}, j.buildAssignment)
	j.save(2, 0)
	for _, ref := range restored {
		late.Memory().DropRef(ref.Key)
	}
	j.scan()
	return j, j.tasks[1]
}

func TestLateRankKeepsRestoredFilesInMemory(t *testing.T) {
	j, late := startJobWithLateRank(t)
	late.files.appendLine("rank-1.log")
	late.restartAgent(t)
	j.clock.now = j.clock.now.Add(24 * time.Hour)
	j.scan()
	j.checkFiles(late.dirs().ResumeDir(), shardsOf(2, 1))
	j.wantFiles(1, shardsOf(2, 1))
}

func TestRankFreesRestoredFilesAfterItsSave(t *testing.T) {
	j, late := startJobWithLateRank(t)
	j.save(2, 1)
	j.checkFiles(late.dirs().ResumeDir())
	j.checkFiles(late.files.dir, map[string]string{shardName(2, 1): shardContent(2, 1)})
}
