package mpi

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"

	"llmos/proto/util/atomicfile"
)

// rankState is the status that a rank passes to its task through a file.
type rankState struct {
	Pid   int  `json:"pid"` // PID of the RankCommand process
	Ended bool `json:"ended"`
	Code  int  `json:"code"`
	// The rank was signaled to stop, so Code does not indicate its own failure.
	Signaled bool `json:"told"`
}

// readRankState reads a rank's state file. It returns the zero value if the file is missing or
// invalid.
func readRankState(path string) (s rankState) {
	b, err := os.ReadFile(path)
	if err != nil || json.Unmarshal(b, &s) != nil {
		return rankState{}
	}
	return s
}

// writeFile replaces the state file atomically.
func (s rankState) writeFile(path string) error {
	if path == os.DevNull {
		return nil
	}
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return atomicfile.WriteUnsynced(path, b, 0o644)
}

// runRank runs a rank's program on behalf of mpirun or an Open MPI daemon. It sends the output to
// the local task's log and records the exit status in the state file.
func runRank(command []string) (int, error) {
	path := os.Getenv(stateFileEnvVar)
	if path == "" {
		return exitSetupFailed, fmt.Errorf("%s is not set: the MPI rank is not running in an llmos task", stateFileEnvVar)
	}
	cmd := exec.Command(command[0], command[1:]...)
	if temp := filepath.Dir(path); os.Getenv("TMPDIR") == temp { // restore the task's TMPDIR; see runTask
		cmd.Env = append(os.Environ(), "TMPDIR="+filepath.Dir(temp))
	}
	cmd.Stdin = os.Stdin
	cmd.Stdout, cmd.Stderr = openTaskOutput(1), openTaskOutput(2)
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2)
	if n := os.Getenv(localSizeEnvVar); n != "" && n != "1" {
		// With several ranks in one task, mpirun's exit code determines the result.
		path = os.DevNull
	}
	s := rankState{Pid: os.Getpid()}
	if err := s.writeFile(path); err != nil {
		return exitSetupFailed, fmt.Errorf("cannot record that the MPI rank has started: %w", err)
	}
	if err := cmd.Start(); err != nil {
		s.Ended, s.Code = true, exitSetupFailed
		_ = s.writeFile(path)
		return s.Code, fmt.Errorf("cannot start the MPI rank: %w", err)
	}
	done := make(chan struct{})
	go func() { _ = cmd.Wait(); close(done) }()
	for {
		select {
		case sig := <-signals:
			if sig == syscall.SIGTERM || sig == syscall.SIGINT || sig == syscall.SIGHUP {
				s.Signaled = true
				// Write now, because this process may be killed before the rank exits.
				_ = s.writeFile(path)
			}
			_ = cmd.Process.Signal(sig)
		case <-done:
			s.Ended, s.Code = true, shellExitCode(cmd.ProcessState)
			return s.Code, s.writeFile(path)
		}
	}
}

// openTaskOutput opens the task's stdout or stderr. If that fails, it returns this process's own
// stream, which mpirun forwards to rank 0.
func openTaskOutput(fd int) *os.File {
	if pid := os.Getenv(outputPIDEnvVar); pid != "" {
		f, err := os.OpenFile(filepath.Join("/proc", pid, "fd", fmt.Sprint(fd)), os.O_WRONLY|os.O_APPEND, 0)
		if err == nil {
			return f
		}
	}
	if fd == 1 {
		return os.Stdout
	}
	return os.Stderr
}
