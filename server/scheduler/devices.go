package scheduler

import (
	"cmp"
	"slices"
)

// chooseDevices selects the devices for one task and appends the grants to fc.grants. Whole devices
// are all of the smallest suitable kind, and come from the smallest island or NUMA node that has
// enough. Fractional shares go to the fullest devices on which they fit.
func (fc *freeCapacity) chooseDevices(node int, s *taskShape) {
	if s.gpus == 0 {
		return
	}
	if s.wholeNode {
		fc.grantAllDevices(node, s)
		return
	}
	first := fc.nodes[node].firstDevice
	devices := fc.nodeDevices(node)
	if s.share != 0 {
		numa := bestNUMANodeForShares(devices, s)
		start := len(fc.grants)
		for range s.gpus {
			at := fc.pickSharedDevice(node, s, func(i int) bool {
				return fc.hasGrantSince(start, first+int32(i)) || (s.numa && devices[i].numa != numa)
			})
			share := devices[at].shareNeeded(s)
			if s.fillsDevices {
				share = devices[at].shareFree
			}
			fc.grants = append(fc.grants, deviceGrant{device: first + int32(at), share: share, memory: devices[at].memoryForShare(s)})
		}
		return
	}
	reference := &devices[bestDeviceKind(devices, s)]
	if fc.nodes[node].partitioned {
		for _, at := range pickColocatedDevices(devices, reference, s) {
			fc.grants = append(fc.grants, deviceGrant{device: first + int32(at), share: wholeDeviceShare, memory: devices[at].memory})
		}
		return
	}
	left := s.gpus
	for i := range devices {
		if d := &devices[i]; left > 0 && d.isFreeAndSameKind(reference) {
			fc.grants = append(fc.grants, deviceGrant{device: first + int32(i), share: wholeDeviceShare, memory: d.memory})
			left--
		}
	}
}

func (c *deviceCapacity) isFreeAndSameKind(e *deviceCapacity) bool {
	return c.available && c.sameKind(e) && c.isFullyFree()
}

// pickColocatedDevices selects free devices of the same kind as reference for one task. It prefers
// the island with the fewest free devices that still has enough, then a NUMA node by the same rule.
// Otherwise, it takes devices from the islands with the most free devices.
func pickColocatedDevices(devices []deviceCapacity, reference *deviceCapacity, s *taskShape) []int {
	var free []int
	for i := range devices {
		if devices[i].isFreeAndSameKind(reference) {
			free = append(free, i)
		}
	}
	island := func(i int) int16 { return devices[i].island }
	numa := func(i int) int16 { return devices[i].numa }
	count := func(localityOf func(int) int16, i int) int32 {
		var n int32
		for _, j := range free {
			if localityOf(j) == localityOf(i) && (!s.numa || numa(j) == numa(i)) {
				n++
			}
		}
		return n
	}
	smallest := func(localityOf func(int) int16, known bool) int {
		best := -1
		for _, i := range free {
			if n := count(localityOf, i); (localityOf(i) >= 0 || !known) && n >= s.gpus && (best < 0 || n < count(localityOf, best)) {
				best = i
			}
		}
		return best
	}
	keep := func(localityOf func(int) int16, best int) []int {
		return slices.DeleteFunc(free, func(i int) bool { return localityOf(i) != localityOf(best) || (s.numa && numa(i) != numa(best)) })[:s.gpus]
	}
	if best := smallest(island, true); best >= 0 {
		return keep(island, best)
	}
	if best := smallest(numa, !s.numa); best >= 0 {
		return keep(numa, best)
	}
	sizes := make([]int32, len(devices))
	for _, i := range free {
		sizes[i] = count(island, i)
	}
	slices.SortStableFunc(free, func(a, b int) int {
		return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(island(a), island(b)))
	})
	return free[:s.gpus]
}

