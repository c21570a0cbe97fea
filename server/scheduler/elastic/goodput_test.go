package elastic

import (
	"math"
	"reflect"
	"testing"

	"pgregory.net/rapid"
)

var adaptiveLimits = JobLimits{MinGPUs: 1, MinBatch: 128, MaxBatch: 4096, MinLocalBatch: 32, MaxLocalBatch: 1024}

// typicalModel models a job that scales well within a node and less well across nodes.
var typicalModel = ThroughputModel{GradBase: 0.02, GradSample: 0.0005, SyncBase: 0.02, SyncMore: 0.001, AcrossBase: 0.06, AcrossMore: 0.001, Gamma: 1.5}

func newFittedProfile(t ThroughputModel) ThroughputProfile {
	var p ThroughputProfile
	for _, c := range [][3]int{{1, 1, 64}, {1, 1, 128}, {1, 2, 64}, {1, 4, 64}, {1, 4, 128}, {2, 8, 64}, {4, 16, 64}, {4, 16, 128}} {
		p = p.Observe(exactObservation(t, c[0], c[1], c[2]))
	}
	return p
}

// TestChosenBatchSizeIsCloseToExhaustiveSearchOptimum compares BestBatchSplit with the best result
// over every total batch size.
func TestChosenBatchSizeIsCloseToExhaustiveSearchOptimum(t *testing.T) {
	p := newFittedProfile(typicalModel)
	rapid.Check(t, func(t *rapid.T) {
		noise := GradientNoise{Sqr: 1, Var: math.Exp(rapid.Float64Range(-2, 6).Draw(t, "log noise"))}
		gpus := rapid.SampledFrom([]int{1, 2, 3, 4, 8, 12, 16}).Draw(t, "gpus")
		nodes := (gpus + 3) / 4
		s, rate, ok := BestBatchSplit(&p, noise, adaptiveLimits, nodes, gpus)
		if !ok || s.Local < adaptiveLimits.MinLocalBatch || s.Local > adaptiveLimits.MaxLocalBatch || s.TotalBatch(gpus) > adaptiveLimits.MaxBatch {
			t.Fatalf("BestBatchSplit() = %+v on %d GPUs, want a split within the job's limits", s, gpus)
		}
		all := batchSearch{profile: &p, noise: noise, lim: adaptiveLimits, gpus: gpus, sync: p.Fit.syncTime(nodes, gpus), slowdown: p.measuredSlowdown(nodes, gpus)}
		for total := max(adaptiveLimits.MinBatch, adaptiveLimits.MinLocalBatch*gpus); total <= adaptiveLimits.MaxBatch; total++ {
			all.tryBatchSize(total)
		}
		if rate < 0.97*all.bestGoodput {
			t.Fatalf("BestBatchSplit() for %d GPUs and noise %v = %+v with goodput %.3f, want within 3%% of %+v with %.3f", gpus, noise, s, rate, all.best, all.bestGoodput)
		}
	})
}

func TestBatchSizeGrowsWithGradientNoise(t *testing.T) {
	p := newFittedProfile(typicalModel)
	last := 0
	for _, v := range []float64{0.1, 1, 10, 100, 1000} {
		s, _, _ := BestBatchSplit(&p, GradientNoise{Sqr: 1, Var: v}, adaptiveLimits, 4, 16)
		if s.TotalBatch(16) < last {
			t.Errorf("BestBatchSplit() with noise %v chose batch %d, want at least the %d chosen with less noise", v, s.TotalBatch(16), last)
		}
		last = s.TotalBatch(16)
	}
	if s, _, _ := BestBatchSplit(&p, GradientNoise{}, adaptiveLimits, 4, 16); s.TotalBatch(16) != 512 {
		t.Errorf("BestBatchSplit() without noise chose batch %d, want 512, the smallest for 16 GPUs", s.TotalBatch(16))
	}
}

