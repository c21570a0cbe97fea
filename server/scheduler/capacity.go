package scheduler

import (
	"cmp"
	"slices"

	"llmos/proto/taskconventions"
	"llmos/server/scheduler/fairshare"
)

// freeCapacity tracks the free resources of a snapshot's nodes during a pass. Every allocation is
// recorded in undoLog, so that a gang that does not fit can be rolled back.
//
// capacity_load.go loads the free resources from the nodes. devices.go selects the devices for a
// task.
type freeCapacity struct {
	specs          []Node // the snapshot's nodes, sorted by ID
	nodes          []nodeCapacity
	devices        []deviceCapacity // devices of all nodes, grouped by node
	models         []string         // interned model names, sorted
	kinds          []deviceKind     // device kinds, smallest memory first
	versions       []nodeVersion    // by node: the loaded version; faster to scan than specs
	mode           capacityMode
	total          *fairshare.Demand // capacity of all nodes; nil until first use
	ignoresWeights bool              // the model only tests whether tasks fit
	cpuPerGPU      float64           // millicores that GPU tasks request per device
	pricing        priceScorer

	hasNVLinkDomains bool // some node has nvlinkLabel
	rentalTiers      rentalTiers

	undoLog         []undoEntry
	grants          []deviceGrant
	changed         []int32 // nodes whose class is stale; see reclassifyChangedNodes
	touched         []int32 // nodes modified since they were loaded
	classes         nodeClassTable
	indexes         map[taskShape]*shapeIndex
	requestedShapes map[taskShape]bool                // shapes that were requested before
	domainsByLabel  map[string]*topologyDomains       // by label; filled on demand
	conditionByExpr map[*NodeExpr]*evaluatedCondition // evaluated conditions, by pointer
	conditionByText map[string]*evaluatedCondition    // evaluated conditions, by text
}

// nodeVersion is a node's ID and the Node.Version that was last loaded.
type nodeVersion struct {
	id      string
	version uint64
}

// nodeCapacity holds the free resources of one node.
type nodeCapacity struct {
	usable                 bool
	isFullDiskOpen         bool // see openFullDisk
	uniform                bool // all devices are of the same kind
	partitioned            bool // devices span several NUMA nodes or islands
	unifiedMemory          bool // devices use the host's memory
	changed                bool // the node is in freeCapacity.changed
	touched                bool // the node is in freeCapacity.touched
	firstDevice, endDevice int32
	cpu, memory            int64
	disk                   int64 // unlimitedDisk or more if disk is not accounted
	freeShare              int64 // sum over available devices, in thousandths of a device
	freeDevices            int32 // number of available devices that are completely free
	ports                  int32
	closedCount            int16         // number of reservations that close the node
	static                 nodeStateHash // hash of the node's static attributes
}

// hostMemoryFor returns the host memory that a task of shape s occupies on the node.
func (n *nodeCapacity) hostMemoryFor(s *taskShape) int64 {
	if n.unifiedMemory && !s.wholeNode {
		return taskconventions.UnifiedMemory(s.memory, s.gpuMemory, s.gpus)
	}
	return s.memory
}

type deviceCapacity struct {
	memory, memFree int64
	localityHash    uint64 // hash of kind, NUMA node and island; comparable across nodes
	shareFree       int32  // 0 if the device is unavailable
	model           int16
	memoryRank      int16 // rank of the memory size among the cluster's device sizes
	kind            int16 // index in freeCapacity.kinds, or noKind
	numa            int16 // negative if unknown
	island          int16 // index on the node of the island's first device; negative if unknown
	available       bool
}

// deviceKind identifies interchangeable devices: the same model, memory size and MIG profile.
type deviceKind struct {
	model   int16
	memory  int64
	profile string // MIG profile; empty for a whole GPU
}

// undoEntry is an entry of the undo log. It records the resources that one task took from a node.
type undoEntry struct {
	node                 int32
	ports                int32
	cpu, memory          int64
	disk                 int64
	firstGrant, endGrant int32 // range in freeCapacity.grants
}

type deviceGrant struct {
	device int32 // index in freeCapacity.devices
	share  int32
	memory int64
}

// capacityMode selects which resources a freeCapacity counts as free.
type capacityMode int

const (
	modeFree          capacityMode = iota // the currently free resources of ready nodes
	modeEmpty                             // ready nodes, as if nothing ran on them
	modeUnboundedOnly                     // ready nodes, as if only unbounded attempts ran on them
	modeRegistered                        // all nodes and devices, empty, even if not ready or unhealthy
)

// totalCapacity returns the TotalCapacity of fc's nodes and caches the result.
func (fc *freeCapacity) totalCapacity() fairshare.Demand {
	if fc.total == nil {
		d := TotalCapacity(fc.specs)
		fc.total = &d
	}
	return *fc.total
}

func (fc *freeCapacity) modelIndex(name string) int16 {
	if i, found := slices.BinarySearch(fc.models, name); found {
		return int16(i)
	}
	return noModel
}

// updateDeviceTotals adds (sign 1) or subtracts (sign -1) a device's free share in the totals of
// node n.
func (fc *freeCapacity) updateDeviceTotals(n *nodeCapacity, d *deviceCapacity, sign int32) {
	n.freeShare += int64(sign) * int64(d.shareFree)
	if d.available && d.isFullyFree() {
		n.freeDevices += sign
	}
}

