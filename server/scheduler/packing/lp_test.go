package packing

import (
	"math"
	"testing"

	"pgregory.net/rapid"
)

// bruteForceOptimum solves the linear program by brute force. It returns the highest value over all
// vertices, which it finds by solving for every choice of n tight constraints.
func bruteForceOptimum(columns []lpColumn, supply []float64) float64 {
	n, rows := len(columns), len(supply)
	// The constraints are the supply rows, followed by x_j >= 0.
	coefficient := func(constraint, variable int) float64 {
		if constraint >= rows {
			if constraint-rows == variable {
				return 1
			}
			return 0
		}
		for k, row := range columns[variable].rows {
			if int(row) == constraint {
				return columns[variable].uses[k]
			}
		}
		return 0
	}
	best := 0.0
	var choose func(from int, tight []int)
	choose = func(from int, tight []int) {
		if len(tight) == n {
			m := make([][]float64, n)
			for i, c := range tight {
				m[i] = make([]float64, n+1)
				for j := range n {
					m[i][j] = coefficient(c, j)
				}
				if c < rows {
					m[i][n] = supply[c]
				}
			}
			if x, ok := solveLinearSystem(m); ok && isFeasible(columns, supply, x) {
				value := 0.0
				for j := range x {
					value += x[j] * columns[j].worth
				}
				best = max(best, value)
			}
			return
		}
		for c := from; c < rows+n; c++ {
			choose(c+1, append(tight, c))
		}
	}
	choose(0, nil)
	return best
}

func solveLinearSystem(m [][]float64) ([]float64, bool) {
	n := len(m)
	for c := range n {
		p := c
		for i := c; i < n; i++ {
			if math.Abs(m[i][c]) > math.Abs(m[p][c]) {
				p = i
			}
		}
		if math.Abs(m[p][c]) < 1e-9 {
			return nil, false
		}
		m[c], m[p] = m[p], m[c]
		for i := range n {
			if i != c {
				f := m[i][c] / m[c][c]
				for k := c; k <= n; k++ {
					m[i][k] -= f * m[c][k]
				}
			}
		}
	}
	x := make([]float64, n)
	for i := range n {
		x[i] = m[i][n] / m[i][i]
	}
	return x, true
}

func isFeasible(columns []lpColumn, supply, x []float64) bool {
	used := make([]float64, len(supply))
	for j := range x {
		if x[j] < -1e-9 {
			return false
		}
		for k, row := range columns[j].rows {
			used[row] += x[j] * columns[j].uses[k]
		}
	}
	for i := range supply {
		if used[i] > supply[i]+1e-7 {
			return false
		}
	}
	return true
}

// TestSimplexMatchesBruteForceOptimum compares the solver with an enumeration of all vertices. Many
// supplies are equal, so that ratios tie and vertices are degenerate.
func TestSimplexMatchesBruteForceOptimum(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rows := rapid.IntRange(1, 4).Draw(t, "rows")
		supply := make([]float64, rows)
		for i := range supply {
			supply[i] = float64(rapid.SampledFrom([]int{1, 1, 2, 5}).Draw(t, "supply"))
		}
		x := newSimplexSolver(supply)
		for range rapid.IntRange(1, 4).Draw(t, "columns") {
			c := lpColumn{worth: float64(rapid.IntRange(-1, 6).Draw(t, "worth"))}
			for i := range rows {
				if u := rapid.IntRange(0, 3).Draw(t, "use"); u > 0 {
					c.rows, c.uses = append(c.rows, int32(i)), append(c.uses, float64(u))
				}
			}
			if len(c.rows) > 0 {
				x.pool = append(x.pool, c)
			}
		}
		for at := x.pickEnteringColumn(); at != -1; at = x.pickEnteringColumn() {
			if !x.pivotOn(at) || x.pivots > 1000 {
				t.Fatalf("the simplex solver stopped without an optimum after %d pivots, want an optimum within 1000", x.pivots)
			}
		}
		if want := bruteForceOptimum(x.pool, supply); math.Abs(x.value-want) > 1e-6 {
			t.Fatalf("simplex value = %v, want the brute-force optimum %v", x.value, want)
		}
		// The dual solution proves optimality: it is feasible, and its price for the supplies
		// equals the primal value.
		priced := 0.0
		for i := range supply {
			if x.dual[i] < -1e-6 {
				t.Fatalf("dual solution = %v, want non-negative values", x.dual)
			}
			priced += x.dual[i] * supply[i]
		}
		for i := range x.pool {
			if gain := x.reducedCost(&x.pool[i]); gain > 1e-6 {
				t.Fatalf("reducedCost() of column %d at the optimum = %v, want at most 0", i, gain)
			}
		}
		if math.Abs(priced-x.value) > 1e-6 {
			t.Fatalf("dual value = %v, want the primal value %v", priced, x.value)
		}
	})
}

