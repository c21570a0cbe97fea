package schedulerinput

import (
	"iter"
	"maps"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/scheduler"
)

// wholeDeviceShare is the share of a whole device, in thousandths.
const wholeDeviceShare = 1000

// kindTPU is the device kind of TPUs, which GPU jobs cannot use.
const kindTPU = "tpu"

// NodesAtFullCapacity returns the registered nodes as if they were empty, ready and healthy, for
// scheduler.CheckFeasible. The result also has one node for each pool that can have hosts.
func NodesAtFullCapacity(st *state.State) []scheduler.Node {
	var nodes []scheduler.Node
	for n := range st.Nodes() {
		nodes = append(nodes, EmptyNode(n))
	}
	for _, n := range MatchingPoolNodes(st, nil) {
		nodes = append(nodes, EmptyNode(n))
	}
	return nodes
}

// EmptyNode converts a node as if it were empty, ready and healthy. Devices with DEVICE_HEALTH_GONE
// are omitted.
func EmptyNode(n *pb.Node) scheduler.Node {
	return scheduler.Node{ID: n.Id, Name: n.Name, Labels: NodeLabels(n), NoContainerRuntime: state.RunsNoImages(n),
		CPU: n.CpuMilli, CPUFree: n.CpuMilli,
		Memory: n.MemoryBytes, MemFree: n.MemoryBytes, MemReserved: n.MemoryKeptBytes, Disk: n.TaskDiskBytes, DiskFree: n.TaskDiskBytes,
		VolumeDiskFree: n.TaskDiskBytes, PortMin: n.PortMin, PortMax: n.PortMax,
		Devices: devicesFromProto(n), Rented: n.PoolHost != ""}
}

// DeviceFromProto converts a device as if it were unallocated and healthy.
func DeviceFromProto(d *pb.Device) scheduler.Device {
	return scheduler.Device{ID: d.Id, Model: d.Model, Memory: d.MemoryBytes, MemFree: d.MemoryBytes, ShareFree: wholeDeviceShare, Available: true,
		NUMA: d.NumaNode, Island: d.Island, Unified: d.UnifiedMemory, Profile: deviceProfile(d)}
}

// deviceProfile returns the MIG profile of a slice, scheduler.ProfileTPU for a TPU, or "" for a
// whole GPU. A task gets only devices with the profile that RequestFromRole sets.
func deviceProfile(d *pb.Device) string {
	if d.GetKind() == kindTPU {
		return scheduler.ProfileTPU
	}
	return d.GetMigProfile()
}

// defaultsToRoot reports whether tasks that specify no user run as root on n. An agent that reports
// no task user is assumed to use root.
func defaultsToRoot(n *pb.Node) bool {
	return n.GetTaskUser() == "" || state.IsSameAccount(n.TaskUser, state.RootAccount)
}

// NodeLabels returns a node's labels plus the derived labels that constraints can match.
func NodeLabels(n *pb.Node) map[string]string {
	labels := maps.Clone(n.Labels)
	if labels == nil {
		labels = map[string]string{}
	}
	for _, l := range []struct{ key, value string }{{"os", n.Os}, {"cpu_model", n.CpuModel}} {
		if _, set := labels[l.key]; !set && l.value != "" {
			labels[l.key] = l.value
		}
	}
	delete(labels, taskconventions.PlatformLabel)
	if n.TaskPlatform != "" {
		labels[taskconventions.PlatformLabel] = n.TaskPlatform
	}
	labels[labelNodeSize] = sizeOfNode(n).label()
	addMountLabels(n, labels)
	setQueueLimitLabels(n, labels)
	setTrustLabels(n, labels)
	setImageLabels(n, labels)
	if n.GetEngine().GetFileRunner() != "" {
		labels[labelRunsImageFiles] = ""
	}
	if defaultsToRoot(n) {
		labels[labelRunsAsRoot] = ""
	}
	if !n.GetBoundsNetwork() {
		labels[labelNoNetworkIsolation] = ""
	} else if n.GetEngine().GetSocket() != "" {
		labels[labelNoContainerNetworkIsolation] = ""
	}
	if n.GetIsolatesQueues() {
		labels[labelIsolatesQueues] = ""
	}
	addReachabilityLabels(n, labels)
	return labels
}

// MatchingNodes returns the nodes that satisfy a condition. A nil condition matches every node.
func MatchingNodes(st *state.State, where *pb.Expr) (nodes []*pb.Node) {
	condition := ExprFromProto(where)
	for n := range st.Nodes() {
		if satisfies(n, condition) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

func satisfies(n *pb.Node, condition *scheduler.NodeExpr) bool {
	return condition == nil || new(EmptyNode(n)).Satisfies(condition)
}

// MostCommonPlatform returns the task platform with the most nodes, or "" if there are no nodes.
func MostCommonPlatform(nodes iter.Seq[*pb.Node]) (platform string) {
	counts := map[string]int{}
	for n := range nodes {
		counts[n.TaskPlatform]++
		if lead := counts[n.TaskPlatform] - counts[platform]; lead > 0 || lead == 0 && n.TaskPlatform < platform {
			platform = n.TaskPlatform
		}
	}
	return platform
}

// devicesFromProto converts a node's devices, except those that are gone.
func devicesFromProto(n *pb.Node) (devices []scheduler.Device) {
	for _, d := range n.Devices {
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_GONE {
			devices = append(devices, DeviceFromProto(d))
		}
	}
	return devices
}
