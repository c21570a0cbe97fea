package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestHostShutdownUsesNoRetry stops an agent, sends SIGTERM to the remaining processes of its host
// and reboots the host. The jobs have no retries.
func TestHostShutdownUsesNoRetry(t *testing.T) {
	skipIfShort(t)
	if !rig.CanReboot() {
		t.Skip("simulating a reboot needs root")
	}
	c := startCluster(t, 1, 1, "none")
	host := c.Agents[0]
	const save = `d=$LLMOS_CHECKPOINT_DIR; mkdir -p $d/.new; echo saved > $d/.new/state; mv $d/.new $d/step-1`
	traps := map[string]string{"dies": ":", "exits-143": "trap 'exit 143' TERM", "exits-0": "trap '" + save + "; exit 0' TERM"}
	for name, trap := range traps {
		script := `[ $LLMOS_EPOCH = 1 ] || { echo "resumed $(cat $LLMOS_RESUME/state)"; exit 0; }; ` + trap + "; sleep 600 & echo ready; wait"
		mustRun(t, c, "run", writeJobFile(t, fmt.Sprintf("name: %s\ncheckpoint: {keep: 1}\nresources: {cpu: 100m}\ncommand: [sh, -c, %q]\n", name, script)))
	}
	// This job signals itself and its shim on a host that stays up.
	mustRun(t, c, "run", "--name", "kills-itself", "--cpu", "100m", "--", "sh", "-c", "kill -TERM $PPID $$")
	if s := runCLI(t, c, "wait", "kills-itself"); s.code != 143 {
		t.Errorf("the job that killed itself: exit code %d, want 143: %s%s", s.code, s.stdout, s.stderr)
	}
	for name := range traps {
		c.WaitUntilReady(name)
	}

	host.Stop(wait.Timeout)
	// Like systemd, suspend all processes while signaling them.
	processes := host.Children()
	for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGTERM, syscall.SIGCONT} {
		for _, pid := range processes {
			_ = syscall.Kill(pid, sig)
		}
	}
	wait.For(t, "the shims to record the exits", func() bool {
		for name := range traps {
			if _, err := os.Stat(filepath.Join(host.DataDir, "tasks", name+"-1.e1.r0", "exit.json")); err != nil {
				return false
			}
		}
		return true
	})
	host.KillHost()
	if err := host.StartAfterReboot(); err != nil {
		t.Fatal(err)
	}

	for name := range traps {
		mustRun(t, c, "wait", name)
		want := "resumed"
		if name == "exits-0" {
			want = "resumed saved"
		}
		if log := mustRun(t, c, "logs", name); !strings.Contains(log, want) {
			t.Errorf("job %s printed %q, want %q", name, log, want)
		}
	}
}
