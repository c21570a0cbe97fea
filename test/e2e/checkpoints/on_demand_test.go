package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// startShellCluster starts two agents that run tasks as the user nobody. The agents use the
// container runtime at socket, or no runtime if socket is empty.
func startShellCluster(t *testing.T, socket string) *testCluster {
	dir := t.TempDir()
	if socket == "" {
		socket = filepath.Join(dir, "absent.sock")
	}
	controlDirs := filepath.Dir(dir) // the parent of all temporary directories of the test
	args := []string{"--user", "nobody", "--engine", socket, "--allow-mount", controlDirs}
	return startMountingCluster(t, 2, 0, func(int) []string { return args })
}

func TestUnprivilegedTaskUsesRestoredShardsAsRegularFiles(t *testing.T) {
	c := startShellCluster(t, "")
	j := c.startRestoredJob("")
	j.checkOutput(0, "id -un", "nobody")
	j.checkFileOperations()
	j.runScript(0, "echo notes >$TMPDIR/notes")
	j.checkRenameKeepsInode(0, "$TMPDIR/notes", "out/notes")
	j.checkOutput(0, "cat out/notes", "notes")
	j.checkChangesSurviveRestart()
	j.finish()
	c.waitUntilNoMountIsLeft()
}

func TestContainerUsesRestoredShardsAsRegularFiles(t *testing.T) {
	skipWithoutMounts(t)
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) {
			c := startShellCluster(t, startRuntime(t, kind).Socket)
			j := c.startRestoredJob("image: " + rig.EngineImage + "\nmounts: [$CONTROL_DIR]")
			j.runScript(0, "test ! -e /usr/bin") // only the host has this directory
			j.checkFileOperations()
			j.checkChangesSurviveRestart()
			j.finish()
			c.waitUntilNoMountIsLeft()
		})
	}
}

func startRuntime(t *testing.T, kind string) *rig.Engine {
	if why := rig.EngineSkipReason(kind); why != "" {
		t.Skip(why)
	}
	runtime, err := rig.StartEngine(context.Background(), kind)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := runtime.Remove(); err != nil {
			t.Error(err)
		}
	})
	return runtime
}

// checkFileOperations makes rank 0 copy, rename, delete and read the restored shards of rank 1.
func (j *shellJob) checkFileOperations() {
	j.T.Helper()
	j.runScript(0, "cp -r out/step-2 copy")
	j.checkOutput(0, "stat -c %F copy/shard-1", "regular file")
	j.checkFileIsShard(0, "copy/shard-1", shardPath(2, 1))
	j.checkFileIsShard(0, "$LLMOS_RESUME/shard-1", shardPath(2, 1))
	j.checkSavesAreComplete(1, 2)

	j.runScript(0, "mv out/step-1/shard-1 out/step-1/renamed")
	j.checkFileIsShard(0, "out/step-1/renamed", shardPath(1, 1))
	j.runScript(0, "rm out/step-2/shard-1")
	j.checkOutput(0, listSaves, "out/step-1/renamed out/step-1/shard-0 out/step-2/shard-0")
}

const listSaves = "echo out/step-*/*"

// checkChangesSurviveRestart checks that the next attempt finds the changes of checkFileOperations.
func (j *shellJob) checkChangesSurviveRestart() {
	j.T.Helper()
	j.saveStep(3)
	j.crashAndResume()
	for rank := range j.ranks {
		j.checkOutput(rank, listSaves, "out/step-1/renamed out/step-1/shard-0 out/step-2/shard-0 out/step-3/shard-0 out/step-3/shard-1")
		j.checkFileIsShard(rank, "out/step-1/renamed", shardPath(1, 1))
	}
	j.checkSavesAreComplete(3)
}

// checkRenameKeepsInode checks that mv renames a file. Between two mounts, mv would copy the file.
func (j *shellJob) checkRenameKeepsInode(rank int, from, to string) {
	j.T.Helper()
	const printInode = "stat -c %d:%i "
	before := j.runScript(rank, printInode+from)
	j.runScript(rank, "mv "+from+" "+to)
	j.checkOutput(rank, printInode+to, before)
}

