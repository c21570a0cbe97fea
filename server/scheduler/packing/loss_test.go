package packing_test

import (
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/packing"
)

const generatedModelCount = 3

func drawFleet(t *rapid.T) packing.Fleet {
	f := make(packing.Fleet, generatedModelCount)
	for m := range f {
		n := int64(rapid.IntRange(0, 200).Draw(t, "devices"))
		f[m] = packing.ModelCapacity{Name: string(rune('A' + m)), GPUs: n, CPU: n * int64(rapid.IntRange(1, 16).Draw(t, "cores")) * 1000, Memory: n * 64}
	}
	return f
}

func drawMix(t *rapid.T) *packing.WorkloadMix {
	m := &packing.WorkloadMix{}
	for range rapid.IntRange(0, 12).Draw(t, "shapes") {
		m.RecordArrivals(drawShape(t, generatedModelCount), rapid.IntRange(1, 50).Draw(t, "tasks"))
	}
	m.RecordDepartures(rapid.IntRange(0, 200).Draw(t, "departures"))
	return m
}

// drawNode generates a random node and a task that fits on it.
func drawNode(t *rapid.T) (packing.Node, packing.TaskShape) {
	n := packing.Node{Model: rapid.IntRange(-1, generatedModelCount).Draw(t, "model")}
	for range rapid.IntRange(1, 8).Draw(t, "node devices") {
		free := rapid.SampledFrom([]int32{0, 40, 190, 250, 500, 540, 667, 1000, 1000, 1000}).Draw(t, "free")
		n.Free = append(n.Free, free)
	}
	s := drawShape(t, generatedModelCount)
	if s.Models = packing.AllModels; s.GPUs > 0 {
		fits := int32(0)
		for _, free := range n.Free {
			if free >= s.Share {
				fits++
			}
		}
		if s.GPUs = min(s.GPUs, fits); s.GPUs == 0 {
			s.Share = 0
		}
	}
	n.CPU = s.CPU + int64(rapid.IntRange(0, 100).Draw(t, "cpu left"))*1000
	return n, s
}

// TestPackingCostIsFiniteAndDeterministic checks that the loss is finite, repeatable and
// independent of device order. The returned device must be the best one that fits the task.
func TestPackingCostIsFiniteAndDeterministic(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fleet, mix := drawFleet(t), drawMix(t)
		prices := packing.ComputePrices(mix, fleet)
		again := packing.ComputePrices(mix, fleet)
		for range 8 {
			n, s := drawNode(t)
			loss, at := prices.LossAndDevice(&s, &n, nil)
			if l, a := again.LossAndDevice(&s, &n, nil); l != loss || a != at {
				t.Fatalf("LossAndDevice() = %d, %d, and with recomputed prices %d, %d, want equal results", loss, at, l, a)
			}
			if highest := int64(64 * packing.DeviceValue); loss > highest || loss < -highest {
				t.Fatalf("LossAndDevice() = %d billionths of a GPU for %+v on %+v, want within 64 GPUs of 0", loss, s, n)
			}
			if got := prices.PlacementLoss(&s, &n, at); got != loss {
				t.Fatalf("PlacementLoss() = %d, want %d as from LossAndDevice()", got, loss)
			}
			if shared := s.GPUs > 0 && s.Share < packing.WholeDeviceShare; shared != (at >= 0) {
				t.Fatalf("LossAndDevice() chose device %d for %+v, want a device only for a fractional GPU request", at, s)
			} else if shared {
				for i, free := range n.Free {
					if free >= s.Share && free < n.Free[at] {
						t.Fatalf("LossAndDevice() chose device %d, want the fuller device %d", at, i)
					}
				}
			}
			turned := packing.Node{Model: n.Model, CPU: n.CPU, Free: slices.Clone(n.Free)}
			slices.Reverse(turned.Free)
			l, a := prices.LossAndDevice(&s, &turned, nil)
			if l != loss || (at >= 0 && turned.Free[a] != n.Free[at]) {
				t.Fatalf("LossAndDevice() with the devices reversed = %d, want %d and an equally full device", l, loss)
			}
		}
		for m := range fleet {
			if p := prices.Price[m]; p < 0 || p > 1 || math.IsNaN(p) || math.IsNaN(prices.CPUPerDevice[m]) || math.IsInf(prices.CPUPerDevice[m], 0) {
				t.Fatalf("ComputePrices() returned price %v and %v CPU per device, want a price from 0 to 1 and finite values", p, prices.CPUPerDevice[m])
			}
		}
		if !prices.Converged {
			t.Fatal("ComputePrices() did not converge, want convergence")
		}
	})
}