// TestLinearProgramBoundIsAtLeastBestIntegerPacking checks that no packing of whole tasks on one
// node allocates more than the LP bound. If all tasks fit, the bound must equal the demand.
func TestLinearProgramBoundIsAtLeastBestIntegerPacking(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		devices := rapid.IntRange(1, 3).Draw(t, "devices")
		cpu := int64(rapid.IntRange(1, 12).Draw(t, "cpu")) * 1000
		fleet := Fleet{{Name: "A", GPUs: int64(devices), CPU: cpu, Memory: 100}}
		var tasks []ShapeCount
		var each []TaskShape
		demand := 0.0
		for range rapid.IntRange(1, 5).Draw(t, "tasks") {
			s := TaskShape{CPU: int64(rapid.IntRange(0, 4).Draw(t, "task cpu")) * 1000, GPUs: 1, Models: AllModels,
				Share: int32(rapid.SampledFrom([]int{200, 330, 470, 530, 700, 1000}).Draw(t, "share"))}
			if s.Share == WholeDeviceShare {
				s.GPUs = int32(rapid.IntRange(1, 2).Draw(t, "gpus"))
			}
			tasks = append(tasks, ShapeCount{Shape: s, Tasks: 1})
			each = append(each, s)
			demand += float64(s.TotalShare()) / WholeDeviceShare
		}
		bound, ok := AllocationUpperBound(tasks, fleet)
		if !ok {
			t.Fatal("AllocationUpperBound() found no optimum, want one")
		}
		free := make([]int32, devices)
		for i := range free {
			free[i] = WholeDeviceShare
		}
		highest := bruteForceBestPacking(each, free, cpu)
		if bound < highest-1e-6 || bound > min(demand, float64(devices))+1e-6 {
			t.Fatalf("AllocationUpperBound() = %v, want at least the best packing %v and at most the demand %v and the %d devices", bound, highest, demand, devices)
		}
	})
}

// bruteForceBestPacking returns the largest possible allocation, found by exhaustive search.
func bruteForceBestPacking(tasks []TaskShape, free []int32, cpu int64) float64 {
	if len(tasks) == 0 {
		return 0
	}
	s, best := &tasks[0], bruteForceBestPacking(tasks[1:], free, cpu)
	if s.CPU > cpu {
		return best
	}
	var place func(from int, left int32)
	place = func(from int, left int32) {
		if left == 0 {
			best = max(best, float64(s.TotalShare())/WholeDeviceShare+bruteForceBestPacking(tasks[1:], free, cpu-s.CPU))
			return
		}
		for i := from; i < len(free); i++ {
			if free[i] >= s.Share {
				free[i] -= s.Share
				place(i+1, left-1)
				free[i] += s.Share
			}
		}
	}
	place(0, s.GPUs)
	return best
}

