package packing_test

import (
	"testing"

	"llmos/server/scheduler/packing"
)

// idleNodeCost returns how much more it costs to take one GPU on an idle 8-GPU node than on a node
// that is already in use.
func idleNodeCost(p *packing.Prices, model int) int64 {
	s := packing.TaskShape{CPU: 8000, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}
	part, _ := p.LossAndDevice(&s, &packing.Node{Model: model, CPU: 96_000, Free: []int32{0, 0, 0, 0, 1000, 1000, 1000, 1000}}, nil)
	full, _ := p.LossAndDevice(&s, &packing.Node{Model: model, CPU: 96_000, Free: []int32{1000, 1000, 1000, 1000, 1000, 1000, 1000, 1000}}, nil)
	return full - part
}

// TestUsingIdleNodeIsPenalizedAtLowUtilization checks that using an idle node has a small cost
// while the cluster is mostly empty, even before any multi-GPU task has arrived. The cost is zero
// once half of the GPUs are allocated, or if tasks request only GPU shares.
func TestUsingIdleNodeIsPenalizedAtLowUtilization(t *testing.T) {
	one := packing.TaskShape{CPU: 8000, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}
	half := packing.TaskShape{CPU: 4000, GPUs: 1, Share: 500, Models: packing.AllModels}
	for _, c := range []struct {
		name  string
		asked packing.TaskShape
		tasks int
		taken int64 // allocated GPUs, out of 800
		costs bool
	}{
		{"empty", one, 100, 0, true},
		{"a quarter is taken", one, 100, 200, true},
		{"half is taken", one, 100, 400, false},
		{"only shares are asked", half, 100, 0, false},
		{"after so many tasks none asked several", one, 100_000, 0, false},
	} {
		var m packing.WorkloadMix
		m.RecordArrivals(c.asked, c.tasks)
		p := packing.ComputePrices(&m, packing.Fleet{{Name: "A", GPUs: 800, CPU: 9_600_000, Memory: 1, Free: (800 - c.taken) * packing.WholeDeviceShare,
			NodeGPUs: 8, NodeCPU: 96_000}})
		if got := idleNodeCost(p, 0); (got > packing.DeviceValue/10) != c.costs || got > packing.DeviceValue {
			t.Errorf("%s: the cost of using an idle node = %d billionths of a GPU, want significant = %v and at most one GPU", c.name, got, c.costs)
		}
	}
}

// TestIdleNodeValueDependsOnMultiGPUTasksThatFit checks that an idle node is worth more if more
// multi-GPU tasks fit on its model, and is worth nothing if none fits.
func TestIdleNodeValueDependsOnMultiGPUTasksThatFit(t *testing.T) {
	var m packing.WorkloadMix
	for _, cpu := range []int64{88_000, 120_000} {
		m.RecordArrivals(packing.TaskShape{CPU: cpu, GPUs: 8, Share: packing.WholeDeviceShare, Models: packing.AllModels}, 100)
	}
	m.RecordArrivals(packing.TaskShape{CPU: 8000, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}, 2000)
	m.RecordDepartures(2200)
	p := packing.ComputePrices(&m, packing.Fleet{
		{Name: "usual", GPUs: 800, CPU: 9_600_000, Memory: 1, NodeGPUs: 8, NodeCPU: 96_000},
		{Name: "rich", GPUs: 80, CPU: 1_280_000, Memory: 1, NodeGPUs: 8, NodeCPU: 128_000},
		{Name: "poor", GPUs: 80, CPU: 640_000, Memory: 1, NodeGPUs: 8, NodeCPU: 64_000},
	})
	usual, rich, poor := idleNodeCost(p, 0), idleNodeCost(p, 1), idleNodeCost(p, 2)
	if rich <= usual || usual <= packing.DeviceValue/2 || poor > packing.DeviceValue/10 {
		t.Errorf("the cost of using an idle node = %d where more tasks fit, %d where some fit and %d where none fits, want decreasing costs, over half a GPU and near 0 for the last two", rich, usual, poor)
	}
}
