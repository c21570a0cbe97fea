package taskenv

import (
	"fmt"
	"net"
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
