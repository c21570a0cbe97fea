package agent

import (
	"net"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestPortsOfUnmanagedProcessesAreFound checks that a listening port in the node's range is
// reported as foreign unless it is allocated to a task or appeared only in the latest scan.
func TestPortsOfUnmanagedProcessesAreFound(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := int32(l.Addr().(*net.TCPAddr).Port)
	now, err := scanPortsInUse()
	if err != nil {
		t.Fatal(err)
	}
	node := &pb.Node{PortMin: port, PortMax: port}
	for _, tc := range []struct {
		name    string
		before  []int32
		running []sampleTarget
		node    *pb.Node
		want    []int32
	}{
		{"another process's port", now, nil, node, []int32{port}},
		{"port only in the latest scan", nil, nil, node, nil},
		{"a task's port", now, []sampleTarget{{ports: []int32{port - 1, port}}}, node, nil},
		{"out of the range", now, nil, &pb.Node{PortMin: port + 1, PortMax: port + 9}, nil},
	} {
		if got := findForeignPorts(now, tc.before, tc.node, tc.running); !slices.Equal(got, tc.want) {
			t.Errorf("%s: findForeignPorts() = %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestPortOfOutgoingConnectionIsInUse(t *testing.T) {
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
	port := int32(conn.LocalAddr().(*net.TCPAddr).Port)
	if ports, err := scanPortsInUse(); err != nil || !slices.Contains(ports, port) {
		t.Errorf("scanPortsInUse() = %v, %v; want a list with port %d", ports, err, port)
	}
}
