package schedulerinput

import (
	"strconv"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file predicts the node that the next host of a pool registers.

// These assumptions apply to a pool's first host.
const (
	assumedPortMin, assumedPortMax = 20000, 29999
	assumedGPUMemoryBytes          = 1 << 40 // if the model's name has no size
	assumedTaskUser                = "unknown"
)

// PoolNode returns the node that a new host of p is expected to register. The result follows the pool's
// latest host, if there was one.
func PoolNode(st *state.State, p *pb.Pool) *pb.Node {
	var n *pb.Node
	if p.Sample != nil {
		n = state.CopyNode(p.Sample)
		n.Addr, n.Host, n.PoolHost, n.Drain, n.Departure, n.HookFailure, n.Strays, n.Unfit = "", "", "", nil, nil, nil, nil, ""
		n.HookFailures = nil
		n.OnlyDiskFull = false
	} else {
		n = NodeWithShape(p.Spec)
		n.TaskPlatform = MostCommonPlatform(st.Nodes())
	}
	n.Id, n.Name, n.State = "pool "+p.Spec.Name, "(pool "+p.Spec.Name+")", pb.NodeState_NODE_STATE_READY
	return n
}

// NodeWithShape returns a node with a pool's shape. The node has every optional capability, so that a job
// with a special requirement also starts the pool's first host.
func NodeWithShape(s *pb.PoolSpec) *pb.Node {
	n := &pb.Node{CpuMilli: s.CpuMilli, MemoryBytes: s.MemoryBytes, Labels: state.PoolLabels(s), PortMin: assumedPortMin, PortMax: assumedPortMax,
		TaskUser: assumedTaskUser, Folders: []*pb.HostFolder{{Path: "/"}}, Engine: &pb.ContainerEngine{Kind: "apptainer", FileRunner: "apptainer"},
		BoundsNetwork: true, IsolatesQueues: true, CheckpointTrees: true}
	memory := int64(assumedGPUMemoryBytes)
	if gib, err := strconv.ParseUint(strings.TrimSuffix(s.GpuModel[strings.LastIndex(s.GpuModel, "-")+1:], "GB"), 10, 16); err == nil && strings.HasSuffix(s.GpuModel, "GB") {
		memory = int64(gib) << 30
	}
	for i := range s.Gpus {
		n.Devices = append(n.Devices, &pb.Device{Id: "gpu-" + strconv.Itoa(int(i)), Index: i, Model: s.GpuModel, MemoryBytes: memory, Health: pb.DeviceHealth_DEVICE_HEALTH_OK})
	}
	return n
}

// MatchingPoolNodes returns the PoolNode of each pool that can have hosts, if that node satisfies a
// condition. A nil condition matches every node.
func MatchingPoolNodes(st *state.State, where *pb.Expr) (nodes []*pb.Node) {
	for p := range st.Pools() {
		if _, maxHosts := state.PoolLimits(p); maxHosts == 0 {
			continue
		}
		if n := PoolNode(st, p); satisfies(n, ExprFromProto(where)) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}
