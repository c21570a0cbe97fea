package checkpoints

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"llmos/test/harness/jobhistory"
	"llmos/test/harness/rig"
)

const (
	parallelHistories = 2
	shellKeep         = 3 // the default of checkpoint.keep, for which `llmos shell` has no flag
)

func TestJobHistoriesWithRealProcesses(t *testing.T) {
	skipWithoutMounts(t)
	if !rig.CanReboot() {
		t.Skip("the test cannot create the mount namespaces of its hosts")
	}
	umask := syscall.Umask(historyUmask)
	t.Cleanup(func() { syscall.Umask(umask) })
	program := installRankProgram(t)
	slots := make(chan struct{}, parallelHistories)
	for _, h := range jobhistory.Select(t, 1, 2) {
		t.Run(h.Name, func(t *testing.T) {
			t.Parallel()
			slots <- struct{}{}
			t.Cleanup(func() { <-slots })
			runHistory(t, h.History, program)
		})
	}
}

func runHistory(t *testing.T, h jobhistory.History, program string) {
	if h.Job.Shell {
		h.Job.Keep = shellKeep
	}
	c := startHistoryCluster(t, h.Job.Ranks, program)
	defer func() { // a method of the cluster can also fail the test
		if t.Failed() {
			c.logFailedHistory(h)
		}
	}()
	if err := jobhistory.Run(h, c, t.TempDir()); err != nil {
		t.Errorf("Run() found a difference from a shared directory, want none: %v", err)
	}
}

// logFailedHistory logs the script and the state of its job. With -artifacts, go test also keeps
// the complete logs of the servers and agents.
func (c *historyCluster) logFailedHistory(h jobhistory.History) {
	c.T.Logf("script:\n%s", h)
	c.T.Log("to run the script again, save it in FILE and run: LLMOS_HISTORY=FILE make e2e-histories")
	for _, args := range [][]string{{"why", "-v", c.name}, {"checkpoints", c.name}, {"logs", "--tail", "30", c.name}} {
		out, _ := c.Command(c.Ctx, args...).CombinedOutput() // the output includes any error
		c.T.Logf("llmos %v:\n%s", args, out)
	}
	for _, p := range slices.Concat(c.Servers, c.Agents) {
		log, err := os.ReadFile(p.LogFile)
		c.Must(err)
		c.Must(os.WriteFile(filepath.Join(c.T.ArtifactDir(), p.Name+".log"), log, 0o644))
	}
}