func (fc *freeCapacity) nodeDevices(node int) []deviceCapacity {
	n := &fc.nodes[node]
	return fc.devices[n.firstDevice:n.endDevice]
}

// allocateTask allocates one task of shape s, plus morePorts extra ports, on a node where the task
// fits. It returns the index of the allocation in the undo log.
func (fc *freeCapacity) allocateTask(node int, s *taskShape, morePorts int32) int {
	if s.wholeNode {
		taken := fc.shapeOnNode(node, s)
		s = &taken
	}
	n := &fc.nodes[node]
	entry := undoEntry{node: int32(node), ports: s.ports + morePorts, cpu: s.cpu, memory: n.hostMemoryFor(s), disk: s.disk, firstGrant: int32(len(fc.grants))}
	fc.chooseDevices(node, s)
	entry.endGrant = int32(len(fc.grants))
	n.cpu -= entry.cpu
	n.memory -= entry.memory
	n.disk -= entry.disk
	n.ports -= entry.ports
	for _, g := range fc.grants[entry.firstGrant:entry.endGrant] {
		fc.adjustDevice(n, g.device, -g.share, -g.memory)
	}
	fc.undoLog = append(fc.undoLog, entry)
	fc.markChanged(node)
	return len(fc.undoLog) - 1
}

// rollback undoes allocations until the undo log has length undoMark.
func (fc *freeCapacity) rollback(undoMark int) {
	for len(fc.undoLog) > undoMark {
		entry := fc.undoLog[len(fc.undoLog)-1]
		fc.undoLog = fc.undoLog[:len(fc.undoLog)-1]
		fc.undoAllocation(entry)
		fc.grants = fc.grants[:entry.firstGrant]
	}
}

func (fc *freeCapacity) undoAllocation(entry undoEntry) {
	n := &fc.nodes[entry.node]
	n.cpu += entry.cpu
	n.memory += entry.memory
	n.disk += entry.disk
	n.ports += entry.ports
	for _, g := range fc.grants[entry.firstGrant:entry.endGrant] {
		fc.adjustDevice(n, g.device, g.share, g.memory)
	}
	fc.markChanged(int(entry.node))
}

func (fc *freeCapacity) adjustDevice(n *nodeCapacity, at, share int32, memory int64) {
	d := &fc.devices[at]
	fc.updateDeviceTotals(n, d, -1)
	d.shareFree += share
	d.memFree += memory
	fc.updateDeviceTotals(n, d, 1)
}

// markChanged records that the free resources of a node changed. It must be called after every
// write to a nodeCapacity or deviceCapacity.
func (fc *freeCapacity) markChanged(node int) {
	n := &fc.nodes[node]
	if !n.changed {
		n.changed = true
		fc.changed = append(fc.changed, int32(node))
	}
	if !n.touched {
		n.touched = true
		fc.touched = append(fc.touched, int32(node))
	}
}

// shapeForRequest converts a task request to a shape that uses fc's model and kind indexes.
func (fc *freeCapacity) shapeForRequest(t *TaskRequest) taskShape {
	s := taskShape{cpu: t.CPU, memory: t.Memory, disk: t.Disk, image: t.Image, gpus: t.GPUs, ports: t.Ports, model: anyModel, wholeNode: t.WholeNode}
	if t.GPUs <= 0 && !t.WholeNode {
		return s
	}
	s.gpuMemory, s.numa = t.GPUMemory, t.NUMA && t.GPUs > 1
	if t.Share > 0 && t.Share < wholeDeviceShare {
		s.share = t.Share
	}
	if t.Models != nil || t.Model != "" {
		s.model = fc.acceptedModelIndex(t)
	}
	for i := range fc.kinds {
		k := &fc.kinds[i]
		if k.profile == t.Profile && k.memory >= t.GPUMemory &&
			(s.model == anyModel || s.model == k.model || s.model == severalModels && t.AcceptsModel(fc.models[k.model])) {
			s.kinds.set(int16(i))
		}
	}
	return s
}

// acceptedModelIndex returns the index of the only model that t accepts, or else noModel or
// severalModels.
func (fc *freeCapacity) acceptedModelIndex(t *TaskRequest) int16 {
	index := noModel
	for i, name := range fc.models {
		if !t.AcceptsModel(name) {
			continue
		}
		if index != noModel {
			return severalModels
		}
		index = int16(i)
	}
	return index
}

// restrictShapeToModel returns a copy of s that accepts only devices of the given model.
func (fc *freeCapacity) restrictShapeToModel(s taskShape, model int16) taskShape {
	var only deviceKindSet
	for i := range fc.kinds {
		if fc.kinds[i].model == model && s.kinds.has(int16(i)) {
			only.set(int16(i))
		}
	}
	s.model, s.kinds = model, only
	return s
}

// acceptedModels returns the models that s accepts, smallest device memory first.
func (fc *freeCapacity) acceptedModels(s *taskShape) []int16 {
	var models []int16
	for i := range fc.kinds {
		if s.kinds.has(int16(i)) && !slices.Contains(models, fc.kinds[i].model) {
			models = append(models, fc.kinds[i].model)
		}
	}
	return models
}

func compareDeviceKinds(a, b deviceKind, models []string) int {
	return cmp.Or(cmp.Compare(a.memory, b.memory), cmp.Compare(models[a.model], models[b.model]), cmp.Compare(a.profile, b.profile))
}
