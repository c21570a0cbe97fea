package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/rig"
	"llmos/test/wait"
)

// inContainer returns a prefix that runs a command as process 1 of a PID namespace.
func inContainer(t *testing.T, command ...string) []string {
	t.Helper()
	skipIfShort(t)
	prefix := []string{"unshare", "--pid", "--fork", "--kill-child", "--mount-proc"}
	if exec.Command(prefix[0], append(prefix[1:], "true")...).Run() != nil {
		t.Skip("cannot create a PID namespace")
	}
	return slices.Concat(prefix, command)
}

// TestSignalToWholeContainerDrainsNode ends a container whose main process is a shell. The job must
// resume from its last save although it has no retries.
func TestSignalToWholeContainerDrainsNode(t *testing.T) {
	end := filepath.Join(t.TempDir(), "end")
	prefix := inContainer(t, "sh", "-c", `"$@" & until rm "$0" 2>/dev/null; do sleep 0.05; done; kill -TERM -1; wait`, end)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "none", AgentPrefix: prefix}, testTimeout)
	script := `[ -z "$LLMOS_RESUME" ] || { echo "resumed at step $LLMOS_RESUME_STEP"; exit 0; }
trap 'trap "" TERM; cd $LLMOS_CHECKPOINT_DIR && echo saved > .new && mv .new step-9; exit 143' TERM; sleep 600 & echo ready; wait`
	mustRun(t, c, "run", writeJobFile(t, fmt.Sprintf("name: train\nretries: 0\ncheckpoint: {}\nresources: {cpu: 100m}\ncommand: [sh, -c, %q]\n", script)))
	c.WaitUntilReady("train")

	c.Must(os.WriteFile(end, nil, 0o644))
	if _, ended := c.Agents[0].WaitExit(wait.Timeout); !ended {
		t.Fatal("the container did not end")
	}
	c.Must(c.Agents[0].Start())
	mustRun(t, c, "wait", "train")
	if log := mustRun(t, c, "logs", "train"); !strings.Contains(log, "resumed at step 9") {
		t.Errorf("the job printed %q, want it to resume at step 9", log)
	}
}

// TestAgentAsProcessOneReapsOrphans leaves an orphan in the agent's container, as docker exec can.
func TestAgentAsProcessOneReapsOrphans(t *testing.T) {
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "none", AgentPrefix: inContainer(t)}, testTimeout)
	namespace := fmt.Sprintf("/proc/%d/ns/", c.Agents[0].Pid())
	inside := func(script string) ([]byte, error) {
		return exec.Command("nsenter", "--pid="+namespace+"pid_for_children", "--mount="+namespace+"mnt", "sh", "-c", script).Output()
	}
	pid, err := inside("sleep 600 >/dev/null 2>&1 & echo $!")
	c.Must(err)
	_, err = inside("kill " + string(pid))
	c.Must(err)
	wait.NoError(t, func() error { // a zombie keeps its directory
		_, err := inside("test ! -e /proc/" + string(pid))
		return err
	})
}
