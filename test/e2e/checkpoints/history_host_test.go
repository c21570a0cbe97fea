package checkpoints

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"testing"
)

// enterHost is the command prefix that runs an agent on its simulatedHost. The script's third
// argument is the agent's data directory.
var enterHost = []string{"sh", "-c", `exec nsenter --mount="$3.namespace" "$0" "$@"`}

// simulatedHost is the mount namespace and the boot ID of one agent. Unlike the namespace of
// rig.Process.StartAfterReboot, the namespace keeps the mounts of tasks while the agent restarts.
type simulatedHost struct {
	t       testing.TB
	dataDir string    // the agent's data directory
	holder  *exec.Cmd // keeps the namespace alive
}

func startHost(t testing.TB, dataDir string) *simulatedHost {
	h := &simulatedHost{t: t, dataDir: dataDir}
	h.boot()
	t.Cleanup(h.powerOff)
	return h
}

func (h *simulatedHost) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatalf("the host of %s: %v", h.dataDir, err)
	}
}

// boot creates a namespace with a new boot ID.
func (h *simulatedHost) boot() {
	const script = `mount --bind "$0" /proc/sys/kernel/random/boot_id && echo ready && exec cat`
	bootID := h.dataDir + ".boot"
	h.must(os.WriteFile(bootID, []byte(rand.Text()+"\n"), 0o644))
	h.holder = exec.Command("unshare", "--mount", "sh", "-c", script, bootID)
	h.holder.Stderr = os.Stderr
	_, err := h.holder.StdinPipe() // cat exits with the test binary
	h.must(err)
	output, err := h.holder.StdoutPipe()
	h.must(err)
	h.must(h.holder.Start())
	_, err = bufio.NewReader(output).ReadString('\n')
	h.must(err)
	link := h.dataDir + ".namespace"
	h.must(os.RemoveAll(link))
	h.must(os.Symlink(fmt.Sprintf("/proc/%d/ns/mnt", h.holder.Process.Pid), link))
}

// powerOff releases the namespace. Its mounts disappear when the agent and the tasks have exited.
func (h *simulatedHost) powerOff() {
	h.must(h.holder.Process.Kill())
	_ = h.holder.Wait() // reports the signal
}
