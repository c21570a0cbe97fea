package agent

import (
	"context"
	"os"

	"llmos/agent/mountwatch"
	"llmos/proto/ctxtime"
)

// jobDirsRecordedFile exists in the data directory once the jobs of earlier releases are recorded in
// the shared directory.
const jobDirsRecordedFile = "job-dirs-recorded"

// setUpSharedDir starts to prepare the shared directory, and logs an error if tasks cannot use it.
// The agent runs regardless, because it must adopt its tasks. Call it before any task starts.
func (c *components) setUpSharedDir(ctx context.Context) (finish func()) {
	marker := c.dataDir.Path(jobDirsRecordedFile)
	var earlierTasks []string
	if _, err := os.Lstat(marker); err != nil {
		entries, _ := os.ReadDir(c.site.TasksDir)
		for _, entry := range entries {
			earlierTasks = append(earlierTasks, entry.Name())
		}
	}
	return func() {
		if c.cfg.SharedDir != "" && !c.prepareSharedDir(ctx, earlierTasks) && len(earlierTasks) > 0 {
			return
		}
		_ = os.WriteFile(marker, nil, 0o600) // otherwise the next agent process repeats the work
	}
}

func (c *components) prepareSharedDir(ctx context.Context, earlierTasks []string) (ok bool) {
	for tries := 0; c.supervisor.paths.Check(ctx, []string{c.cfg.SharedDir}, mountwatch.BlockedAfter) != ""; tries++ {
		if tries == 0 {
			c.cfg.Log.Error("new tasks wait, because the shared directory does not respond", "directory", c.cfg.SharedDir)
		}
		_ = ctxtime.Sleep(ctx, pathRetryDelay)
	}
	if ctx.Err() != nil {
		return false
	}
	c.site.RealSharedDir() // an adopted task needs the result even during an outage
	err := c.site.CheckSharedDir()
	if err != nil {
		c.cfg.Log.Error("tasks cannot use the shared directory", "directory", c.cfg.SharedDir, "error", err)
	}
	c.site.RecordEarlierJobDirs(earlierTasks)
	return err == nil
}
