package packing_test

import (
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/packing"
)

// drawShape generates a realistic task request.
func drawShape(t *rapid.T, models int) packing.TaskShape {
	s := packing.TaskShape{CPU: int64(rapid.IntRange(0, 40).Draw(t, "cpu")) * 500, Memory: int64(rapid.IntRange(0, 64).Draw(t, "memory")),
		GPUs: int32(rapid.SampledFrom([]int{0, 1, 1, 1, 2, 4, 8}).Draw(t, "gpus")), Models: packing.AllModels}
	switch {
	case s.GPUs == 1 && rapid.Bool().Draw(t, "shared"):
		s.Share = int32(rapid.SampledFrom([]int{100, 125, 250, 333, 460, 500, 650, 810}).Draw(t, "share"))
	case s.GPUs == 2 && rapid.Bool().Draw(t, "several shares"):
		s.Share = 400
	case s.GPUs > 0:
		s.Share = packing.WholeDeviceShare
	}
	if s.GPUs > 0 && rapid.Bool().Draw(t, "restricted") {
		s.Models = packing.ModelSet(rapid.IntRange(1, 1<<models-1).Draw(t, "models"))
	}
	return s
}

func TestWorkloadStatisticsRefreshAtGrowingIntervals(t *testing.T) {
	var m packing.WorkloadMix
	s := packing.TaskShape{CPU: 1000, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}
	if m.NeedsRefresh() {
		t.Error("NeedsRefresh() of an empty mix = true, want false")
	}
	fleet := packing.Fleet{{Name: "A", GPUs: 8, CPU: 64_000, Memory: 64}}
	var dues []uint64
	for range 200 {
		if m.RecordArrivals(s, 1); m.NeedsRefresh() {
			dues = append(dues, m.ArrivalCount())
			packing.ComputePrices(&m, fleet)
		}
	}
	want := []uint64{1, 11, 21, 31, 41, 51, 62, 75, 90, 108, 130, 156, 188}
	if len(dues) != len(want) {
		t.Fatalf("NeedsRefresh() was true at arrival counts %v, want %v", dues, want)
	}
	for i := range want {
		if dues[i] != want[i] {
			t.Fatalf("NeedsRefresh() was true at arrival counts %v, want %v", dues, want)
		}
	}
	m.RecordArrivals(s, 1_000_000)
	packing.ComputePrices(&m, fleet)
	m.RecordArrivals(s, packing.MaxArrivalsPerRefresh-1)
	if m.NeedsRefresh() {
		t.Error("NeedsRefresh() before MaxArrivalsPerRefresh more arrivals = true, want false")
	}
	if m.RecordArrivals(s, 1); !m.NeedsRefresh() {
		t.Error("NeedsRefresh() after MaxArrivalsPerRefresh more arrivals = false, want true")
	}
}

func TestTurnoverIsRatioOfTaskDeparturesToArrivals(t *testing.T) {
	var m packing.WorkloadMix
	s := packing.TaskShape{CPU: 1000}
	if m.Turnover() != 0 {
		t.Errorf("Turnover() of an empty mix = %v, want 0", m.Turnover())
	}
	m.RecordArrivals(s, 100)
	if m.Turnover() != 0 {
		t.Errorf("Turnover() without departures = %v, want 0", m.Turnover())
	}
	for range 20_000 {
		m.RecordArrivals(s, 1)
		m.RecordDepartures(1)
	}
	if got := m.Turnover(); got < 0.95 || got > 1 {
		t.Errorf("Turnover() with one departure per arrival = %v, want about 1", got)
	}
	for range 20_000 {
		m.RecordArrivals(s, 1)
	}
	if got := m.Turnover(); got > 0.01 {
		t.Errorf("Turnover() long after the last departure = %v, want at most 0.01", got)
	}
	m.RecordDepartures(-5)
	if m.Turnover() < 0 {
		t.Errorf("Turnover() after a negative departure count = %v, want at least 0", m.Turnover())
	}
}

func TestWorkloadStatisticsDiscountOldDemand(t *testing.T) {
	fleet := packing.Fleet{{Name: "A", GPUs: 1000, CPU: 8_000_000, Memory: 64_000}, {Name: "B", GPUs: 1000, CPU: 8_000_000, Memory: 64_000}}
	old := packing.TaskShape{CPU: 1000, GPUs: 1, Share: packing.WholeDeviceShare, Models: 1}
	young := packing.TaskShape{CPU: 1000, GPUs: 1, Share: packing.WholeDeviceShare, Models: 2}
	var m packing.WorkloadMix
	m.RecordArrivals(old, 10_000)
	p := packing.ComputePrices(&m, fleet)
	if p.Price[0] <= p.Price[1] {
		t.Fatalf("ComputePrices() = %v, want a higher price for the requested model 0", p.Price)
	}
	m.RecordArrivals(young, 5*packing.HalfLifeArrivals)
	p = packing.ComputePrices(&m, fleet)
	if p.Price[1] <= 10*p.Price[0] {
		t.Errorf("ComputePrices() five half-lives after demand moved = %v, want model 1 over 10 times as expensive as model 0", p.Price)
	}
}

// TestFullWorkloadHistoryKeepsFrequentTaskShapes records far more than MaxShapes task shapes, and
// checks that a frequent shape is not evicted.
func TestFullWorkloadHistoryKeepsFrequentTaskShapes(t *testing.T) {
	fleet := packing.Fleet{{Name: "A", GPUs: 100, CPU: 800_000, Memory: 6400}, {Name: "B", GPUs: 100, CPU: 800_000, Memory: 6400}}
	var m packing.WorkloadMix
	frequent := packing.TaskShape{CPU: 12_000, GPUs: 1, Share: packing.WholeDeviceShare, Models: 2}
	for i := range 5 * packing.MaxShapes {
		m.RecordArrivals(packing.TaskShape{CPU: int64(i) + 1, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}, 1)
		m.RecordArrivals(frequent, 1)
	}
	p := packing.ComputePrices(&m, fleet)
	if !p.Converged || p.Price[1] < 0.5 || p.Price[0] > 0.1 {
		t.Errorf("ComputePrices() = %v with converged = %v, want converged prices that reflect the frequent shape on model 1", p.Price, p.Converged)
	}
}
