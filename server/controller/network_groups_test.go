package controller_test

import (
	"testing"
	"time"

	"llmos/fsm"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// TestOnlyProbedNodesGetANetworkGroup checks which outbound-only nodes get a group, and that an agent
// cannot choose its own.
func TestOnlyProbedNodesGetANetworkGroup(t *testing.T) {
	for _, c := range []struct {
		name                        string
		hasPortMapping              bool
		isReachable, wantsSomeGroup bool
	}{
		{name: "outbound only", wantsSomeGroup: true},
		{name: "reachable", isReachable: true},
		{name: "port mapping", hasPortMapping: true},
	} {
		r := newControllerAtVersion(t, fsm.StateVersion)
		node := makeNode("n-a", 4, 1)
		node.NetworkGroup, node.BehindNat = "chosen", c.hasPortMapping
		if !c.isReachable {
			node.Unreached = "no route to host"
		}
		hello := &pb.Hello{Node: node, Protocol: compat.ProtocolVersion}
		r.loop.Step(controller.SessionOpened{NodeID: node.Id, Session: 1, Hello: hello}, r.now)
		r.runTicks(time.Second, node.Id)
		stored := r.log.State().Node(node.Id)
		if group := stored.GetNetworkGroup(); stored == nil || group == "chosen" || (group != "") != c.wantsSomeGroup {
			t.Errorf("%s: the stored node is %v, want a group of the leader: %v", c.name, stored, c.wantsSomeGroup)
		}
	}
}
