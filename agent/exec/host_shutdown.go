package exec

import (
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// This file recognizes tasks that a host shutdown ended. A shutdown sends SIGTERM to every process,
// including the shims. A task's exit status alone proves nothing, because a task may handle the
// signal and exit with any code. The shim therefore records that it received SIGTERM itself. The
// agent attributes the exit to a shutdown only if the host has also rebooted, or has announced its
// departure.

// maxShutdownDuration is the longest time that a task is expected to outlive a shutdown's SIGTERM.
// systemd sends SIGKILL after 90 seconds by default.
const maxShutdownDuration = 10 * time.Minute

const sigtermExitCode = 128 + int(unix.SIGTERM)

// wasTerminated reports whether the shim received SIGTERM shortly before now. It must run in the
// goroutine that supervises the task.
func (s *shim) wasTerminated() bool {
	select {
	case <-s.sigterm:
		s.terminatedAt = s.now()
	default:
	}
	return !s.terminatedAt.IsZero() && s.now().Sub(s.terminatedAt) < maxShutdownDuration
}

// excuseHostShutdown returns e as a blameless failure if a host shutdown ended the task in dir, and
// returns e unchanged otherwise. A task that exited with code 0 fails too, because the task may only
// have saved a checkpoint.
func excuseHostShutdown(dir string, e Exit) Exit {
	// The exit code covers shims of earlier releases, and tasks that got the signal before the shim.
	terminated := e.ShimTerminated || e.Code == sigtermExitCode
	if !terminated {
		return e
	}
	var c shimClaim
	if _, err := readJSON(dir, claimFile, &c); err != nil || c.BootID == "" || c.BootID == procfs.BootID() {
		return e
	}
	return ExcuseTermination(e)
}

// ExcuseTermination returns the exit of a task that a host's shutdown signal reached as a blameless
// failure. It returns e unchanged if the task was stopped or ran out of memory.
func ExcuseTermination(e Exit) Exit {
	if e.OOMKilled || e.State != Failed && e.State != Succeeded {
		return e
	}
	if e.Code == 0 {
		e.Code = sigtermExitCode
	}
	e.State = Failed
	e.Blameless = true
	e.ProgramFailed = false
	e.AmendReason("the host was shut down")
	return e
}
