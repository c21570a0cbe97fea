package scheduler

import "llmos/server/scheduler/packing"

// priceScorer holds the state for scoring by learned prices. With prices, a node's score is the
// capacity that the cluster loses by the placement, in devices (see package packing). Without
// prices, fixed weights apply.
type priceScorer struct {
	prices *packing.Prices
	models []int   // model index in prices, by device kind; -1 if unknown
	free   []int32 // scratch: free thousandths, by device of the node
	admits []bool  // scratch: whether the task fits, by device of the node
}

// setPrices sets the prices that fc uses for scoring. If p is nil, fc scores by fixed weights.
func (fc *freeCapacity) setPrices(p *packing.Prices) {
	fc.pricing.prices, fc.pricing.models = p, fc.pricing.models[:0]
	if p == nil {
		return
	}
	for _, k := range fc.kinds {
		fc.pricing.models = append(fc.pricing.models, p.ModelIndex(packingModelName(fc.models[k.model], k.profile)))
	}
}

// A price-based score is the loss, truncated to a whole number of steps. The remaining bits of the
// 53-bit float64 mantissa break ties: fewer idle devices first, then less free CPU. Further ties
// are broken by class fingerprint, then by topology order.
const (
	lossSteps = 1 << 20 // loss steps per device
	idleSteps = 1 << 16 // distinct values of idle device share, in thousandths
	cpuSteps  = 1 << 11 // distinct values of free CPU
	cpuStep   = 128     // millicores per CPU step
)

// scoreByPrices returns the price-based score of a node on which a task of shape s fits.
func (fc *freeCapacity) scoreByPrices(node int, s *taskShape) float64 {
	loss, _ := fc.packingLoss(node, s)
	n := &fc.nodes[node]
	tie := min(n.freeShare, idleSteps-1)*cpuSteps + min(n.cpu/cpuStep, cpuSteps-1)
	steps := loss * (lossSteps >> 9) / (packing.DeviceValue >> 9)
	return (float64(steps) + float64(tie)/(idleSteps*cpuSteps)) / lossSteps
}

// packingLoss returns the loss from placing one task on a node where the task fits. For a
// fractional task, at is the index on the node of the selected device. Otherwise, at is -1.
func (fc *freeCapacity) packingLoss(node int, s *taskShape) (loss int64, at int) {
	devices := fc.nodeDevices(node)
	view := packing.Node{Model: -1, CPU: fc.nodes[node].cpu}
	requested := packing.TaskShape{CPU: s.cpu, GPUs: s.gpus, Share: s.share}
	size := int64(0)
	if len(devices) > 0 {
		reference := &devices[0]
		if at := fc.likelyDevice(node, s); s.gpus > 0 && at >= 0 {
			reference = &devices[at]
		}
		if reference.kind >= 0 {
			view.Model = fc.pricing.models[reference.kind]
		}
		size = reference.memory
		fc.pricing.loadDeviceShares(devices, reference, s)
		view.Free = fc.pricing.free
	}
	switch {
	case s.gpus == 0:
	case s.share == 0:
		requested.Share = wholeDeviceShare
	case s.gpuMemory > 0 && size > 0: // the memory request may be a larger fraction than the share
		requested.Share = max(s.share, int32(s.gpuMemory*wholeDeviceShare/size))
	}
	return fc.pricing.prices.LossAndDevice(&requested, &view, fc.pricing.admits)
}

// loadDeviceShares fills p.free and p.admits for a node's devices. A device's free share is the
// lesser of its free compute and free memory fractions. Devices of a different kind than reference
// count as fully allocated.
func (p *priceScorer) loadDeviceShares(devices []deviceCapacity, reference *deviceCapacity, s *taskShape) {
	p.free, p.admits = p.free[:0], p.admits[:0]
	for i := range devices {
		d := &devices[i]
		free := int32(0)
		if d.sameKind(reference) && d.memory > 0 {
			free = min(d.shareFree, int32(d.memFree*wholeDeviceShare/d.memory))
		} else if d.sameKind(reference) {
			free = d.shareFree
		}
		p.free = append(p.free, free)
		p.admits = append(p.admits, s.share != 0 && d.sameKind(reference) && d.sharedTasksThatFit(s) > 0)
	}
}

// pickSharedDevice selects the device for a fractional share. It uses the choice of packingLoss if
// there is one, and otherwise the fullest device on which the share fits.
func (fc *freeCapacity) pickSharedDevice(node int, s *taskShape, excluded func(int) bool) int {
	devices := fc.nodeDevices(node)
	if fc.pricing.prices != nil && s.gpus == 1 {
		if _, at := fc.packingLoss(node, s); at >= 0 {
			return at
		}
	}
	return fullestFittingDevice(devices, s, excluded)
}
