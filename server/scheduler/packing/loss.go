package packing

// Weights of the terms of the loss, relative to the residual value.
const (
	fragmentDivisor = 10 // the fragmentation measure has weight 1/fragmentDivisor
	priceWeight     = 2  // weight of the model's price
)

// Node describes the free resources of a node whose devices are all of one model.
type Node struct {
	Model int     // index in the Fleet; out of range for an unknown model
	CPU   int64   // free millicores
	Free  []int32 // free thousandths of each available device, in any order
}

// potentialAfter returns the potential of n after an allocation that leaves cpu millicores free. If
// at >= 0, the allocation is take thousandths of device at. Otherwise, the allocation is take whole
// devices.
func (p *Prices) potentialAfter(n *Node, cpu int64, at int, take int32) int64 {
	if n.Model < 0 || n.Model >= len(p.residualValues) {
		return p.unknownModelPotential(n, at, take)
	}
	values := p.residualValues[n.Model]
	row := p.fragmentation.rowIndex(n.Model, cpu)
	one, many := p.fragmentation.singleDevice[row], p.fragmentation.multiDevice[row]
	var idle, usable, value, whole int64
	all := take
	for i, free := range n.Free {
		if at < 0 && take > 0 && free == WholeDeviceShare {
			take--
			continue
		}
		if i == at {
			free -= take
		}
		if free <= 0 {
			continue
		}
		idle += int64(free)
		usable += int64(free) * one[p.fragmentation.sizesThatFit[free]]
		if free == WholeDeviceShare {
			whole++
		}
		if values != nil {
			value += values[free]
		}
	}
	if len(p.fragmentation.multiShare) > 0 {
		usable += p.fragmentation.usableByMultiShareTasks(n, cpu, at, all)
	}
	together := min(whole, maxDevicesPerTask)
	usable += whole * WholeDeviceShare * many[together]
	value += p.colocationValues[n.Model][min(len(n.Free), maxDevicesPerTask)][together]
	potential := (idle*DeviceValue-usable)/(WholeDeviceShare*fragmentDivisor) - value
	if valuePerMillicore := p.valuePerMillicore[n.Model]; valuePerMillicore > 0 {
		potential += max(0, idle*(DeviceValue/WholeDeviceShare)-int64(float64(max(0, cpu))*valuePerMillicore))
	}
	return potential
}

// unknownModelPotential is potentialAfter for a model without learned prices. Free capacity counts
// at its full value, more than on other nodes, so that such a node is used last.
func (p *Prices) unknownModelPotential(n *Node, at int, take int32) int64 {
	sum := -int64(take)
	if at < 0 {
		sum *= WholeDeviceShare
	}
	for _, free := range n.Free {
		sum += int64(free)
	}
	return -sum * (DeviceValue / WholeDeviceShare)
}

// NodePotential returns the capacity that the cluster has lost on a node, in billionths of a
// device. The potential is the fragmented and CPU-starved idle capacity, minus the value of the
// free shares and of whole free devices on the same node.
func (p *Prices) NodePotential(n *Node) int64 { return p.potentialAfter(n, n.CPU, -1, 0) }

// PlacementLoss returns the loss from placing a task on n, in billionths of a device. The task must
// fit on n. For a fractional task, at is the index of the device in n.Free; otherwise at is
// ignored. A task with shares of several devices is scored by one share.
func (p *Prices) PlacementLoss(s *TaskShape, n *Node, at int) int64 {
	take := s.Share
	if !s.isFractional() {
		at, take = -1, s.GPUs
	}
	loss := p.potentialAfter(n, n.CPU-s.CPU, at, take) - p.NodePotential(n)
	if s.GPUs > 0 && n.Model >= 0 && n.Model < len(p.prices) {
		loss += p.prices[n.Model] * s.TotalShare() / WholeDeviceShare
	}
	return loss
}

// LossAndDevice returns the loss from placing a task on n, and the index in n.Free of the device to
// use. A fractional task gets the first of the fullest devices that fit. If the task needs several
// shares, only the first device is returned. at is -1 for other tasks, or if no device fits. If
// admits is not nil, only devices i with admits[i] set are considered.
//
// Residual values select the node but not the device. Within a node, they perform no better than
// the fullest device. With turnover, they also split devices that bursts of large shares need (see
// DESIGN.md).
func (p *Prices) LossAndDevice(s *TaskShape, n *Node, admits []bool) (loss int64, at int) {
	at = -1
	if s.isFractional() {
		for i, free := range n.Free {
			if free >= s.Share && (admits == nil || admits[i]) && (at < 0 || free < n.Free[at]) {
				at = i
			}
		}
		if at < 0 {
			return 0, -1
		}
	}
	return p.PlacementLoss(s, n, at), at
}

// usableByMultiShareTasks returns the idle capacity that tasks with shares of several devices could
// use, weighted by frequency. cpu, at and take are as in potentialAfter.
func (f *fragmentationTable) usableByMultiShareTasks(n *Node, cpu int64, at int, take int32) int64 {
	sum := int64(0)
	for k := range f.multiShare {
		s := &f.multiShare[k].shape
		if s.CPU > cpu || !s.Models.Has(n.Model) {
			continue
		}
		count, free, left := int32(0), int64(0), take
		for i, have := range n.Free {
			if i == at {
				have -= take
			} else if at < 0 && left > 0 && have == WholeDeviceShare {
				left--
				continue
			}
			if have >= s.Share {
				count++
				free += int64(have)
			}
		}
		if count >= s.GPUs {
			sum += free * toBillionths(f.multiShare[k].share)
		}
	}
	return sum
}
