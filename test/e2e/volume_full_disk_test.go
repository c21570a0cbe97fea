package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

// The retries of the first job fill the disk again, and must leave some of the agent's reserve.
func TestVolumeThatFillsDiskCanBeCleaned(t *testing.T) {
	skipIfShort(t)
	dir := t.TempDir()
	disk := filepath.Join(dir, "agent1")
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // tasks may run as another user
		t.Fatal(err)
	}
	if err := os.Mkdir(disk, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=400m,mode=755"); err != nil {
		t.Skip("a tmpfs cannot be mounted: ", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	c := startClusterWith(t, rig.Config{Dir: dir, Servers: 1, Agents: 1, Devices: "none"}, testTimeout)
	awaitEnd := func(job string) *pb.Job {
		return c.WaitForJob(job, "the end", func(v *pb.JobView) bool { return client.Finished(v.Job.State) }).Job
	}

	c.MustRun("volume", "create", "data")
	c.MustRun("run", "--name", "fill", "--volume", "data", "--retries", "2", "--",
		"sh", "-c", "cd $LLMOS_VOLUME_DATA; [ -e result ] || echo 0.93 >result; cat /dev/zero >>big")
	const cause = "the disk of node agent1 is full; to free space, run a job"
	if job := awaitEnd("fill-1"); job.Epoch != 3 || !strings.Contains(job.Reason, cause) {
		t.Errorf("the job ended after %d attempts with the reason %q, want 3 attempts and %q", job.Epoch, job.Reason, cause)
	}
	c.Must(fillDisk(filepath.Join(disk, "filler")))
	c.WaitForOutput("unstored", "volume", "ls", "data")
	c.WaitForOutput("unfit     agent1 accepts no new tasks: the disk is full", "status")
	c.WaitForStdout(`"unfit_nodes"`, "status", "-o", "json")

	c.MustRun("run", "--name", "clean", "--volume", "data", "--", "sh", "-c", "cd $LLMOS_VOLUME_DATA; rm big && grep 0.93 result")
	if job := awaitEnd("clean-1"); job.State != pb.JobState_JOB_STATE_SUCCEEDED || job.Epoch != 1 {
		t.Errorf("the cleanup is %s after %d attempts (%s), want a success at the first attempt", job.State, job.Epoch, job.Reason)
	}
	c.WaitForOutput("idle", "volume", "ls", "data")
}
