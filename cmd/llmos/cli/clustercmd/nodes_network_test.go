package clustercmd

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestDescribeNetworkGroup(t *testing.T) {
	const remedy = " Allow inbound TCP and UDP on that port, or start the agent with --advertise ADDRESS"
	cases := []struct {
		node *pb.Node
		want string
	}{
		{&pb.Node{Name: "a2", NetworkGroup: "a"}, "Multi-node jobs can run within its network group: a1, a2"},
		{&pb.Node{Name: "a1", NetworkGroup: "a"}, "Multi-node jobs can run within its network group: a1, a2"},
		{&pb.Node{Name: "b1", NetworkGroup: "b"}, "The node reaches no other outbound-only node, so it runs no multi-node jobs." + remedy},
		{&pb.Node{Name: "mapped", BehindNat: true},
			"The node runs no multi-node jobs, because that address is not the agent's own." + remedy},
		{&pb.Node{Name: "new"}, "The node runs no multi-node jobs until its agent has probed the other nodes." + remedy},
	}
	var views []*pb.NodeView
	for _, c := range cases {
		c.node.Unreached = "no route to host"
		views = append(views, &pb.NodeView{Node: c.node})
	}
	for _, c := range cases {
		if got := describeNetworkGroup(c.node, networkGroupMembers(views)); got != c.want {
			t.Errorf("describeNetworkGroup(%s) = %q, want %q", c.node.Name, got, c.want)
		}
	}
}