// TestFreeGPUFractionIsWorthMoreWhenLargerOrCombined checks that a larger free share of a GPU is
// never worth less, and that two free shares are never worth more apart than combined.
func TestFreeGPUFractionIsWorthMoreWhenLargerOrCombined(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var mix WorkloadMix
		for range rapid.IntRange(1, 6).Draw(t, "shapes") {
			mix.RecordArrivals(TaskShape{CPU: 1000, GPUs: 1, Share: int32(rapid.SampledFrom([]int{100, 125, 250, 330, 470, 650, 1000}).Draw(t, "share")),
				Models: AllModels}, rapid.IntRange(1, 9).Draw(t, "tasks"))
		}
		p := ComputePrices(&mix, Fleet{{Name: "A", GPUs: 100, CPU: int64(rapid.IntRange(50, 400).Draw(t, "cpu")) * 1000, Memory: 100}})
		v := p.residualValues[0]
		a := rapid.IntRange(0, WholeDeviceShare).Draw(t, "a")
		b := rapid.IntRange(0, WholeDeviceShare-a).Draw(t, "b")
		if v[a] > v[a+b] || v[a]+v[b] > v[a+b]+2 || v[a] < 0 || v[WholeDeviceShare] > DeviceValue+1 {
			t.Fatalf("free shares %d and %d have values %d and %d, %d combined and %d for a whole GPU, want the combined value to be at least their sum and a GPU at most DeviceValue", a, b, v[a], v[b], v[a+b], v[WholeDeviceShare])
		}
	})
}

// TestScarcityPricesBalanceDemandAcrossGPUModels checks that demand for a set of GPU models is
// spread so that no shift within the set would lower the highest load.
func TestScarcityPricesBalanceDemandAcrossGPUModels(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fleet := Fleet{{GPUs: int64(rapid.IntRange(1, 50).Draw(t, "A"))}, {GPUs: int64(rapid.IntRange(1, 50).Draw(t, "B"))}, {GPUs: int64(rapid.IntRange(1, 50).Draw(t, "C"))}}
		shapes := []weightedShape{{TaskShape{GPUs: 1, Share: WholeDeviceShare, Models: 3}, 0.2}, {TaskShape{GPUs: 1, Share: WholeDeviceShare, Models: 6}, 0.3}, {TaskShape{GPUs: 1, Share: WholeDeviceShare, Models: AllModels}, 0.5}}
		price := scarcityPrices(shapes, 1e6, fleet)
		sum := 0.0
		for m := range price {
			sum += price[m] * float64(fleet[m].GPUs)
			if price[m] < 0 || price[m] > 1 {
				t.Fatalf("scarcityPrices() = %v, want prices from 0 to 1", price)
			}
		}
		if want := 0.5 * fleet.totalDevices(); sum > want*1.0001+1e-3 {
			t.Fatalf("scarcityPrices() = %v with a total load of %v, want at most the demand %v", price, sum, want)
		}
		// Both restricted shapes accept model B, so B cannot cost more than both A and C.
		if price[1] > price[0]+1e-3 && price[1] > price[2]+1e-3 && price[1] > 1e-3 {
			t.Fatalf("scarcityPrices() = %v for fleet %v, want model B no more expensive than both A and C", price, fleet)
		}
	})
}

func BenchmarkLearn(b *testing.B) {
	var mix WorkloadMix
	for i := range 300 {
		s := TaskShape{CPU: int64(1+i%17) * 1000, Memory: int64(i % 40), GPUs: 1, Share: int32(100 + i*37%90*10), Models: AllModels}
		if i%3 == 0 {
			s.Models = ModelSet(1 + i%60)
		}
		if i%5 == 0 {
			s.Share = WholeDeviceShare
			s.GPUs = 1 << (i % 4)
		}
		mix.RecordArrivals(s, 1+i%13)
	}
	fleet := Fleet{}
	for m := range 7 {
		n := int64(100 * (m + 1))
		fleet = append(fleet, ModelCapacity{GPUs: n, CPU: n * 12_000, Memory: n * 64})
	}
	for b.Loop() {
		ComputePrices(&mix, fleet)
	}
}
