package scheduler

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
)

// maxDeviceKinds limits the number of distinct device kinds. If a cluster has more, the kinds with
// the most memory are treated as unavailable.
const maxDeviceKinds = 256

// noKind is the kind of a device whose real kind was dropped because of maxDeviceKinds.
const noKind = int16(-1)

// newFreeCapacity builds a capacity model of nodes, which must be sorted by ID.
func newFreeCapacity(nodes []Node, ratio float64, v capacityMode) *freeCapacity {
	total := 0
	for i := range nodes {
		total += len(nodes[i].Devices)
	}
	r := &freeCapacity{specs: nodes, nodes: make([]nodeCapacity, len(nodes)), devices: make([]deviceCapacity, 0, total), mode: v,
		ignoresWeights: v == modeRegistered, cpuPerGPU: ratio,
		indexes: map[taskShape]*shapeIndex{}, requestedShapes: map[taskShape]bool{}, domainsByLabel: map[string]*topologyDomains{},
		conditionByExpr: map[*NodeExpr]*evaluatedCondition{}, conditionByText: map[string]*evaluatedCondition{}}
	r.versions = make([]nodeVersion, len(nodes))
	for i := range nodes {
		r.versions[i] = nodeVersion{id: nodes[i].ID, version: nodes[i].Version}
	}
	r.internDeviceKinds()
	r.devices = r.devices[:total]
	sizes, at := r.deviceMemorySizes(), 0
	var last deviceCapacity // adjacent devices are usually identical, so reuse the lookup
	var lastSpec *Device
	for i := range nodes {
		spec, n := &nodes[i], &r.nodes[i]
		n.firstDevice = int32(at)
		for j := range spec.Devices {
			d := &spec.Devices[j]
			if lastSpec == nil || d.Memory != lastSpec.Memory || d.Model != lastSpec.Model || d.Profile != lastSpec.Profile {
				last = deviceCapacity{memory: d.Memory, model: r.modelIndex(d.Model), memoryRank: memorySizeRank(sizes, d.Memory), kind: r.deviceKindIndex(d)}
				lastSpec = d
			}
			r.devices[at] = last
			at++
		}
		n.endDevice = int32(at)
		r.hasNVLinkDomains = r.hasNVLinkDomains || spec.Labels[nvlinkLabel] != ""
		r.initStaticNodeInfo(i)
		r.loadNode(i)
	}
	r.classes = nodeClassTable{byKey: map[nodeStateHash]int32{}, classOfNode: make([]int32, len(nodes))}
	r.classes.sortByTopology(nodes, r.topologyLevels())
	r.rentalTiers = r.findRentalTiers()
	for i := range nodes {
		r.classes.classOfNode[i] = -1
		r.nodes[i].changed = true
		r.changed = append(r.changed, int32(i))
	}
	return r
}

// unlimitedDisk is a size in bytes that exceeds any real disk.
const unlimitedDisk = 1 << 59

// initStaticNodeInfo computes the fields of a node and its devices that do not depend on
// allocations.
func (fc *freeCapacity) initStaticNodeInfo(node int) {
	spec, n := &fc.specs[node], &fc.nodes[node]
	devices := fc.nodeDevices(node)
	n.uniform, n.partitioned, n.unifiedMemory = len(devices) > 0, false, false
	n.static = nodeStateHash{}
	n.static.add(uint64(spec.CPU), 11)
	n.static.add(uint64(spec.Memory), 12)
	if spec.NoContainerRuntime {
		n.static.add(1, 18)
	}
	var sum uint64
	for j := range devices {
		d, from := &devices[j], &spec.Devices[j]
		d.numa, d.island = int16(max(-1, from.NUMA)), islandIndex(spec.Devices, j)
		n.uniform = n.uniform && d.sameKind(&devices[0])
		n.partitioned = n.partitioned || d.numa != devices[0].numa || d.island != devices[0].island
		n.unifiedMemory = n.unifiedMemory || from.Unified
		var place nodeStateHash
		place.addString(from.Model)
		place.addString(from.Profile)
		place.add(uint64(from.Memory), 13)
		place.add(uint64(int64(d.numa)), 14)
		place.add(uint64(int64(d.island)), 15)
		d.localityHash = place[0]
		sum += place[1]
	}
	if n.unifiedMemory {
		n.static.add(1, 19)
	}
	n.static.add(sum, 16)
	n.static.add(uint64(len(devices)), 17)
}

// islandIndex returns the index of the first device in the same island as devices[at], or -1 if the
// island is unknown.
func islandIndex(devices []Device, at int) int16 {
	if devices[at].Island == "" {
		return -1
	}
	for i := range devices {
		if devices[i].Island == devices[at].Island {
			return int16(i)
		}
	}
	return -1
}

