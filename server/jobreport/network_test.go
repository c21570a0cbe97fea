package jobreport

import (
	"fmt"
	"slices"
	"testing"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
)

// explainNetworkOf places one task of role on each node, and explains the job's network.
func explainNetworkOf(t *testing.T, version uint32, role *pb.RoleSpec, networks ...*pb.TaskNetwork) *pb.Explanation {
	machine := fsm.New()
	apply := func(command *pb.Command) {
		if f := machine.Apply(machine.State().Index()+1, &pb.Entry{TimeMs: 1000, Proposer: "s-1", Commands: []*pb.Command{command}})[0].GetFault(); f != nil {
			t.Fatalf("Apply(%v) failed: %v", command, f)
		}
	}
	apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: version}}}})
	role.Name, role.Count, role.Command = "worker", int32(len(networks)), []string{"train"}
	role.Resources = &pb.Resources{CpuMilli: 1, Gpus: 1}
	spec := &pb.JobSpec{Name: "train", Kind: pb.JobKind_JOB_KIND_BATCH, Roles: []*pb.RoleSpec{role}}
	apply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "ada"}}})
	gang := &pb.GangPlacement{JobId: "train-1", Epoch: 1}
	for i, network := range networks {
		id := fmt.Sprint("n", i)
		gpu := &pb.Device{Id: id + ".0", Kind: "gpu", MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK}
		node := &pb.Node{Id: id, Name: id, Addr: id + ":7301", CpuMilli: 1000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20009, Devices: []*pb.Device{gpu}, TaskNetwork: network}
		apply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: node}}})
		gang.Tasks = append(gang.Tasks, &pb.TaskPlacement{NodeId: id, Devices: []*pb.DeviceGrant{{DeviceId: gpu.Id, ShareMilli: 1000, MemoryBytes: gpu.MemoryBytes}}})
	}
	if len(networks) > 1 {
		gang.Tasks[0].Ports = []int32{20000}
	}
	apply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}})
	x := &pb.Explanation{}
	ExplainNetwork(machine.State(), machine.State().Job("train-1"), x)
	return x
}

func TestUnusedRDMAIsExplained(t *testing.T) {
	const warning = "the job's nodes have RDMA, but NCCL cannot use all of it, because "
	eth0 := []*pb.TaskInterface{{Name: "eth0", Address: "192.0.2.1"}}
	devices := []string{"mlx5_0", "mlx5_1"}
	plain := &pb.TaskNetwork{Interfaces: eth0}
	fast := &pb.TaskNetwork{Interfaces: eth0, Source: "--task-network", RdmaDevices: devices}
	noLibrary := &pb.TaskNetwork{Interfaces: eth0, RdmaDevices: devices, RdmaLibraryProblem: "libibverbs is not installed"}
	disabled := &pb.TaskNetwork{Interfaces: eth0, RdmaDevices: devices, RdmaSettings: map[string]string{"NCCL_IB_DISABLE": "1"}}
	for _, c := range []struct {
		name   string
		role   *pb.RoleSpec
		second *pb.TaskNetwork
		want   []string
	}{
		{"usable", &pb.RoleSpec{}, fast, nil},
		{"older agent", &pb.RoleSpec{}, nil, nil},
		{"node without RDMA", &pb.RoleSpec{}, plain, []string{"on n1: " + warning + "this node has no active RDMA port"}},
		{"no library", &pb.RoleSpec{}, noLibrary, []string{"on n1: " + warning + "libibverbs is not installed"}},
		{"disabled by a node", &pb.RoleSpec{}, disabled, []string{"on n1: " + warning + "the node sets NCCL_IB_DISABLE"}},
		{"enabled by the job", &pb.RoleSpec{Env: map[string]string{"NCCL_IB_DISABLE": "0"}}, disabled, nil},
		{"disabled by the job", &pb.RoleSpec{Env: map[string]string{"NCCL_NET": "socket"}}, fast, []string{"on n0, n1: " + warning + "the job sets NCCL_NET=Socket"}},
	} {
		if got := explainNetworkOf(t, fsm.StateVersion, c.role, fast, c.second).NetworkWarnings; !slices.Equal(got, c.want) {
			t.Errorf("%s: the warnings are %q, want %q", c.name, got, c.want)
		}
	}
	want := []string{"on n0, n1: interface eth0, from --task-network; RDMA devices mlx5_0, mlx5_1"}
	if got := explainNetworkOf(t, fsm.StateVersion, &pb.RoleSpec{}, fast, fast).Network; !slices.Equal(got, want) {
		t.Errorf("the network is %q, want %q", got, want)
	}
	if got := explainNetworkOf(t, fsm.StateVersion, &pb.RoleSpec{}, fast).Network; got != nil {
		t.Errorf("on one node, the network is %q, want none", got)
	}
	if got := explainNetworkOf(t, 9, &pb.RoleSpec{}, fast, fast).Network; got != nil {
		t.Errorf("in state version 9, the network is %q, want none", got)
	}
}
