package maintenance

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
)

// drainedServerHosts lists two drained nodes whose hosts each run a server.
type drainedServerHosts struct {
	API
	locatesServers bool
}

func (d *drainedServerHosts) ListNodes(context.Context, *pb.ListNodesRequest, ...grpc.CallOption) (*pb.ListNodesResponse, error) {
	resp := &pb.ListNodesResponse{}
	for _, id := range []string{"a", "b"} {
		v := &pb.NodeView{Node: &pb.Node{Id: id, Name: id, Drain: &pb.Drain{Maintenance: "kernel"}}, RemovalLoss: &pb.RemovalLoss{}}
		if d.locatesServers {
			v.RemovalLoss.Servers = []string{"server-" + id}
		}
		resp.Nodes = append(resp.Nodes, v)
	}
	return resp, nil
}

func TestServerHostKeepsWaitingAfterLeaderChange(t *testing.T) {
	api := &drainedServerHosts{}
	r := &run{Options: Options{Name: "kernel"}, api: api}
	for _, api.locatesServers = range []bool{true, false} {
		v, err := r.fetchNode(t.Context(), &pb.Node{Id: "b"})
		if err != nil {
			t.Fatal(err)
		}
		const want = "node a is under maintenance, and both hosts run a server"
		if got := r.otherServerHost(t.Context(), v); got != want {
			t.Errorf("the leader locates the servers: %t; otherServerHost() = %q, want %q", api.locatesServers, got, want)
		}
	}
}