// islandSplitPenalty returns 1 if the node has islands but no island has enough free devices for a
// multi-device task. Otherwise, it returns 0.
func islandSplitPenalty(r *freeCapacity, node int, s *taskShape) float64 {
	n := &r.nodes[node]
	if s.gpus < 2 || s.share != 0 || !n.partitioned {
		return 0
	}
	devices := r.nodeDevices(node)
	reference := &devices[bestDeviceKind(devices, s)]
	known := false
	for i := range devices {
		if devices[i].island < 0 {
			continue
		}
		known = true
		var free int32
		for j := range devices {
			if devices[j].island == devices[i].island && devices[j].isFreeAndSameKind(reference) {
				free++
			}
		}
		if free >= s.gpus {
			return 0
		}
	}
	if !known {
		return 0
	}
	return 1
}

// bestNUMANodeForShares returns the NUMA node with the most devices on which a share of s fits. It
// returns -1 if s does not require a single NUMA node.
func bestNUMANodeForShares(devices []deviceCapacity, s *taskShape) int16 {
	if !s.numa {
		return -1
	}
	best, highest := int16(-1), int32(0)
	for i := range devices {
		if n := countShareableOnNUMA(devices, s, devices[i].numa); n > highest {
			best, highest = devices[i].numa, n
		}
	}
	return best
}

// countShareableOnNUMA returns the number of devices of a NUMA node on which a share of s fits.
func countShareableOnNUMA(devices []deviceCapacity, s *taskShape, numa int16) int32 {
	var n int32
	for i := range devices {
		if devices[i].numa == numa && devices[i].sharedTasksThatFit(s) > 0 {
			n++
		}
	}
	return n
}

func (fc *freeCapacity) hasGrantSince(start int, at int32) bool {
	for _, g := range fc.grants[start:] {
		if g.device == at {
			return true
		}
	}
	return false
}

// fullestFittingDevice returns the index of the device that fits a share of s most tightly (see
// isTighterFit), or -1 if the share fits on no device.
func fullestFittingDevice(devices []deviceCapacity, s *taskShape, excluded func(int) bool) int {
	best := -1
	for i := range devices {
		d := &devices[i]
		if d.sharedTasksThatFit(s) == 0 || excluded(i) {
			continue
		}
		if best < 0 || isTighterFit(d, &devices[best]) {
			best = i
		}
	}
	return best
}

func isTighterFit(a, b *deviceCapacity) bool {
	return cmp.Or(cmp.Compare(a.memoryRank, b.memoryRank), cmp.Compare(a.shareFree, b.shareFree), cmp.Compare(a.memFree, b.memFree)) < 0
}

// bestDeviceKind returns the index of a device of the best kind for a whole-device task, or -1 if
// the task does not fit. It prefers the smallest memory, then the fewest free devices, then the
// lowest index.
func bestDeviceKind(devices []deviceCapacity, s *taskShape) int {
	best, bestFree := -1, int32(0)
	for i := range devices {
		if !devices[i].matchesShape(s) || kindAppearsEarlier(devices, i) {
			continue
		}
		free, tasks := countFreeOfKind(devices, i, s)
		if tasks == 0 {
			continue
		}
		if best < 0 || cmp.Or(cmp.Compare(devices[i].memoryRank, devices[best].memoryRank), cmp.Compare(free, bestFree)) < 0 {
			best, bestFree = i, free
		}
	}
	return best
}

// countFreeOfKind returns the number of free devices of the same kind as devices[at], and the
// number of tasks that fit on these devices. devices[at] must be the first device of its kind.
func countFreeOfKind(devices []deviceCapacity, at int, s *taskShape) (free, tasks int32) {
	reference := &devices[at]
	for i := at; i < len(devices); i++ {
		if devices[i].isFreeAndSameKind(reference) {
			free++
		}
	}
	if !s.numa {
		return free, free / s.gpus
	}
	for i := at; i < len(devices); i++ { // count each NUMA node once, at its first free device
		if !devices[i].isFreeAndSameKind(reference) {
			continue
		}
		var here int32
		for j := at; j < len(devices); j++ {
			if devices[j].numa != devices[i].numa || !devices[j].isFreeAndSameKind(reference) {
				continue
			}
			if here++; j < i {
				here = 0
				break
			}
		}
		tasks += here / s.gpus
	}
	return free, tasks
}
