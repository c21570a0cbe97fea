package unified

import (
	"os"
	"path/filepath"
	"sync"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// waitForOutageScript waits until startOutage has stopped the NFS server. The script must run in the
// cluster's local directory.
const waitForOutageScript = `
echo ready
until [ -e outage ]; do sleep 1; done
echo outage
`

// writeScript writes to the job's directory, which blocks during an outage.
const writeScript = `echo saved >"${LLMOS_JOB_DIR:?}/result"`

// startOutage stops the NFS server, and returns a function that starts the server again.
func (c *nfsCluster) startOutage() (end func()) {
	c.T.Helper()
	c.Must(runCommand("nfs-server", "stop"))
	end = sync.OnceFunc(func() {
		if err := runCommand("nfs-server", "start"); err != nil {
			c.T.Error(err)
		}
	})
	c.T.Cleanup(end)
	c.Must(os.WriteFile(filepath.Join(c.localDir, "outage"), nil, 0o644))
	return end
}

func TestRunningJobsSurviveOutage(t *testing.T) {
	c := startCluster(t)
	c.submit("writer", c.localDir, waitForOutageScript+writeScript, "--gpus", "1")
	// This job makes the outage last longer than the NFS lease of 10 seconds.
	c.submit("local", c.localDir, waitForOutageScript+"sleep 15", "--gpus", "1")
	c.WaitUntilReady("writer")
	c.WaitUntilReady("local")

	endOutage := c.startOutage()
	c.WaitForLog("writer", "outage\n")
	c.waitForSuccess("local", 1)
	c.waitForState("writer", pb.JobState_JOB_STATE_RUNNING)

	endOutage()
	c.waitForSuccess("writer", 1)
	c.checkFile(c.sharedDir, "result", "saved\n")
}

func TestStopFreesGPUsDuringOutage(t *testing.T) {
	c := startCluster(t)
	c.submit("writer", c.localDir, waitForOutageScript+writeScript, "--gpus", "2")
	c.WaitUntilReady("writer")

	// One job blocks in its own process. The other job blocks on the creation of its directory.
	endOutage := c.startOutage()
	c.WaitForLog("writer", "outage\n")
	c.submit("starter", c.localDir, writeScript, "--gpus", "2")
	c.WaitForStdout("4/4 H100", "nodes")
	c.WaitForStdout(mountDir, "why", "starter")

	c.runAsMember("stop", "writer")
	c.runAsMember("stop", "starter")
	c.WaitForStdout("0/4 H100", "nodes")

	endOutage()
	c.submit("next", c.projectDir, "echo saved >result", "--gpus", "4")
	c.waitForSuccess("next", 1)
	c.checkFile(c.projectDir, "result", "saved\n")
}
