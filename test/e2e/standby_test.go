package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// waitForStandby waits until the nth standby job of a gang is ready to replace a failed rank, and
// returns the PID of its process.
func (c *testCluster) waitForStandby(name string, n int) string {
	c.T.Helper()
	id, startLine := fmt.Sprintf("%s-spare-%d", name, n), regexp.MustCompile(`process (\d+) has started`)
	var found []string
	wait.For(c.T, id+" to be ready as a standby", func() bool {
		log := runCLI(c.T, c, "logs", id)
		found = startLine.FindStringSubmatch(log.stdout)
		return found != nil && strings.Contains(log.stderr, "is waiting to replace a failed rank")
	})
	return found[1]
}

// TestStandbyProcessReplacesFailedRank checks that a standby process (a spare) takes over from a
// rank that crashed and from a rank whose host was lost. A new standby process starts if there is
// capacity, and ends with the gang.
func TestStandbyProcessReplacesFailedRank(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 4, "1xH100-80GB")
	spec := c.newReplaceRankSpec("warm", 2)
	spec.LostAfterMs = shortLostAfterMs
	spec.Spares, spec.Lease, spec.Checkpoint.MemoryEveryMs = 1, pb.LeaseMode_LEASE_MODE_ACT, 1000
	spec.Roles[0].Command[2] = strings.Replace(restartableRankProgram, "\ntrain()", "\nprint('process', os.getpid(), 'has started', flush=True)\ntrain()", 1)
	id := c.submit(spec)
	want := c.waitForRankPIDs(id, 1, "nothing")

	want[1] = c.waitForStandby("warm", 1)
	c.saveCheckpoint("warm", id, 10, 2)
	c.killRank(id, 1)
	if got := c.waitForRankPIDs(id, 2, "step 10"); !slices.Equal(got, want) {
		t.Fatalf("after a rank was killed the processes are %v, want %v: %v", got, want, c.getJob(id).Events)
	}

	want[0] = c.waitForStandby("warm", 2)
	c.saveCheckpoint("warm", id, 20, 2)
	lost, _ := c.agentOfRank(id, 0)
	lost.KillHost()
	if got := c.waitForRankPIDs(id, 3, "step 20"); !slices.Equal(got, want) {
		t.Fatalf("after a host was killed the processes are %v, want %v: %v", got, want, c.getJob(id).Events)
	}

	c.waitForStandby("warm", 3)
	c.saveCheckpoint("warm", id, 30, 2) // One rank now runs in a former standby process.
	c.finishJob("warm")
	c.waitForSuccess(id)
	c.WaitForJob("warm-spare-3", "the cancellation", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
	c.waitForNoTaskProcesses()
}
