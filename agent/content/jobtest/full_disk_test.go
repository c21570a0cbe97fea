package jobtest

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/fsm/state"
	"llmos/test/harness/jobhistory"
)

// fillDisk makes the store of a rank's node reject all new content.
func (c *historyCluster) fillDisk(rank int) { c.tasks[rank].manager.Store.Reserve = 1 << 60 }

func TestStepIsPartialIfFirstShardDoesNotFit(t *testing.T) {
	c := newHistoryCluster(t, fastTempDir(t))
	defer c.close()
	c.Start(jobhistory.Job{Ranks: 2, Workdir: jobhistory.Private, Keep: 3})
	c.fillDisk(1)
	for rank := range 2 {
		c.perform(rank, jobhistory.Op{Kind: jobhistory.Write, Path: fmt.Sprintf("out/.new/shard-%d.dat", rank), Label: "shard"})
		c.perform(rank, jobhistory.Op{Kind: jobhistory.Rename, Path: "out/.new", To: "out/step-1"})
	}
	c.clock.now = c.clock.now.Add(time.Minute)
	for _, task := range c.tasks {
		task.scanCheckpointDir(false)
	}
	if steps := c.machine.State().SavedSteps(c.job); len(steps) == 0 || state.NewestUsableStep(steps) != nil {
		t.Errorf("got these steps, want only a partial step:\n%s", c.describeSteps())
	}
}

func TestSmallResultThatCannotBeStoredIsNotScratch(t *testing.T) {
	c := newHistoryCluster(t, fastTempDir(t))
	defer c.close()
	c.Start(jobhistory.Job{Ranks: 1, Workdir: jobhistory.Private, Keep: 3})
	c.fillDisk(0)
	c.perform(0, jobhistory.Op{Kind: jobhistory.Write, Path: "result.txt", Label: "result"})
	c.Exit(0)
	dir := c.tasks[0].manager.Site().TaskDir(c.tasks[0].assignment.Task.Id)
	if exec.MinWorkdirRetention(dir) == 0 {
		t.Error("MinWorkdirRetention() = 0, want a time in which a full disk spares the result")
	}
	if _, err := os.Stat(filepath.Join(exec.HomeDir(dir), "result.txt")); err != nil {
		t.Errorf("a full disk has cost the result: %v", err)
	}
}
