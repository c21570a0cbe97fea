package exec

import (
	"net"
	"strings"
	"testing"
)

// Another program can take a port between the agent's check and the start of the shim.
func TestShimPortInUseIsNotTheJobsFault(t *testing.T) {
	d := newTestDriver(t)
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for name, usePort := range map[string]func(*Spec){
		"forward": func(s *Spec) { s.ForwardedPorts = []int{l.Addr().(*net.TCPAddr).Port} },
		"guard":   func(s *Spec) { s.Guard.Addr = l.Addr().String() },
	} {
		t.Run(name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			spec := shellSpec(dir, "true")
			usePort(&spec)
			e := waitForTaskExit(t, mustStartTask(t, d, dir, spec))
			if e.State != Failed || !e.Blameless || !strings.Contains(e.Reason, "address already in use") {
				t.Errorf("the task ended with %+v, want a blameless failure because the port is in use", e)
			}
		})
	}
}
