package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"llmos/test/harness/rig"
)

// bytesReadBy returns the number of bytes that a process has read from files and sockets.
func bytesReadBy(t *testing.T, p *rig.Process) (n int) {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", p.Pid()))
	if err != nil {
		t.Skipf("the kernel does not report the I/O of the process: %v", err)
	}
	if _, err := fmt.Sscanf(string(text), "rchar: %d", &n); err != nil {
		t.Fatal(err)
	}
	return n
}

func TestPushAndPullBypassServerIfNodeIsReachable(t *testing.T) {
	skipIfShort(t)
	const size = 96 << 20
	dir, files := writeDataSet(t, "model", size/2, size/2)
	for _, reachable := range []bool{true, false} {
		t.Run(fmt.Sprint("reachable=", reachable), func(t *testing.T) {
			cfg := rig.Config{Servers: 1, Agents: 1, Devices: "none"}
			if !reachable {
				closedPort, err := rig.FreePort()
				if err != nil {
					t.Fatal(err)
				}
				cfg.AgentArgs = func(int) []string { return []string{"--advertise", fmt.Sprint("127.0.0.1:", closedPort)} }
			}
			c := startClusterWith(t, cfg, testTimeout)
			out := t.TempDir()
			for _, args := range [][]string{{"data", "push", dir, "model"}, {"data", "pull", "model", out}} {
				before := bytesReadBy(t, c.Servers[0])
				mustRun(t, c, args...)
				read := bytesReadBy(t, c.Servers[0]) - before
				if bypassed := read < size; bypassed != reachable {
					t.Errorf("the server read %d bytes during a %s of %d bytes, want a bypass: %t", read, args[1], size, reachable)
				}
			}
			for path, want := range files {
				got, err := os.ReadFile(filepath.Join(out, "model", path))
				if err != nil || !bytes.Equal(got, want) {
					t.Errorf("the pulled file %s has %d bytes (error: %v), want the pushed content", path, len(got), err)
				}
			}
		})
	}
}
