package predict

import (
	"math"
	"slices"
)

// RuntimeDistribution is a discrete distribution of run times in milliseconds. The values are in
// ascending order.
type RuntimeDistribution struct {
	values  []float64
	weights []float64
	total   float64
	ageMS   float64 // time that the job has already run
	Jobs    int     // number of finished jobs in the narrowest group with history
}

// tailPoints is the number of points that approximate the Pareto tail.
const tailPoints = 8

// DistributionGivenAge returns the run-time distribution of a job with key k that is still running
// after ageMS.
//
// The distribution mixes the groups of k from narrowest to widest. At each level, all wider levels
// together count as priorWeight jobs, so a few runs of the same job soon dominate.
//
// A job that has outlived nearly all known runs gets the Pareto tail P(T > t | T > a) = a/t, whose
// median remaining time equals the age (Harchol-Balter and Downey, "Exploiting Process Lifetime
// Distributions for Dynamic Load Balancing", TOCS 1997).
func (h *RuntimeHistory) DistributionGivenAge(k JobKey, ageMS int64) RuntimeDistribution {
	var chain [numLevels]*runtimeGroup
	d := RuntimeDistribution{ageMS: float64(max(ageMS, 0))}
	for i, key := range k.fallbackKeys() {
		if group, ok := h.groups.Peek(key); ok {
			chain[i] = group
			if d.Jobs == 0 {
				d.Jobs = group.n
			}
		}
	}
	if d.Jobs == 0 {
		return d
	}
	capacity := 0
	for _, g := range chain {
		if g != nil {
			capacity += len(g.sorted)
		}
	}
	d.values, d.weights = make([]float64, 0, capacity), make([]float64, 0, capacity)
	d.mergeLevels(chain, levelWeights(chain))
	d.addParetoTail()
	return d
}

// levelWeights returns the weight of a single run at each level.
func levelWeights(chain [numLevels]*runtimeGroup) [numLevels]float64 {
	var out [numLevels]float64
	left := 1.0 // fraction of the total weight left for this level and wider levels
	scale := 0.0
	for i, g := range chain {
		if g == nil {
			continue
		}
		n := float64(len(g.sorted))
		if scale == 0 {
			scale = n + priorWeight // total weight, in jobs
		}
		own := left * n / (n + priorWeight)
		if isWidestKnownLevel(chain, i) {
			own = left
		}
		out[i] = scale * own / n
		left -= own
	}
	return out
}

func isWidestKnownLevel(chain [numLevels]*runtimeGroup, i int) bool {
	for _, g := range chain[i+1:] {
		if g != nil {
			return false
		}
	}
	return true
}

// mergeLevels merges the runs that are longer than d.ageMS from all levels into d, in ascending
// order.
func (d *RuntimeDistribution) mergeLevels(chain [numLevels]*runtimeGroup, weight [numLevels]float64) {
	var left [numLevels][]int64
	for i, g := range chain {
		if g == nil {
			continue
		}
		left[i] = g.sorted
		if d.ageMS > 0 {
			first, _ := slices.BinarySearch(g.sorted, int64(d.ageMS)+1)
			left[i] = g.sorted[first:]
		}
	}
	for {
		best, shortest := -1, int64(math.MaxInt64)
		for i, runs := range left {
			if len(runs) > 0 && (best < 0 || runs[0] < shortest) {
				best, shortest = i, runs[0]
			}
		}
		if best < 0 {
			return
		}
		d.values = append(d.values, float64(shortest))
		d.weights = append(d.weights, weight[best])
		d.total += weight[best]
		left[best] = left[best][1:]
	}
}

// addParetoTail adds a Pareto tail if the remaining runs weigh less than one job. The tail gets the
// missing weight.
func (d *RuntimeDistribution) addParetoTail() {
	missing := 1 - d.total
	if missing <= 0 || d.ageMS <= 0 {
		return
	}
	known := *d
	d.values, d.weights, d.total = nil, nil, 1
	i := 0
	for p := range tailPoints {
		v := d.ageMS / (1 - (float64(p)+0.5)/tailPoints)
		for i < len(known.values) && known.values[i] <= v {
			d.values, d.weights = append(d.values, known.values[i]), append(d.weights, known.weights[i])
			i++
		}
		d.values, d.weights = append(d.values, v), append(d.weights, missing/tailPoints)
	}
	d.values, d.weights = append(d.values, known.values[i:]...), append(d.weights, known.weights[i:]...)
}

// Quantile returns the q-quantile of the run time in milliseconds, for q from 0 to 1. It returns 0
// for an empty distribution.
func (d RuntimeDistribution) Quantile(q float64) float64 {
	sum := 0.0
	for i, v := range d.values {
		sum += d.weights[i]
		if sum >= q*d.total*(1-1e-12) {
			return v
		}
	}
	if n := len(d.values); n > 0 {
		return d.values[n-1]
	}
	return 0
}
