package jobtest

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/test/harness/jobhistory"
)

// Programs such as shutil.copy2 list the extended attributes of each file that they copy.
func TestRestoredFilesListNoExtendedAttributes(t *testing.T) {
	j := startShardedJob(t, true)
	j.startAttempt()
	task := j.tasks[0]
	for _, name := range []string{
		filepath.Join(task.files.dir, shardName(1, 1)),
		filepath.Join(task.getenv("LLMOS_RESUME"), "shard-1.dat"),
	} {
		if size, err := unix.Listxattr(name, make([]byte, 1024)); size != 0 || err != nil {
			t.Errorf("Listxattr(%s) = %d, %v; want 0, nil", name, size, err)
		}
	}
}

// A generated history reads every restored file at the start of an attempt, so the page cache serves its
// later reads. This test reads the files for the first time during the outage.
func TestFirstReadOfRestoredFileWaitsForLeader(t *testing.T) {
	c := newHistoryCluster(t, fastTempDir(t))
	defer c.close()
	if !c.onDemand {
		t.Skip("cannot mount on-demand files")
	}
	const ranks = 4
	shard := func(rank int) string { return fmt.Sprintf("out/step-1-rank-%d.dat", rank) }
	c.Start(jobhistory.Job{Ranks: ranks, Workdir: jobhistory.Private, Keep: 2})
	for rank := range ranks {
		c.Do(rank, jobhistory.Op{Kind: jobhistory.Write, Path: shard(rank) + ".tmp", Label: shard(rank)})
		c.Do(rank, jobhistory.Op{Kind: jobhistory.Rename, Path: shard(rank) + ".tmp", To: shard(rank)})
	}
	c.Delay(time.Minute)
	c.Crash(0)
	before := c.fetchedBytes.Load()
	for reader := range ranks {
		view := c.CrashServers(reader)
		for rank := range ranks {
			if got := view.Files[shard(rank)]; got.Label != shard(rank) {
				t.Errorf("rank %d reads %v from %s, want the saved data", reader, got, shard(rank))
			}
		}
		if failure := c.tasks[reader].restored.Failure(); failure != nil {
			t.Errorf("the mount of rank %d has the failure %v, want none", reader, failure)
		}
	}
	if c.fetchedBytes.Load() == before {
		t.Error("the reads fetched no data, want reads from other nodes")
	}
}
