// Package simagent simulates the agents of GPU hosts for benchmarks. A simulated agent follows the
// agents' protocol, but starts no processes and stores no files.
//
// A Host turns the leader's messages into reports, and does no I/O. A Group connects hosts to real
// servers.
package simagent

import (
	"fmt"
	"net"
	"slices"
	"time"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// Every host has the same resources.
const (
	GPUs     = 8
	CPUMilli = 128_000
)

// Host is the state of one simulated agent. A Host is not safe for concurrent use.
type Host struct {
	// Node is the host's inventory.
	Node *pb.Node

	tasks   map[string]*task    // by task ID
	fetched map[stored.Key]bool // copies that the leader has not listed as held yet
	unsent  []*pb.Reports
	unacked []*pb.Reports
	seq     uint64 // of the last report that was sent in this session
	counts  Counts

	listRequests []*pb.GangListRequest // not sent yet
}

// Counts describes the work of one host or of several hosts.
type Counts struct {
	Running int // tasks that are running
	Started int // tasks that have ever started
	Stopped int // tasks that the leader has stopped
	Fetched int // copies of content that the leader has ordered
	Unacked int // reports that the leader has not acknowledged
}

// Add adds other to c.
func (c *Counts) Add(other Counts) {
	c.Running += other.Running
	c.Started += other.Started
	c.Stopped += other.Stopped
	c.Fetched += other.Fetched
	c.Unacked += other.Unacked
}

// NewHost returns an idle host. Hosts with consecutive numbers share a rack.
func NewHost(number, hostsPerRack int) *Host {
	node := &pb.Node{
		Id:              fmt.Sprintf("n-%012x", number+1),
		Name:            fmt.Sprintf("gpu-%04d", number),
		Addr:            hostIP(number).String() + ":1",
		BootId:          fmt.Sprint("boot-", number),
		CpuMilli:        CPUMilli,
		MemoryBytes:     2 << 40,
		DiskBytes:       1 << 44,
		PortMin:         20000,
		PortMax:         29999,
		NumaNodes:       1,
		Os:              "Debian GNU/Linux 13 (trixie)",
		CpuModel:        "Intel Xeon Platinum 8480C",
		Labels:          map[string]string{"rack": fmt.Sprint(number / hostsPerRack)},
		TaskUser:        "nobody",
		CheckpointTrees: true,
		RestoreSupport:  pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND,
		LocalData:       &pb.LocalData{},
		Sandbox: &pb.NodeSandbox{
			Files: true, Processes: true, Signals: true, AbstractSockets: true, SystemCalls: true, Devices: true, RootAgent: true,
		},
	}
	for i := range int32(GPUs) {
		node.Devices = append(node.Devices, &pb.Device{
			Id:          fmt.Sprintf("GPU-%08x-5d1c-4a52-9f0b-%012x", number, i),
			Kind:        "gpu",
			Vendor:      "nvidia",
			Model:       "H100-80GB",
			MemoryBytes: 80 << 30,
			Health:      pb.DeviceHealth_DEVICE_HEALTH_OK,
			Index:       i,
			NumaNode:    -1,
		})
	}
	return &Host{Node: node, tasks: map[string]*task{}, fetched: map[stored.Key]bool{}}
}

// hostIP returns a loopback address that is unique to one host.
func hostIP(number int) net.IP {
	return net.IPv4(127, 1+byte(number>>16), byte(number>>8), byte(number))
}

// Hello starts a session and returns its first message, which announces the agent's capabilities.
// Unacknowledged reports are sent again in the new session.
func (h *Host) Hello(clusterID string) *pb.Hello {
	h.unsent = slices.Concat(h.unacked, h.unsent)
	h.unacked = nil
	h.seq = 0
	hello := &pb.Hello{
		Node:                   h.Node,
		ClusterId:              clusterID,
		Protocol:               compat.ProtocolVersion,
		Host:                   h.Node.Name,
		Folder:                 h.Node.Id,
		AcceptsDesiredParts:    true,
		AcceptsPartialHoldings: true,
	}
	for _, t := range h.sortedTasks() {
		hello.Tasks = append(hello.Tasks, t.report)
	}
	return hello
}

// Handle processes one message from the leader. The host keeps and modifies parts of m.
func (h *Host) Handle(m *pb.ServerMessage, now time.Time) {
	for len(h.unacked) > 0 && h.unacked[0].Seq <= m.GetAcknowledge().GetSeq() {
		h.unacked = h.unacked[1:]
	}
	desired := m.GetDesired()
	h.applyAssignments(desired.GetAssignments(), now)
	for _, id := range desired.GetForget() {
		delete(h.tasks, id)
	}
	if holdings := desired.GetHoldings(); holdings != nil {
		h.applyHoldings(holdings)
	}
}

// queueReports adds a message for the leader, unless the message is empty.
func (h *Host) queueReports(r *pb.Reports) {
	if len(r.Reports)+len(r.Checkpoints) > 0 {
		h.unsent = append(h.unsent, r)
	}
}

// HasReports reports whether TakeReports would return a message.
func (h *Host) HasReports() bool { return len(h.unsent) > 0 }

// TakeReports returns the messages that the caller must send to the leader, in order.
func (h *Host) TakeReports() []*pb.Reports {
	taken := h.unsent
	h.unsent = nil
	for _, r := range taken {
		h.seq++
		r.Seq = h.seq
	}
	h.unacked = append(h.unacked, taken...)
	return taken
}

// TakeListRequests returns the requests for gang lists that the caller must send to the leader.
func (h *Host) TakeListRequests() []*pb.GangListRequest {
	taken := h.listRequests
	h.listRequests = nil
	return taken
}

// Counts returns the host's counts.
func (h *Host) Counts() Counts {
	counts := h.counts
	counts.Unacked = len(h.unsent) + len(h.unacked)
	return counts
}

// sample returns the telemetry of a host whose GPUs are busy.
func (h *Host) sample() *pb.NodeSample {
	sample := &pb.NodeSample{MemoryAvailableBytes: 1 << 40, DiskFreeBytes: 1 << 42}
	for _, d := range h.Node.Devices {
		sample.Devices = append(sample.Devices, &pb.DeviceSample{
			DeviceId: d.Id, Percent: 90 + d.Index, MemoryUsedBytes: 70 << 30, Celsius: 64, Milliwatt: 612_000,
		})
	}
	return sample
}
