package nodestatus

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"llmos/agent/device"
	"llmos/agent/resourcepolicy"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// diskReserveDivisor reserves 1/10 of the disk for checkpoints, logs and the system. See
// agent.Config.DiskBytes.
const diskReserveDivisor = 10

// NodeRecord holds the node status that is reported to the servers. It is safe for concurrent use.
type NodeRecord struct {
	mu      sync.Mutex
	node    *pb.Node
	changed chan struct{} // closed on the next update
}

// NewNodeRecord returns a record that contains n. The caller must not modify n afterwards.
func NewNodeRecord(n *pb.Node) *NodeRecord { return &NodeRecord{node: n, changed: make(chan struct{})} }

// Watch returns the current node, which must not be modified, and a channel that is closed on the
// next update.
func (r *NodeRecord) Watch() (*pb.Node, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.node, r.changed
}

// Current returns the current node, which must not be modified.
func (r *NodeRecord) Current() *pb.Node {
	n, _ := r.Watch()
	return n
}

// Update applies change to a copy of the node and publishes the copy.
func (r *NodeRecord) Update(change func(*pb.Node)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := proto.CloneOf(r.node)
	change(n)
	r.node = n
	close(r.changed)
	r.changed = make(chan struct{})
}

// Device returns the device with the given ID, or nil if there is none.
func (r *NodeRecord) Device(id string) *pb.Device {
	n, _ := r.Watch()
	for _, d := range n.GetDevices() {
		if d.GetId() == id {
			return d
		}
	}
	return nil
}

// HasVendor reports whether the node has a device from vendor.
func (r *NodeRecord) HasVendor(vendor string) bool {
	n, _ := r.Watch()
	return slices.ContainsFunc(n.GetDevices(), func(d *pb.Device) bool { return d.GetVendor() == vendor })
}

// fillNodeCapacity writes the detected capacity into n and applies the operator's overrides.
func (o MonitorOptions) fillNodeCapacity(n *pb.Node, found device.Inventory) {
	n.CpuMilli, n.MemoryBytes = found.Host.CPUMilli, found.Host.MemoryBytes-resourcepolicy.ReservedMemory(found.Host.MemoryBytes)
	if o.CPUMilli > 0 {
		n.CpuMilli = o.CPUMilli
	}
	if o.MemoryBytes > 0 {
		n.MemoryBytes = o.MemoryBytes
	}
	n.MemoryKeptBytes = max(found.Host.MemoryBytes-n.MemoryBytes, 0)
	n.DiskBytes = device.StatDisk(o.Dir.Path()).Bytes
	n.TaskDiskBytes = max(n.DiskBytes/diskReserveDivisor*(diskReserveDivisor-1)-o.CacheBytes, 0) &^ (1<<20 - 1)
	if o.TaskDiskBytes > 0 {
		n.TaskDiskBytes = o.TaskDiskBytes
	}
	fillHostInfo(n, found.Host)
	n.Devices = found.Devices
	o.fillNVLinkLabel(n)
}

// maxNodeLabels is the most labels that the servers accept for a node.
const maxNodeLabels = 64

// fillNVLinkLabel sets the label for the NVLink domain of n's devices, unless the operator has
// configured that label.
func (o MonitorOptions) fillNVLinkLabel(n *pb.Node) {
	const label = taskconventions.NVLinkDomainLabel
	if _, configured := o.Node.GetLabels()[label]; configured {
		return
	}
	delete(n.Labels, label)
	if domain := device.NVLinkDomain(n.Devices); domain != "" && len(n.Labels) < maxNodeLabels {
		if n.Labels == nil {
			n.Labels = map[string]string{}
		}
		n.Labels[label] = domain
	}
}
