package taskenv

import (
	"fmt"
	"net"
	"os/exec"
	"testing"

	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
)

func TestAllocatedPortInUseIsBlamedOnNode(t *testing.T) {
	free := findFreePorts(t, 1)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	a := &pb.Assignment{Allocation: &pb.Allocation{Ports: []int32{int32(free)}}}
	if err := CheckAllocatedPorts(a); err != nil {
		t.Errorf("CheckAllocatedPorts() for a free port returned %v, want nil", err)
	}
	for _, addr := range []net.Addr{l.Addr(), conn.LocalAddr()} {
		port := addr.(*net.TCPAddr).Port
		a.Allocation.Ports = []int32{int32(free), int32(port)}
		err, want := CheckAllocatedPorts(a), fmt.Sprintf("another process uses port %d", port)
		if err == nil || err.Error() != want || starterror.Classify(err).Source != starterror.Node {
			t.Errorf("CheckAllocatedPorts() returned %v, want the node error %q", err, want)
		}
	}
}

// A child process has a copy of each socket of the agent until the child executes its program.
func TestProbedPortIsFreeWhileProcessesStart(t *testing.T) {
	// The first command makes package os test for pidfds, with a fork that ignores syscall.ForkLock.
	// The agent runs its first command in shimbinary.Install, before it has tasks.
	if err := exec.Command("true").Run(); err != nil {
		t.Fatal(err)
	}
	port := findFreePorts(t, 1)
	done := make(chan error, 1)
	go func() {
		var err error
		for n := 0; n < 200 && err == nil; n++ {
			err = exec.Command("true").Run()
		}
		done <- err
	}()
	probes, failures := 0, 0
	for ; len(done) == 0; probes++ {
		if !isPortFree(port) {
			failures++
		}
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if failures > 0 {
		t.Errorf("%d of %d probes found port %d in use after an earlier probe, want none", failures, probes, port)
	}
}
