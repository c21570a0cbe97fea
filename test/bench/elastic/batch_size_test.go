package main

import (
	"math"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/elastic"
)

var adaptiveLimits = batchLimits{MinBatch: 128, MaxBatch: 4096, MinLocalBatch: 32, MaxLocalBatch: 1024}

// typicalProfile returns the profile of a job that scales well within a node and less well across nodes.
func typicalProfile() elastic.ThroughputProfile {
	p := elastic.ThroughputProfile{Fit: elastic.ThroughputModel{
		GradBase: 0.02, GradSample: 0.0005, SyncBase: 0.02, SyncMore: 0.001, AcrossBase: 0.06, AcrossMore: 0.001, Gamma: 1.5}}
	_, stepS := p.PredictTimes(1, 1, 64)
	p.Observations = []elastic.Observation{{Nodes: 1, GPUs: 1, Local: 64, StepS: stepS}}
	return p
}

// TestChosenBatchSizeIsCloseToExhaustiveSearchOptimum compares bestBatchSplit with the best result
// over every total batch size.
func TestChosenBatchSizeIsCloseToExhaustiveSearchOptimum(t *testing.T) {
	p := typicalProfile()
	rapid.Check(t, func(t *rapid.T) {
		noise := noiseEstimate{Sqr: 1, Var: math.Exp(rapid.Float64Range(-2, 6).Draw(t, "log noise"))}
		gpus := rapid.SampledFrom([]int{1, 2, 3, 4, 8, 12, 16}).Draw(t, "gpus")
		nodes := (gpus + 3) / 4
		s, rate, ok := bestBatchSplit(&p, noise, adaptiveLimits, nodes, gpus)
		if !ok || s.Local < adaptiveLimits.MinLocalBatch || s.Local > adaptiveLimits.MaxLocalBatch || s.TotalBatch(gpus) > adaptiveLimits.MaxBatch {
			t.Fatalf("bestBatchSplit() = %+v on %d GPUs, want a split within the job's limits", s, gpus)
		}
		all := batchSearch{profile: &p, noise: noise, lim: adaptiveLimits, gpus: gpus, nodes: nodes}
		for total := max(adaptiveLimits.MinBatch, adaptiveLimits.MinLocalBatch*gpus); total <= adaptiveLimits.MaxBatch; total++ {
			all.tryBatchSize(total)
		}
		if rate < 0.97*all.bestGoodput {
			t.Fatalf("bestBatchSplit() for %d GPUs and noise %v = %+v with goodput %.3f, want within 3%% of %+v with %.3f", gpus, noise,
				s, rate, all.best, all.bestGoodput)
		}
	})
}

func TestBatchSizeGrowsWithGradientNoise(t *testing.T) {
	p := typicalProfile()
	last := 0
	for _, v := range []float64{0.1, 1, 10, 100, 1000} {
		s, _, _ := bestBatchSplit(&p, noiseEstimate{Sqr: 1, Var: v}, adaptiveLimits, 4, 16)
		if s.TotalBatch(16) < last {
			t.Errorf("bestBatchSplit() with noise %v chose batch %d, want at least the %d chosen with less noise", v, s.TotalBatch(16),
				last)
		}
		last = s.TotalBatch(16)
	}
	if s, _, _ := bestBatchSplit(&p, noiseEstimate{}, adaptiveLimits, 4, 16); s.TotalBatch(16) != 512 {
		t.Errorf("bestBatchSplit() without noise chose batch %d, want 512, the smallest for 16 GPUs", s.TotalBatch(16))
	}
}

func TestTotalBatchIsSplitAcrossGPUsWithinLimits(t *testing.T) {
	bert := batchLimits{MinBatch: 12, MaxBatch: 384, MinLocalBatch: 4, MaxLocalBatch: 12}
	for _, c := range []struct {
		name        string
		lim         batchLimits
		total, gpus int
		want        batchSplit
		ok          bool
	}{
		{"accumulates and stays below the largest batch", bert, 384, 6, batchSplit{10, 5}, true},
		{"as it comes", adaptiveLimits, 2048, 6, batchSplit{342, 0}, true},
		{"one GPU accumulates above the initial batch", adaptiveLimits, 256, 1, batchSplit{128, 1}, true},
		{"one GPU at the initial batch", adaptiveLimits, 128, 1, batchSplit{128, 0}, true},
		{"too many GPUs for the batch", bert, 12, 4, batchSplit{3, 0}, false},
	} {
		if got, ok := splitBatch(c.total, c.gpus, c.lim); got != c.want || ok != c.ok {
			t.Errorf("%s: splitBatch(%d, %d GPUs) = %+v, %v, want %+v, %v", c.name, c.total, c.gpus, got, ok, c.want, c.ok)
		}
	}
}