func TestTotalBatchIsSplitAcrossGPUsWithinLimits(t *testing.T) {
	bert := JobLimits{MinBatch: 12, MaxBatch: 384, MinLocalBatch: 4, MaxLocalBatch: 12}
	for _, c := range []struct {
		name        string
		lim         JobLimits
		total, gpus int
		want        BatchSplit
		ok          bool
	}{
		{"accumulates and stays below the largest batch", bert, 384, 6, BatchSplit{10, 5}, true},
		{"as it comes", adaptiveLimits, 2048, 6, BatchSplit{342, 0}, true},
		{"one GPU accumulates above the initial batch", adaptiveLimits, 256, 1, BatchSplit{128, 1}, true},
		{"one GPU at the initial batch", adaptiveLimits, 128, 1, BatchSplit{128, 0}, true},
		{"too many GPUs for the batch", bert, 12, 4, BatchSplit{3, 0}, false},
	} {
		if got, ok := splitBatch(c.total, c.gpus, c.lim); got != c.want || ok != c.ok {
			t.Errorf("%s: splitBatch(%d, %d GPUs) = %+v, %v, want %+v, %v", c.name, c.total, c.gpus, got, ok, c.want, c.ok)
		}
	}
}

func TestCandidateGPUCountsRespectNodeSizesAndJobLimits(t *testing.T) {
	for _, c := range []struct {
		per, nodes int
		lim        JobLimits
		want       []int
	}{
		{4, 4, JobLimits{MinGPUs: 1}, []int{1, 2, 3, 4, 8, 12, 16}},
		{8, 2, JobLimits{MinGPUs: 2, MaxGPUs: 8}, []int{2, 3, 4, 5, 6, 7, 8}},
		{4, 4, JobLimits{MinGPUs: 6, MaxGPUs: 12}, []int{8, 12}},
		{4, 1, JobLimits{MinGPUs: 6}, nil},
	} {
		if got := candidateGPUCounts(c.per, c.nodes, c.lim); !reflect.DeepEqual(got, c.want) {
			t.Errorf("candidateGPUCounts() for %d nodes with %d GPUs and limits %+v = %v, want %v", c.nodes, c.per, c.lim, got, c.want)
		}
	}
}

// TestSpeedCurveOfFixedBatchJobFollowsMeasuredStepTimes builds the speed curve of a job that
// reports only its step times.
func TestSpeedCurveOfFixedBatchJobFollowsMeasuredStepTimes(t *testing.T) {
	lim := FixedBatchLimits(2, 8)
	var p ThroughputProfile
	p = p.Observe(FixedBatchObservation(1, 2, 1.0))
	c := NewSpeedCurve(&p, GradientNoise{}, lim, 8, 1)
	if len(c.Sizes) != 7 || c.Unmeasured {
		t.Fatalf("NewSpeedCurve() for 2 to 8 GPUs = %+v, want a measured curve with 7 sizes", c)
	}
	if two, eight := c.pointForGPUs(2).Speed, c.pointForGPUs(8).Speed; math.Abs(two-1) > 0.01 || eight < 1.2 || eight > 4 {
		t.Errorf("after a 1 s step on 2 GPUs, the curve predicts %.2f steps/s on 2 GPUs and %.2f on 8, want 1 and 1.2 to 4", two, eight)
	}
	p = p.Observe(FixedBatchObservation(1, 4, 0.55)).Observe(FixedBatchObservation(1, 8, 0.5))
	c = NewSpeedCurve(&p, GradientNoise{}, lim, 8, 1)
	for gpus, want := range map[int]float64{2: 1, 4: 1 / 0.55, 8: 2} {
		if got := c.pointForGPUs(gpus).Speed; math.Abs(got-want) > 0.01*want {
			t.Errorf("predicted speed at %d GPUs = %.3f steps/s, want the measured %.3f", gpus, got, want)
		}
	}
	if c.pointForGPUs(6).Speed < c.pointForGPUs(4).Speed*0.95 || c.pointForGPUs(6).Speed > c.pointForGPUs(8).Speed*1.2 {
		t.Errorf("predicted speed at 6 GPUs = %.3f steps/s, want roughly between %.3f (4 GPUs) and %.3f (8 GPUs)", c.pointForGPUs(6).Speed, c.pointForGPUs(4).Speed, c.pointForGPUs(8).Speed)
	}
}

func TestRemainingStepsAreEstimatedFromProgress(t *testing.T) {
	for _, c := range []struct {
		done, total, began float64
		epoch, epochs      int
		want               float64
	}{
		{30, 100, 0, 0, 0, 70},
		{130, 100, 0, 0, 0, 0},
		{25, 0, 20, 2, 10, 75},
		{5, 0, 0, 0, 10, 95},
		{5, 0, 0, 0, 0, -1},
	} {
		if got := EstimateRemainingSteps(c.done, c.total, c.began, c.epoch, c.epochs); got != c.want {
			t.Errorf("EstimateRemainingSteps(%+v) = %v, want %v", c, got, c.want)
		}
	}
}
