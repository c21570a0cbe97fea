package agent

import (
	"testing"

	"llmos/agent/exec"
)

func TestTasksSignaledWithEarlierHostAreBlameless(t *testing.T) {
	for _, c := range []struct {
		name            string
		exit            exec.Exit
		inherited, want bool
	}{
		{"saved on SIGTERM", exec.Exit{State: exec.Succeeded, ShimTerminated: true}, true, true},
		{"killed", exec.Exit{State: exec.Failed, Code: 137, Signal: 9}, true, true},
		{"killed on this host", exec.Exit{State: exec.Failed, Code: 137, Signal: 9}, false, false},
		{"out of memory", exec.Exit{State: exec.Failed, Code: 137, Signal: 9, OOMKilled: true}, true, false},
		{"crashed", exec.Exit{State: exec.Failed, Code: 1}, true, false},
		{"finished", exec.Exit{State: exec.Succeeded}, true, false},
	} {
		e := &taskExit{taskRunner: taskRunner{inherited: c.inherited}, exit: c.exit}
		if e.excuseEarlierHost(t.Context()); e.exit.Blameless != c.want {
			t.Errorf("%s: Blameless is %v, want %v", c.name, e.exit.Blameless, c.want)
		}
	}
}