func TestPackingSkipsDisallowedDevices(t *testing.T) {
	var mix packing.WorkloadMix
	s := packing.TaskShape{CPU: 1000, GPUs: 1, Share: 500, Models: packing.AllModels}
	mix.RecordArrivals(s, 10)
	prices := packing.ComputePrices(&mix, packing.Fleet{{Name: "A", GPUs: 8, CPU: 64_000, Memory: 1}})
	n := packing.Node{CPU: 8000, Free: []int32{500, 500, 1000}}
	if _, at := prices.LossAndDevice(&s, &n, []bool{false, true, true}); at != 1 {
		t.Errorf("LossAndDevice() chose device %d, want the allowed half-free device 1", at)
	}
	if _, at := prices.LossAndDevice(&s, &n, []bool{false, false, false}); at != -1 {
		t.Errorf("LossAndDevice() with no allowed device chose device %d, want -1", at)
	}
}

// TestFractionalGPUTaskGoesToFullestDeviceThatFits checks that the choice of device does not depend
// on the value of the capacity that remains.
func TestFractionalGPUTaskGoesToFullestDeviceThatFits(t *testing.T) {
	small, large := packing.TaskShape{CPU: 1000, GPUs: 1, Share: 300, Models: packing.AllModels}, packing.TaskShape{CPU: 1000, GPUs: 1, Share: 600, Models: packing.AllModels}
	n := packing.Node{CPU: 64_000, Free: []int32{700, 600, 200, 1000}}
	var mix packing.WorkloadMix
	mix.RecordArrivals(small, 1)
	mix.RecordArrivals(large, 100)
	prices := packing.ComputePrices(&mix, packing.Fleet{{Name: "A", GPUs: 80, CPU: 640_000, Memory: 1}})
	if _, at := prices.LossAndDevice(&small, &n, nil); at != 1 {
		t.Errorf("LossAndDevice() chose device %d, want 1, the fullest device that fits", at)
	}
	if _, at := prices.LossAndDevice(&small, &n, []bool{true, false, true, true}); at != 0 {
		t.Errorf("LossAndDevice() chose device %d, want 0, the fullest allowed device", at)
	}
}

// TestAllNodesHaveEqualPackingCostWithoutHistory checks that all placements are equally good before
// any task has arrived, also in a fleet without GPUs.
func TestAllNodesHaveEqualPackingCostWithoutHistory(t *testing.T) {
	for _, fleet := range []packing.Fleet{nil, {{Name: "A", GPUs: 8, CPU: 64_000}}, {{Name: "A"}}} {
		prices := packing.ComputePrices(&packing.WorkloadMix{}, fleet)
		s := packing.TaskShape{CPU: 1000, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}
		a, _ := prices.LossAndDevice(&s, &packing.Node{CPU: 2000, Free: []int32{1000}}, nil)
		b, _ := prices.LossAndDevice(&s, &packing.Node{CPU: 64_000, Free: []int32{1000}}, nil)
		if a != b {
			t.Errorf("LossAndDevice() without workload history = %d and %d on two nodes, want equal losses", a, b)
		}
	}
}

