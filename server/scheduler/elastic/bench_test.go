package elastic

import (
	"fmt"
	"math"
	"testing"
)

// BenchmarkDecide measures AllocateGPUs for n jobs on n nodes with eight GPUs each. Half of the
// jobs are new.
func BenchmarkDecide(b *testing.B) {
	for _, n := range []int{16, 100, 1000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			nodes := uniformNodes(n, 8)
			p := newFittedProfile(typicalModel)
			jobs := make([]Job, n)
			for i := range jobs {
				c := NewSpeedCurve(&p, JobLimits{MinGPUs: 1}, 8, n)
				jobs[i] = Job{ID: fmt.Sprintf("%05d", i), Curve: c, RemainingSteps: 1000 * math.Exp(float64(i%7)), PeakGPUs: 16, RestartS: 30}
			}
			jobs = applyAllocations(jobs, AllocateGPUs(jobs[:n/2], nodes, DefaultPolicy()), 0)
			for b.Loop() {
				AllocateGPUs(jobs, nodes, DefaultPolicy())
			}
		})
	}
}

// BenchmarkObserve measures the cost to record a new configuration and refit the throughput model.
func BenchmarkObserve(b *testing.B) {
	p := newFittedProfile(typicalModel)
	for b.Loop() {
		p.Observe(exactObservation(typicalModel, 3, 12, 64))
	}
}

// BenchmarkCurve measures NewSpeedCurve for all job sizes on 16 nodes with four GPUs each.
func BenchmarkCurve(b *testing.B) {
	p := newFittedProfile(typicalModel)
	for b.Loop() {
		NewSpeedCurve(&p, JobLimits{MinGPUs: 1}, 4, 16)
	}
}
