package state

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestServersOnMachine(t *testing.T) {
	server := func(id, boot, host, addr string) *pb.ServerStatus {
		return &pb.ServerStatus{Id: id, BootId: boot, Host: host, Addr: addr + ":7300", Reachable: true}
	}
	down := server("down", "earlier", "gpu-1", "10.0.0.1")
	down.Reachable = false
	node := &pb.Node{BootId: "a", Host: "gpu-1", Addr: "10.0.0.1:7301"}
	for _, c := range []struct {
		name    string
		servers []*pb.ServerStatus
		want    string
	}{
		{"separate hosts", []*pb.ServerStatus{server("s-1", "a", "gpu-1", "10.0.0.1"), server("s-2", "b", "gpu-2", "10.0.0.2")}, "s-1"},
		{"container on the host", []*pb.ServerStatus{server("s-1", "a", "pod", "10.1.0.1")}, "s-1"},
		{"containers on one machine", []*pb.ServerStatus{server("s-1", "a", "gpu-2", "10.0.0.2"), server("s-2", "a", "gpu-1", "10.0.0.1")}, "s-2"},
		{"same name and NAT address", []*pb.ServerStatus{server("s-1", "b", "gpu-1", "10.0.0.1")}, ""},
		{"earlier release", []*pb.ServerStatus{server("s-1", "", "", "10.0.0.1"), server("s-2", "", "", "10.0.0.2")}, "s-1"},
		{"not started since the reboot", []*pb.ServerStatus{down}, "down"},
	} {
		if got := strings.Join(serversOnMachine(node, c.servers), " "); got != c.want {
			t.Errorf("%s: serversOnMachine() = %q, want %q", c.name, got, c.want)
		}
	}
}
