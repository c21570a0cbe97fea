package daemonutil

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec/procfs"
)

// sentinelDelay is how long a signal for all processes may take to end the sentinel after it has
// reached the daemon.
const sentinelDelay = 300 * time.Millisecond

// A Sentinel is an idle child process that distinguishes a signal for the daemon from a signal for
// every process of a container. Its name does not contain "llmos", so pkill llmos does not end it.
type Sentinel struct {
	input   *os.File // the sentinel exits when this pipe closes
	exited  chan struct{}
	endedAt time.Time
}

// StartSentinel starts a sentinel if this process runs in a container that systemd does not manage.
// It returns nil otherwise, and also if the container has no cat program.
func StartSentinel() *Sentinel {
	init, _ := os.ReadFile("/proc/1/comm")
	if procfs.InHostPIDNamespace() || strings.TrimSpace(string(init)) == "systemd" {
		return nil
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil
	}
	defer r.Close()
	cmd := exec.Command("cat")
	cmd.Stdin, cmd.Dir, cmd.Env, cmd.SysProcAttr = r, "/", []string{}, &syscall.SysProcAttr{Setsid: true}
	if cmd.Start() != nil {
		_ = w.Close()
		return nil
	}
	s := &Sentinel{input: w, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // only a signal or Close ends the sentinel
		s.endedAt = time.Now()
		close(s.exited)
	}()
	return s
}

// WasSignaled reports whether the stop signal that the daemon has just received also ended the
// sentinel.
func (s *Sentinel) WasSignaled() bool {
	select {
	case <-s.exited:
		return time.Since(s.endedAt) < time.Minute // a user may have killed the sentinel long ago
	case <-time.After(sentinelDelay):
		return false
	}
}

// Close ends the sentinel.
func (s *Sentinel) Close() { _ = s.input.Close() }
