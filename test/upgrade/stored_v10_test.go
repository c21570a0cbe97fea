package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/fsm"
	"llmos/test/harness/fixture"
	"llmos/test/harness/releases"
)

// The volumes that the archives contain from state version 10 on.
const (
	idleVolume = "notes"   // its last task has ended, and llmos has stored its files
	busyVolume = "journal" // its host was killed during a task, so some changes are only in the node's directory
	workspace  = "dev"
)

const (
	// createProjectScript creates the project from which the workspace starts.
	createProjectScript = `git init -q --template= project; cd project; echo original >train.py; git add train.py
git -c user.name=test -c user.email=test@example.com commit -qm first`

	// describeWorkspaceScript prints the workspace's setting, history, project and home directory.
	describeWorkspaceScript = `echo $GREETING; git fsck; git log --format=%s; git status --short; cat train.py
cd ~/sample; ` + listFilesScript
	workspaceDescription = "hello\nfirst\n M train.py\nedited\n" + sampleFiles
)

// addVersion10Objects adds an idle volume and a workspace, which came with state version 10.
func addVersion10Objects(t *testing.T, c *fixture.Cluster) {
	t.Helper()
	c.MustRun("volume", "create", idleVolume, "--size", "1Gi")
	runInVolume(c, idleVolume, createFilesScript)

	dir := t.TempDir()
	runLocally(t, dir, createProjectScript)
	create := c.Command(c.Ctx, "workspace", workspace, "--cpu", "10m", "--env", "GREETING=hello",
		"--", "sh", "-ec", "echo edited >train.py; mkdir ~/sample; cd ~/sample; "+createFilesScript)
	create.Dir = filepath.Join(dir, "project")
	if out, err := create.CombinedOutput(); err != nil {
		t.Fatalf("llmos workspace failed: %v: %s", err, out)
	}
	waitForStoredFiles(t, c, idleVolume, ".", sampleFiles)
	waitForStoredFiles(t, c, workspace, "sample", sampleFiles)
}

// addVolumeInUse adds a volume whose task has replaced the stored files, and is still running.
func addVolumeInUse(t *testing.T, c *fixture.Cluster) {
	t.Helper()
	c.MustRun("volume", "create", busyVolume, "--size", "1Gi")
	runInVolume(c, busyVolume, "echo stored >deleted")
	script := inVolume(busyVolume, "rm deleted; "+createFilesScript+"; echo written; exec sleep 100000")
	c.MustRun("run", writeJobFile(t, script, "name: writer\nresources: {cpu: 10m}\nretries: 0\nvolumes: ["+busyVolume+"]"))
	c.WaitForStdout("written", "logs", "writer")
}

// forEachReleaseWithVolumes runs test on the data directories of each release that has volumes. It runs test
// at the release's state version, and on another copy after the state version is raised.
func forEachReleaseWithVolumes(t *testing.T, test func(*testing.T, *fixture.Cluster)) {
	if testing.Short() {
		t.Skip("the test starts clusters")
	}
	for _, r := range releases.All() {
		if r.StateVersion < firstVersionWithVolumes {
			continue
		}
		t.Run(r.Commit+"/held", func(t *testing.T) {
			dir := unpackFixture(t, r)
			// A single server raises the state version when it starts, before llmos upgrade hold could run.
			if err := os.WriteFile(filepath.Join(dir, "server1", "upgrade.json"), []byte(`{"held": true}`), 0o600); err != nil {
				t.Fatal(err)
			}
			c := startFromUnpackedFixture(t, dir)
			test(t, c)
			checkStateVersion(t, c, r.StateVersion)
		})
		t.Run(r.Commit+"/raised", func(t *testing.T) {
			c := startFromFixture(t, r)
			checkStateVersion(t, c, fsm.StateVersion)
			test(t, c)
		})
	}
}

// TestVolumesOfOldReleaseOpenOnTheirNode uses the directories that the release left on the node.
func TestVolumesOfOldReleaseOpenOnTheirNode(t *testing.T) {
	forEachReleaseWithVolumes(t, checkIdleVolumesAreIntact)
}

// TestVolumesOfOldReleaseOpenOnAnotherNode uses the versions that the release stored.
func TestVolumesOfOldReleaseOpenOnAnotherNode(t *testing.T) {
	forEachReleaseWithVolumes(t, func(t *testing.T, c *fixture.Cluster) {
		c.MustRun("drain", c.Agents[0].Name)
		_, err := c.AddAgent(c.Ctx, 1)
		c.Must(err)
		checkIdleVolumesAreIntact(t, c)
	})
}

// TestVolumeOfOldReleaseKeepsUnstoredChanges opens a volume whose host was killed while a task used the volume.
func TestVolumeOfOldReleaseKeepsUnstoredChanges(t *testing.T) {
	forEachReleaseWithVolumes(t, func(t *testing.T, c *fixture.Cluster) {
		checkJobReadsAndWritesVolume(t, c, busyVolume)
	})
}

// checkIdleVolumesAreIntact downloads, opens and changes the volume and the workspace of addVersion10Objects.
func checkIdleVolumesAreIntact(t *testing.T, c *fixture.Cluster) {
	checkFiles(t, "the pulled volume", pullFiles(t, c, idleVolume, "."), sampleFiles)
	checkJobReadsAndWritesVolume(t, c, idleVolume)

	checkFiles(t, "the pulled workspace", pullFiles(t, c, workspace, "sample"), sampleFiles)
	got := c.MustRun("workspace", workspace, "--", "sh", "-ec", describeWorkspaceScript+"; "+addFileScript)
	checkFiles(t, "the reopened workspace", got, workspaceDescription)
	waitForStoredFiles(t, c, workspace, "sample", addedFile+sampleFiles)
}

// checkJobReadsAndWritesVolume checks that a job finds the sample files, and that llmos stores the job's change.
func checkJobReadsAndWritesVolume(t *testing.T, c *fixture.Cluster, volume string) {
	t.Helper()
	checkFiles(t, "the mounted volume", runInVolume(c, volume, listFilesScript+"; "+addFileScript), sampleFiles)
	waitForStoredFiles(t, c, volume, ".", addedFile+sampleFiles)
}
