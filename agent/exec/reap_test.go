package exec

import (
	osexec "os/exec"
	"testing"
)

// TestReapCollectsChildExitStatus checks that reaping waits for a child to exit and leaves no
// zombie.
func TestReapCollectsChildExitStatus(t *testing.T) {
	cmd := osexec.Command("cat")
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	reaped := make(chan struct{})
	go func() { reapChild(cmd); close(reaped) }()
	select {
	case <-reaped:
		t.Fatal("the reaper returned while the child still ran, want it to wait")
	default:
	}
	in.Close()
	<-reaped
	if cmd.ProcessState == nil || !cmd.ProcessState.Success() {
		t.Errorf("the reaped child has the status %v, want success", cmd.ProcessState)
	}
}
