package agent

import (
	"context"
	"os"
	"strings"
	"time"

	"llmos/agent/mountwatch"
	"llmos/proto/util/atomicfile"
	"llmos/proto/util/ctxtime"
)

// jobDirsRecordedFile exists in the data directory once the jobs of earlier releases are recorded in
// the shared directory.
const jobDirsRecordedFile = "job-dirs-recorded"

// realSharedDirFile in the data directory has two lines: the shared directory, and its real path.
const realSharedDirFile = "real-shared-dir"

// resolveSharedDir starts to resolve the symbolic links in dir, and returns a function that returns
// the result. While dir does not respond, that function returns the result that an earlier agent
// process saved in file. The agent needs the real path to read the local files of adopted tasks.
func resolveSharedDir(dir, file string, resolve func(string) string) func() string {
	content, _ := os.ReadFile(file) // the file is missing at the first start
	saved, hasSaved := strings.CutPrefix(string(content), dir+"\n")
	deadline := time.Now().Add(mountwatch.BlockedAfter)
	resolved, finish := context.WithCancel(context.Background())
	var real string
	go func() {
		defer finish()
		real = resolve(dir)
		if real != saved {
			_ = atomicfile.Write(file, []byte(dir+"\n"+real), 0o600) // the next start tries again
		}
	}()
	return func() string {
		if hasSaved && resolved.Err() == nil {
			_ = ctxtime.Sleep(resolved, time.Until(deadline))
			if resolved.Err() == nil {
				return saved
			}
		}
		<-resolved.Done()
		return real
	}
}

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
	paths := []string{c.cfg.SharedDir}
	if c.supervisor.paths.Check(ctx, paths, mountwatch.BlockedAfter) != "" {
		c.cfg.Log.Error("new tasks wait, because the shared directory does not respond", "directory", c.cfg.SharedDir)
		c.supervisor.paths.Wait(ctx, paths)
	}
	if ctx.Err() != nil {
		return false
	}
	c.site.RealSharedDir() // the agent must not stop while it saves the path
	err := c.site.CheckSharedDir()
	if err != nil {
		c.cfg.Log.Error("tasks cannot use the shared directory", "directory", c.cfg.SharedDir, "error", err)
	}
	c.site.RecordEarlierJobDirs(earlierTasks)
	return err == nil
}