// loadNode loads the free resources of a node from the snapshot.
func (fc *freeCapacity) loadNode(node int) {
	spec, n := &fc.specs[node], &fc.nodes[node]
	n.closedCount = 0
	n.usable = (spec.Status == NodeReady && !spec.Drained) || fc.mode == modeRegistered
	n.cpu, n.memory = spec.CPUFree, spec.MemFree
	n.disk = spec.DiskFree
	n.ports = countFreePorts(spec, fc.mode)
	if fc.mode != modeFree {
		n.cpu, n.memory, n.disk = spec.CPU, spec.Memory, spec.Disk
	}
	if spec.Disk == 0 {
		n.disk = 2 * unlimitedDisk
	}
	n.freeShare, n.freeDevices = 0, 0
	devices := fc.nodeDevices(node)
	for j := range devices {
		devices[j].loadFree(&spec.Devices[j], fc.mode)
		fc.updateDeviceTotals(n, &devices[j], 1)
	}
}

// sameStaticAttributes reports whether a and b are equal in every attribute that
// initStaticNodeInfo, node conditions and the topology order depend on.
func sameStaticAttributes(a, b *Node) bool {
	if a.CPU != b.CPU || a.Memory != b.Memory || a.Rented != b.Rented || a.NoContainerRuntime != b.NoContainerRuntime || len(a.Devices) != len(b.Devices) || !sameLabels(a.Labels, b.Labels) || a.Name != b.Name {
		return false
	}
	for i := range a.Devices {
		d, e := &a.Devices[i], &b.Devices[i]
		if d.Memory != e.Memory || d.NUMA != e.NUMA || d.Model != e.Model || d.Profile != e.Profile || d.Island != e.Island || d.Unified != e.Unified {
			return false
		}
	}
	return true
}

// sameLabels reports whether a and b hold the same labels. The two arguments are usually the same
// map.
func sameLabels(a, b map[string]string) bool {
	return reflect.ValueOf(a).Pointer() == reflect.ValueOf(b).Pointer() || maps.Equal(a, b)
}

// loadFree sets the availability, free share and free memory of c from d.
func (c *deviceCapacity) loadFree(d *Device, v capacityMode) {
	c.available = (d.Available || v == modeRegistered) && c.kind != noKind
	c.shareFree, c.memFree = 0, 0
	switch {
	case c.available && v != modeFree:
		c.shareFree, c.memFree = wholeDeviceShare, d.Memory
	case c.available:
		c.shareFree, c.memFree = d.ShareFree, d.MemFree
	}
}

// deviceKindKey is a deviceKind with a model name instead of a model index.
type deviceKindKey struct {
	model, profile string
	memory         int64
}

// internDeviceKinds fills fc.models and fc.kinds. Adjacent devices are usually identical, so
// comparing each device with the previous device avoids most map lookups.
func (fc *freeCapacity) internDeviceKinds() {
	seen := map[deviceKindKey]bool{}
	var names []deviceKindKey
	var last deviceKindKey
	for i := range fc.specs {
		for j := range fc.specs[i].Devices {
			d := &fc.specs[i].Devices[j]
			if k := (deviceKindKey{d.Model, d.Profile, d.Memory}); k != last || len(names) == 0 {
				if last = k; !seen[k] {
					seen[k] = true
					names = append(names, k)
				}
			}
		}
	}
	for _, k := range names {
		fc.models = append(fc.models, k.model)
	}
	slices.Sort(fc.models)
	fc.models = slices.Compact(fc.models)
	for _, k := range names {
		fc.kinds = append(fc.kinds, deviceKind{model: fc.modelIndex(k.model), memory: k.memory, profile: k.profile})
	}
	slices.SortFunc(fc.kinds, func(a, b deviceKind) int { return compareDeviceKinds(a, b, fc.models) })
	fc.kinds = fc.kinds[:min(len(fc.kinds), maxDeviceKinds)]
}

func (fc *freeCapacity) deviceKindIndex(d *Device) int16 {
	want := deviceKind{model: fc.modelIndex(d.Model), memory: d.Memory, profile: d.Profile}
	if at, found := slices.BinarySearchFunc(fc.kinds, want, func(a, b deviceKind) int { return compareDeviceKinds(a, b, fc.models) }); found {
		return int16(at)
	}
	return noKind
}

// deviceMemorySizes returns the distinct device memory sizes in ascending order.
func (fc *freeCapacity) deviceMemorySizes() []int64 {
	var sizes []int64
	for _, k := range fc.kinds {
		sizes = append(sizes, k.memory)
	}
	return slices.Compact(sizes) // kinds are sorted by memory
}

func memorySizeRank(sizes []int64, memory int64) int16 {
	i, _ := slices.BinarySearch(sizes, memory)
	return int16(i)
}

// sortByTopology orders the nodes by the labels of the given levels, and then by ID. Equivalent
// nodes are selected in this order, so one rack fills up while other racks stay free.
func (c *nodeClassTable) sortByTopology(nodes []Node, levels []string) {
	c.nodeAt, c.position = make([]int32, len(nodes)), make([]int32, len(nodes))
	labelled := false
	for i := range nodes {
		c.nodeAt[i] = int32(i)
		labelled = labelled || len(nodes[i].Labels) > 0
	}
	if labelled {
		slices.SortStableFunc(c.nodeAt, func(a, b int32) int {
			for _, label := range levels {
				if order := cmp.Compare(nodes[a].Labels[label], nodes[b].Labels[label]); order != 0 {
					return order
				}
			}
			return 0
		})
	}
	for position, node := range c.nodeAt {
		c.position[node] = int32(position)
	}
}
