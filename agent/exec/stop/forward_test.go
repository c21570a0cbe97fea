package stop

import (
	"bufio"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestForwardedSignalSkipsCommandThatShellIsStarting checks that the signal goes to the shell that
// set the trap. A command has that shell's handlers between fork and exec, and must not receive it.
func TestForwardedSignalSkipsCommandThatShellIsStarting(t *testing.T) {
	// The loop prints the PID of the shell that sets the trap, which may be a subshell.
	const loop = `trap : USR1; read -r pid rest </proc/self/stat; echo $pid; while :; do /bin/true; done`
	scripts := map[string]string{"shell": loop, "subshell": "trap : USR1; (" + loop + "); exit"}
	signals := 200
	if testing.Short() {
		signals = 20
	}
	for _, shell := range []string{"sh", "bash"} {
		for name, script := range scripts {
			t.Run(shell+"/"+name, func(t *testing.T) {
				root, want := startShell(t, shell, script)
				for i := range signals {
					var got []int
					ForwardSignal(ListProcessTrees(root, true, nil, unix.SIGUSR1), unix.SIGUSR1, false, func(p *Process, _ unix.Signal) {
						got = append(got, p.PID)
					})
					if !slices.Equal(got, []int{want}) {
						t.Fatalf("forwarded signal %d went to the PIDs %v, want only %d", i, got, want)
					}
				}
			})
		}
	}
}

// startShell runs script until the test ends. It returns the shell's PID and the PID that the
// script prints on its first line.
func startShell(t *testing.T, shell, script string) (pid, printed int) {
	t.Helper()
	if _, err := exec.LookPath(shell); err != nil {
		t.Skip(err)
	}
	cmd := exec.Command(shell, "-c", script)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Kill(-cmd.Process.Pid, unix.SIGKILL); _ = cmd.Wait() })
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	if printed, err = strconv.Atoi(strings.TrimSpace(line)); err != nil {
		t.Fatal(err)
	}
	return cmd.Process.Pid, printed
}
