package stop

import (
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// signalTargetPIDs returns the PIDs that ForwardSignal selects. It sends no signal.
func signalTargetPIDs(roots []*Process, sig unix.Signal, force bool) (pids []int) {
	ForwardSignal(roots, sig, force, func(p *Process, _ unix.Signal) { pids = append(pids, p.PID) })
	return pids
}

func TestForwardedSignalReachesBashOnlyWithTrapForThatSignal(t *testing.T) {
	const (
		ready = `echo $BASHPID; sleep 1000; exit`
		none  = "none"
		outer = "outer shell"
		inner = "shell that printed its PID"
	)
	for _, c := range []struct {
		name, script string
		sig          unix.Signal
		want         string
	}{
		{"EXIT", `trap : EXIT; ` + ready, unix.SIGUSR1, none},
		{"EXIT and HUP signal", `trap : EXIT; ` + ready, unix.SIGHUP, none},
		{"EXIT and another trap", `trap : EXIT USR2; ` + ready, unix.SIGUSR1, none},
		{"removed trap", `trap : EXIT USR1; trap - USR1; ` + ready, unix.SIGUSR1, none},
		{"removed EXIT trap", `trap : EXIT; trap - EXIT; ` + ready, unix.SIGUSR1, none},
		{"INT signal without traps", ready, unix.SIGINT, none},
		{"INT", `trap : INT; ` + ready, unix.SIGINT, outer},
		{"USR1", `trap : USR1; ` + ready, unix.SIGUSR1, outer},
		{"USR1 before EXIT", `trap : USR1; trap : EXIT; ` + ready, unix.SIGUSR1, outer},
		{"USR1 after EXIT", `trap : EXIT; trap : USR1; ` + ready, unix.SIGUSR1, outer},
		{"handler below EXIT", `trap : EXIT; bash -c 'trap : USR1; ` + ready + `'; exit`, unix.SIGUSR1, inner},
		{"EXIT below handler", `trap : USR1; bash -c 'trap : EXIT; ` + ready + `'; exit`, unix.SIGUSR1, outer},
		{"subshell with EXIT", `trap : EXIT USR1; (trap : EXIT; ` + ready + `); exit`, unix.SIGUSR1, outer},
		{"subshell with USR1", `trap : EXIT; (trap : USR1; ` + ready + `); exit`, unix.SIGUSR1, inner},
		{"background subshell", `trap : EXIT USR1; { ` + ready + `; } & wait`, unix.SIGUSR1, outer},
		{"background function", `trap : EXIT USR1; f() { ` + ready + `; }; f & wait`, unix.SIGUSR1, outer},
		{"function in pipeline", `trap : EXIT USR1; f() { ` + ready + `; }; f | cat; exit`, unix.SIGUSR1, outer},
		{"command substitution", `trap : EXIT USR1; exec 3>&1; x=$(exec >&3; ` + ready + `); exit`, unix.SIGUSR1, outer},
		{"process substitution", `trap : EXIT USR1; : > >(` + ready + `); sleep 1000; exit`, unix.SIGUSR1, outer},
		{"nested subshell", `trap : EXIT USR1; ( (` + ready + `); exit); exit`, unix.SIGUSR1, outer},
		{"function below subshell", `trap : EXIT USR1; f() { ` + ready + `; }; (f | cat; exit); exit`, unix.SIGUSR1, outer},
		{"subshell without traps", `trap : EXIT USR1; (` + ready + `); exit`, unix.SIGUSR1, outer},
	} {
		t.Run(c.name, func(t *testing.T) {
			root, printed := startShell(t, "bash", c.script)
			if _, ok := readBashTrap(root, c.sig); !ok && !bashExportsTraps(t) {
				t.Skip("this build of bash does not export " + bashTrapTable)
			}
			want := map[string][]int{outer: {root}, inner: {printed}}[c.want]
			if got := signalTargetPIDs(ListProcessTrees(root, true, nil, c.sig), c.sig, false); !slices.Equal(got, want) {
				t.Errorf("ForwardSignal() selected the PIDs %v, want %v (%s)", got, want, c.want)
			}
		})
	}
}

// bashExportsTraps uses package elf, so that an error in symbolOffset cannot skip a test.
func bashExportsTraps(t *testing.T) bool {
	t.Helper()
	path, err := exec.LookPath("bash")
	if err != nil {
		t.Fatal(err)
	}
	f, err := elf.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	symbols, _ := f.DynamicSymbols() // A static executable has none.
	return slices.ContainsFunc(symbols, func(s elf.Symbol) bool { return s.Name == bashTrapTable })
}

func TestBashWithUnreadableTrapsIsSignaledOnlyWithoutExitTrap(t *testing.T) {
	for _, c := range []struct {
		name, caught string
		force, want  bool
	}{
		{"USR1 trap", "0000000000010202", false, true},
		{"EXIT trap", "0000000043817efb", false, false},
		{"EXIT trap and force", "0000000043817efb", true, true},
		{"Go program", "fffffffd7fc1feff", false, true},
	} {
		roots := ParseContainerProcesses(fmt.Sprintf("Name:\ttrain\nPid:\t1\nPPid:\t0\nSigCgt:\t%s\n", c.caught), unix.SIGUSR1)
		if got := signalTargetPIDs(roots, unix.SIGUSR1, c.force) != nil; got != c.want {
			t.Errorf("%s: signaled = %t, want %t", c.name, got, c.want)
		}
	}
}

func TestTruncatedExecutableHasNoSymbols(t *testing.T) {
	path, err := exec.LookPath("bash")
	if err != nil {
		t.Skip(err)
	}
	image, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for size := len(image) / 2; size > 0; size /= 2 {
		if _, found := symbolOffset(image[:size], bashTrapTable); found {
			t.Errorf("symbolOffset() found the symbol in an executable truncated to %d bytes, want no match", size)
		}
	}
}