// TestEachPackingCostTermPrefersIntendedNode has one case for each term of the loss function, in
// which only that term decides between two nodes.
func TestEachPackingCostTermPrefersIntendedNode(t *testing.T) {
	fleet := packing.Fleet{{Name: "common", GPUs: 100, CPU: 800_000, Memory: 1}, {Name: "scarce", GPUs: 10, CPU: 80_000, Memory: 1}}
	any := packing.TaskShape{CPU: 8000, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}
	half := packing.TaskShape{CPU: 4000, GPUs: 1, Share: 500, Models: packing.AllModels}
	odd := packing.TaskShape{CPU: 4000, GPUs: 1, Share: 300, Models: packing.AllModels}
	eight := packing.TaskShape{CPU: 64_000, GPUs: 8, Share: packing.WholeDeviceShare, Models: packing.AllModels}
	only := packing.TaskShape{CPU: 8000, GPUs: 1, Share: packing.WholeDeviceShare, Models: 2}
	learn := func(departures int, shapes ...packing.TaskShape) *packing.Prices {
		var m packing.WorkloadMix
		for _, s := range shapes {
			m.RecordArrivals(s, 100)
		}
		m.RecordDepartures(departures)
		return packing.ComputePrices(&m, fleet)
	}
	node := func(model int, cpu int64, free ...int32) *packing.Node {
		return &packing.Node{Model: model, CPU: cpu, Free: free}
	}
	for _, c := range []struct {
		name         string
		prices       *packing.Prices
		task         *packing.TaskShape
		better, than *packing.Node
	}{
		{"spare the model that others must have", learn(0, any, only), &any, node(0, 8000, 1000), node(1, 8000, 1000)},
		{"a device that lacks CPU is lost, so leave CPU to the others", learn(0, any), &any, node(0, 16_000, 1000, 1000), node(0, 15_000, 1000, 1000)},
		{"a task without devices does not take the CPU of idle ones", learn(0, any), &packing.TaskShape{CPU: 4000, Models: packing.AllModels},
			node(0, 64_000, 0, 0), node(0, 16_000, 1000, 1000)},
		{"a rest that fits what comes is better used by it", learn(0, half), &half, node(0, 64_000, 500, 0), node(0, 64_000, 700, 0)},
		{"the rest that a task leaves should fit another", learn(0, half, odd, odd), &odd, node(0, 64_000, 300, 0), node(0, 64_000, 500, 0)},
		{"where tasks come and go, nodes are kept whole", learn(300, any, eight), &any,
			node(0, 64_000, 0, 0, 0, 1000, 1000, 1000, 1000, 1000), node(0, 64_000, 1000, 1000, 1000, 1000, 1000, 1000, 1000, 1000)},
	} {
		good, _ := c.prices.LossAndDevice(c.task, c.better, nil)
		bad, _ := c.prices.LossAndDevice(c.task, c.than, nil)
		if good >= bad {
			t.Errorf("%s: LossAndDevice() = %d on the intended node, want less than the %d on the other node", c.name, good, bad)
		}
	}
	// The cost of using an idle node grows with task turnover.
	costOfIdleNode := func(p *packing.Prices) int64 {
		part, _ := p.LossAndDevice(&any, node(0, 64_000, 0, 0, 0, 1000, 1000, 1000, 1000, 1000), nil)
		full, _ := p.LossAndDevice(&any, node(0, 64_000, 1000, 1000, 1000, 1000, 1000, 1000, 1000, 1000), nil)
		return full - part
	}
	if filling, churning := costOfIdleNode(learn(0, any, eight)), costOfIdleNode(learn(300, any, eight)); churning < filling+packing.DeviceValue/2 {
		t.Errorf("the cost of using an idle node = %d without turnover and %d with turnover, want at least half a GPU more with turnover", filling, churning)
	}
}

func TestPackingCostCalculationDoesNotAllocateMemory(t *testing.T) {
	var mix packing.WorkloadMix
	s := packing.TaskShape{CPU: 4000, GPUs: 1, Share: 500, Models: packing.AllModels}
	mix.RecordArrivals(s, 100)
	prices := packing.ComputePrices(&mix, packing.Fleet{{Name: "A", GPUs: 8, CPU: 64_000, Memory: 1}})
	n := packing.Node{CPU: 64_000, Free: []int32{1000, 500, 300, 1000, 0, 0, 1000, 1000}}
	if got := testing.AllocsPerRun(100, func() { prices.LossAndDevice(&s, &n, nil) }); got != 0 {
		t.Errorf("LossAndDevice() made %v allocations, want 0", got)
	}
}

func BenchmarkBestShared(b *testing.B) {
	var mix packing.WorkloadMix
	s := packing.TaskShape{CPU: 4000, GPUs: 1, Share: 300, Models: packing.AllModels}
	mix.RecordArrivals(s, 100)
	prices := packing.ComputePrices(&mix, packing.Fleet{{Name: "A", GPUs: 8, CPU: 64_000, Memory: 1}})
	n := packing.Node{CPU: 64_000, Free: []int32{1000, 500, 300, 1000, 700, 0, 1000, 1000}}
	b.ReportAllocs()
	for b.Loop() {
		prices.LossAndDevice(&s, &n, nil)
	}
}
