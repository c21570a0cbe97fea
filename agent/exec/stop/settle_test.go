package stop

import (
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestStopSignalsShellAndThenCommandThatItIsStarting gives the stop a first snapshot as /proc shows
// it during fork or exec. The shell must get the signal first, or the script would continue.
func TestStopSignalsShellAndThenCommandThatItIsStarting(t *testing.T) {
	for name, distort := range map[string]func(shell *Process){
		"command is missing": func(shell *Process) { shell.children = nil },
		"command has the shell's handler": func(shell *Process) {
			shell.state = 'D'
			shell.children[0].catches = true
		},
	} {
		t.Run(name, func(t *testing.T) {
			shell, command := startShell(t, "sh", `trap 'exit 3' TERM; sh -c 'echo $$; exec sleep 1000'; echo went on`)
			scans := 0
			var signaled []int
			request := Request{Signal: unix.SIGTERM, Grace: time.Minute}
			request.List = func(sig unix.Signal) []*Process {
				if len(signaled) > 0 {
					return nil // ends the stop after the first signals
				}
				roots := ListProcessTrees(shell, true, nil, sig)
				scans++
				if scans == 1 {
					distort(roots[0])
				}
				return roots
			}
			request.Send = func(p *Process, _ unix.Signal) { signaled = append(signaled, p.PID) }
			<-Start(request, nil)
			if want := []int{shell, command}; !slices.Equal(signaled, want) {
				t.Errorf("the stop signaled the PIDs %v, want %v", signaled, want)
			}
		})
	}
}

func TestListOfBusyShellEndsAtDeadline(t *testing.T) {
	busy := []*Process{{PID: 2, program: "bash", state: 'R', catches: true}}
	got := listSettled(func() []*Process { return busy }, time.Now().Add(minPollInterval))
	if !slices.Equal(got, busy) {
		t.Errorf("listSettled() = %v, want the last snapshot", got)
	}
}
