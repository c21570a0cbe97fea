package scheduler

// maxAntiAffinityCost is the cost, in score units, of a node that already runs every other
// job of the group. The value roughly equals the cost of using an idle eight-device node for a
// single device.
const maxAntiAffinityCost = 8.0

// antiAffinityCost returns a function that computes the cost of placing another job of the group on
// a node, or nil if the group has no other jobs.
//
// The cost grows with the square of the fraction of the group that would be lost if the node
// failed. The second replica of a service therefore goes to another node, even an idle one, while
// the tenth replica may share a node that is nearly full.
func (p *gangPlacer) antiAffinityCost(group string) func(node int) float64 {
	on := map[int32]float64{}
	all := 0.0
	for i := range p.running {
		run := &p.running[i]
		if run.Group != group || run.Ending || len(run.Slots) == 0 {
			continue
		}
		all++
		last := -1
		for j := range run.Slots {
			if node := p.free.nodeIndex(run.Slots[j].NodeID); node >= 0 && node != last {
				on[int32(node)]++
				last = node
			}
		}
	}
	for i := range p.placed {
		if p.placed[i].group != group {
			continue
		}
		all++
		for _, node := range p.placed[i].nodes {
			on[node]++
		}
	}
	if all == 0 {
		return nil
	}
	return func(node int) float64 {
		part := min(on[int32(node)]/all, 1)
		return maxAntiAffinityCost * part * part
	}
}

// sumCostFuncs returns the sum of two node cost functions. Either function may be nil.
func sumCostFuncs(a, b func(node int) float64) func(node int) float64 {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	return func(node int) float64 { return a(node) + b(node) }
}
