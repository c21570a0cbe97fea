package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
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

// TestDaemonsAsProcessOneReapOrphans leaves an orphan in each daemon's container, as docker exec can.
func TestDaemonsAsProcessOneReapOrphans(t *testing.T) {
	prefix := inContainer(t)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "none", AgentPrefix: prefix}, testTimeout)
	t.Run("agent", func(t *testing.T) { checkOrphanIsReaped(t, c.Agents[0].Pid()) })

	for _, args := range [][]string{
		{"gateway", "--client-dir", c.ClientDir()},
		{"server", "--bootstrap", "--data-dir", t.TempDir(), "--client-dir", t.TempDir(), "--gateway", "none"},
		{"dev", "--data-dir", t.TempDir(), "--client-dir", t.TempDir(), "--gateway", "none", "--console", "none", "--agent-listen", fixture.FreeAddr(t)},
	} {
		t.Run(args[0], func(t *testing.T) {
			addr := fixture.FreeAddr(t)
			argv := slices.Concat(prefix, []string{c.LLMOS()}, args, []string{"--listen", addr})
			container := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
			container.Stderr = t.Output()
			if err := container.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = container.Wait() }) // the end of the test kills the container
			wait.NoError(t, func() error {
				conn, err := net.Dial("tcp", addr)
				if err != nil {
					return err
				}
				return conn.Close()
			})
			checkOrphanIsReaped(t, container.Process.Pid)
		})
	}
}

// checkOrphanIsReaped kills an orphan in the container that the process unsharePID has created.
func checkOrphanIsReaped(t *testing.T, unsharePID int) {
	t.Helper()
	namespace := fmt.Sprintf("/proc/%d/ns/", unsharePID)
	inside := func(script string) ([]byte, error) {
		return exec.Command("nsenter", "--pid="+namespace+"pid_for_children", "--mount="+namespace+"mnt", "sh", "-c", script).Output()
	}
	pid, err := inside("sleep 600 >/dev/null 2>&1 & echo $!")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := inside("kill " + string(pid)); err != nil {
		t.Fatal(err)
	}
	wait.NoError(t, func() error { // a zombie keeps its directory
		_, err := inside("test ! -e /proc/" + string(pid))
		return err
	})
}

// withAMDGPUs is a script that adds three AMD GPUs to its mount namespace, and then runs its
// arguments. The GPUs have the unique IDs 1 to 3.
const withAMDGPUs = `mount -t tmpfs class /sys/class
for n in 1 2 3; do
	node=/sys/class/kfd/kfd/topology/nodes/$n
	mkdir -p $node/mem_banks/0
	echo $n >$node/gpu_id
	printf 'location_id %d\nunique_id %d\n' $((n * 256)) $n >$node/properties
	printf 'heap_type 1\nsize_in_bytes 68719476736\n' >$node/mem_banks/0/properties
done
exec "$@"`

func TestGuestAgentOffersOnlyVisibleAMDGPUs(t *testing.T) {
	const visible = "GPU-0000000000000002"
	prefix := inContainer(t, "env", "CUDA_VISIBLE_DEVICES=", "ROCR_VISIBLE_DEVICES=1", "sh", "-ec", withAMDGPUs, "sh")
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, AgentPrefix: prefix}, testTimeout)
	c.WaitForStdout("0/1 AMD", "nodes")
	mustRun(t, c, "run", "--wait", "--name", "train", "--gpus", "1", "--", "printenv", "ROCR_VISIBLE_DEVICES")
	if got := strings.TrimSpace(mustRun(t, c, "logs", "train")); got != visible {
		t.Errorf("the task has ROCR_VISIBLE_DEVICES=%s, want %s", got, visible)
	}
}