// waitUntilNoMountIsLeft waits until the agents have removed all mounts and their servers.
func (c *testCluster) waitUntilNoMountIsLeft() {
	c.T.Helper()
	wait.NoError(c.T, func() error {
		if points := mountsBelow(c.T, c.Dir); len(points) > 0 {
			return fmt.Errorf("mountsBelow(%s) returned %q, want no mounts", c.Dir, points)
		}
		if pids := mountServersIn(c.T, c.Dir); len(pids) > 0 {
			return fmt.Errorf("mountServersIn(%s) returned %v, want no processes", c.Dir, pids)
		}
		return nil
	})
}

func TestOtherJobOfSameUserCannotSeeRestoredShards(t *testing.T) {
	c := startShellCluster(t, "")
	j := c.startRestoredJob("")
	other := c.startShellJob("other", 1, "where: node = "+j.agentOfRank(0).Name)
	other.checkOutput(0, "id -un", "nobody")
	for _, name := range []string{"work/out", "resume", "restore/fuse/resume"} {
		path := filepath.Join(j.taskDir(0), name, "step-2/shard-1")
		_, err := os.Stat(path)
		c.Must(err)
		if output, code := other.tryScript(0, "stat "+path); code == "0" {
			t.Errorf("stat %s in another job printed %q, want an error", path, output)
		}
	}

	// The other job started after the mount, so its mount namespace began with a copy of the mount.
	restoreDirs := []string{exec.RestoreDir(j.taskDir(0)), exec.RestoreDir(j.taskDir(1))}
	c.MustRun("stop", j.name)
	c.waitUntilNoMountIsLeft()
	for _, dir := range restoreDirs { // the copy lasts until the agent deletes the mount point, after the unmount
		wait.For(t, "the agent to delete "+dir, func() bool {
			_, err := os.Lstat(dir)
			return errors.Is(err, fs.ErrNotExist)
		})
	}
	if table := other.runScript(0, "cat /proc/self/mountinfo"); strings.Contains(table, "/tasks/"+j.name) {
		t.Errorf("cat /proc/self/mountinfo in another job printed %q, want no mount of the stopped job", table)
	}
}

func TestKilledMountServerUsesNoRetryAndLosesNoSave(t *testing.T) {
	c := startShellCluster(t, "")
	j := c.startRestoredJob("")
	j.killMountServer(0) // before the attempt's first save
	j.checkSavesAreComplete(1, 2)
	j.saveStep(3)
	j.killMountServer(1)
	j.checkSavesAreComplete(1, 2, 3)
	j.finish()
	c.waitUntilNoMountIsLeft()
}

// killMountServer kills a rank's checkpoint-mount process, and waits for the next attempt.
func (j *shellJob) killMountServer(rank int) {
	j.T.Helper()
	retries := j.view().Job.RetriesLeft
	node := j.agentOfRank(rank).Name
	j.Must(syscall.Kill(j.mountServerOfRank(rank), syscall.SIGKILL))
	j.waitForEvent("the process that serves the restored checkpoint files on node " + node + " was killed")
	j.waitForNextAttempt()
	j.checkRetriesLeft(retries)
}

func TestReadWithoutHolderEndsAttemptAndUsesNoRetry(t *testing.T) {
	skipOutsideSuite(t) // the agent retries the read for a minute
	c := startShellCluster(t, "")
	j := c.startRestoredJob("")
	retries := j.view().Job.RetriesLeft
	reader := j.agentOfRank(0)
	holder := j.agentOfRank(1)

	holder.Kill() // rank 1 keeps running
	script := j.startScript(0, "sha256sum "+shardPath(1, 1))
	// The attempt cannot finish before the holder's agent has stopped rank 1, so there is no event yet.
	want := "cannot read the restored file step-1/shard-1 on node " + reader.Name + ": no node that stores checkpoint sharded-1@2, rank 1 has responded"
	j.waitForJobView(func(view *pb.JobView) error {
		if got := view.Attempt.Cause; !strings.Contains(got, want) {
			return fmt.Errorf("GetJob() returned the attempt's cause %q, want text that contains %q", got, want)
		}
		return nil
	})
	if code, err := os.ReadFile(script + ".code"); err == nil {
		t.Errorf("sha256sum exited with code %s, want the attempt to end before the read returns", code)
	}

	c.Must(holder.Start())
	j.waitForNextAttempt()
	j.checkRetriesLeft(retries)
	j.checkSavesAreComplete(1, 2)
	j.finish()
	c.waitUntilNoMountIsLeft()
}
