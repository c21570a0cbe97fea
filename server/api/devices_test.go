package api

import (
	"context"
	"strings"
	"testing"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// DivideGPU records the request in a.asked. It fails with a conflict if the request has no
// profiles.
func (a *fakeAgent) DivideGPU(_ context.Context, req *pb.DivideGPURequest) (*pb.DivideGPUResponse, error) {
	a.lastRequest = "divide " + req.DeviceId + " " + strings.Join(req.Profiles, ",")
	if len(req.Profiles) == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "a task holds it")
	}
	return &pb.DivideGPUResponse{Devices: []*pb.Device{{Id: "m-0"}}}, nil
}

func (a *fakeAgent) RepairNode(_ context.Context, req *pb.RepairNodeRequest) (*pb.RepairNodeResponse, error) {
	a.lastRequest = "repair " + req.DeviceId
	return &pb.RepairNodeResponse{Cleared: []string{"XID 79"}}, nil
}

func TestGPUPartitionAndNodeRepairRequestsReachAgent(t *testing.T) {
	r := newFakeCluster(t)
	srv := r.startServer("s-1")
	r.setLeader("s-1")
	agent := r.startFakeAgent("n-a")
	r.registerNode("n-a", "gpu-1", agent.addr, 2)
	n := state.CopyNode(r.f.State().Node("n-a"))
	for _, id := range []string{"m-1", "m-2"} {
		n.Devices = append(n.Devices, &pb.Device{Id: id, Parent: "g-whole", Index: 7, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, MemoryBytes: 1 << 30})
	}
	r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: n}}})
	cl := r.newClient("jane", srv)
	c, ctx := pb.NewClusterServiceClient(cl), context.Background()
	first := n.Devices[0].Id
	for _, x := range []struct {
		gpu, asked, fails string
		profiles          []string
	}{
		{first, "divide " + first + " 1g.10gb,1g.10gb", "", []string{"1g.10gb", "1g.10gb"}},
		{"1", "divide " + n.Devices[1].Id + " 1g.10gb", "", []string{"1g.10gb"}},
		{"7", "divide g-whole 1g.10gb", "", []string{"1g.10gb"}},
		{"m-2", "divide g-whole 1g.10gb", "", []string{"1g.10gb"}},
		{"0", "divide " + first + " ", "a task holds it", nil},
		{"9", "", `device_id: node gpu-1 has no device "9" (hint: to list the devices, run: llmos devices gpu-1)`, []string{"1g.10gb"}},
		{"0", "", `profiles: invalid MIG profile "" (hint: use a profile such as 1g.10gb)`, []string{""}},
	} {
		agent.lastRequest = ""
		resp, err := c.DivideGPU(ctx, &pb.DivideGPURequest{NodeId: "gpu-1", DeviceId: x.gpu, Profiles: x.profiles})
		if agent.lastRequest != x.asked || (err == nil) != (x.fails == "") || err == nil && len(resp.Devices) != 1 {
			t.Errorf("DivideGPU(%s) sent %q to the agent and returned %v, %v; want %q sent and the error %q",
				x.gpu, agent.lastRequest, resp, err, x.asked, x.fails)
		}
		if err != nil && fault.From(err).Error() != x.fails {
			t.Errorf("DivideGPU(%s) returned the error %q, want %q", x.gpu, fault.From(err), x.fails)
		}
	}
	for device, want := range map[string]string{"": "repair ", "1": "repair " + n.Devices[1].Id, "m-1": "repair m-1"} {
		if resp, err := c.RepairNode(ctx, &pb.RepairNodeRequest{NodeId: "n-a", DeviceId: device}); err != nil || agent.lastRequest != want || len(resp.Cleared) != 1 {
			t.Errorf("RepairNode(%q) sent %q to the agent and returned %v, %v; want %q sent and 1 cleared fault",
				device, agent.lastRequest, resp, err, want)
		}
	}
	if _, err := c.RepairNode(ctx, &pb.RepairNodeRequest{NodeId: "n-a", DeviceId: "7"}); err == nil || !strings.Contains(fault.From(err).Error(), "several devices of node gpu-1 have the index 7") {
		t.Errorf("RepairNode() with an ambiguous index returned %v, want an error that several devices have the index 7", err)
	}
	nodes, err := c.ListNodes(ctx, &pb.ListNodesRequest{Detail: true})
	if err != nil || nodes.Nodes[0].Sample.GetTimeMs() != 7 {
		t.Errorf("ListNodes(Detail) = %v, %v; want a first node with a sample from time 7", nodes, err)
	}
	agent.stop()
	if _, err := c.RepairNode(ctx, &pb.RepairNodeRequest{NodeId: "n-a"}); err == nil || !strings.Contains(fault.From(err).Error(), "node gpu-1 ("+agent.addr+") did not respond") {
		t.Errorf("RepairNode() with an unreachable agent returned %v, want an error that gpu-1 did not respond", err)
	}
}
