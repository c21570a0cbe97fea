package main

import (
	"math"

	"llmos/server/scheduler/elastic"
)

// This file chooses the batch size of a job from its gradient noise, as the job itself would.

// batchLimits holds the batch sizes that a job accepts.
type batchLimits struct {
	MinBatch      int // initial total batch in samples, the unit of progress
	MaxBatch      int // largest total batch; equal to MinBatch for a fixed batch
	MinLocalBatch int // fewest samples per GPU and pass
	MaxLocalBatch int // most samples per GPU and pass, limited by GPU memory
}

// noiseEstimate holds the gradient statistics that a job reports at its current batch size (Pollux,
// OSDI'21, section 3.1). Sqr is the squared norm of the expected gradient. Var is the variance of
// the gradient over one initial batch. The zero value means unknown.
type noiseEstimate struct {
	Sqr float64
	Var float64
}

// bestBatchSplit chooses among numBatchCandidates geometrically spaced total batch sizes.
const (
	numBatchCandidates = 50
	batchStride        = 7 // stride of the coarse search; divides numBatchCandidates-1
)

// minStepSeconds keeps the speed of an unmeasured job finite.
const minStepSeconds = 1e-9

// batchSplit describes how one step processes its batch of GPUs * Local * (Accumulate+1) samples.
type batchSplit struct {
	Local      int // samples per GPU and pass
	Accumulate int // gradient accumulation passes before the synchronized pass
}

// TotalBatch returns the number of samples in one step on the given number of GPUs.
func (s batchSplit) TotalBatch(gpus int) int { return gpus * s.Local * (s.Accumulate + 1) }

// isValid reports whether the noise estimate is usable. Estimates can be negative.
func (n noiseEstimate) isValid() bool { return n.Var >= 0 && n.Sqr >= 0 && n.Var+n.Sqr > 0 }

// progressPerStep returns the progress of one step with the given batch size, in steps at the
// initial batch size. Progress is statistical efficiency times relative batch size (Pollux,
// OSDI'21, section 3.1).
func (n noiseEstimate) progressPerStep(batch, initial float64) float64 {
	scale := batch / initial
	if !n.isValid() {
		return 1
	}
	return (n.Var + n.Sqr) / (n.Var/scale + n.Sqr)
}

// bestBatchSplit returns the split with the highest predicted goodput on a placement, and that
// goodput in steps per second at the initial batch size. The boolean result is false if no split
// satisfies the limits. If the noise is unknown, the smallest valid batch is used.
func bestBatchSplit(p *elastic.ThroughputProfile, noise noiseEstimate, lim batchLimits, nodes, gpus int) (batchSplit, float64, bool) {
	lower := max(lim.MinBatch, lim.MinLocalBatch*gpus)
	upper := lim.MaxBatch
	if lower > upper {
		return batchSplit{}, 0, false
	}
	if !noise.isValid() || len(p.Observations) == 0 {
		upper = lower
	}
	t := batchSearch{profile: p, noise: noise, lim: lim, gpus: gpus, nodes: nodes}
	if lower == upper {
		t.tryBatchSize(lower)
		return t.best, t.bestGoodput, t.bestGoodput > 0
	}
	// Goodput has a single peak, apart from small jumps where an accumulation pass is added. Try
	// every batchStride-th size, then all sizes around the best result.
	ratio := math.Log(float64(upper)/float64(lower)) / (numBatchCandidates - 1)
	size := func(i int) int { return int(math.Round(float64(lower) * math.Exp(ratio*float64(i)))) }
	peak := 0
	for i := 0; i < numBatchCandidates; i += batchStride {
		if t.tryBatchSize(size(i)) {
			peak = i
		}
	}
	for i := max(0, peak-batchStride+1); i < min(numBatchCandidates, peak+batchStride); i++ {
		if i != peak {
			t.tryBatchSize(size(i))
		}
	}
	return t.best, t.bestGoodput, t.bestGoodput > 0
}

// batchSearch holds the state of a search for the best batch size on one placement.
type batchSearch struct {
	profile     *elastic.ThroughputProfile
	noise       noiseEstimate
	lim         batchLimits
	gpus        int
	nodes       int
	last        batchSplit
	best        batchSplit
	bestGoodput float64
}

// tryBatchSize evaluates one total batch size and reports whether the size is the best so far.
func (b *batchSearch) tryBatchSize(total int) bool {
	s, fits := splitBatch(total, b.gpus, b.lim)
	if !fits || s == b.last {
		return false
	}
	b.last = s
	passS, stepS := b.profile.PredictTimes(b.nodes, b.gpus, s.Local)
	seconds := float64(float64(s.Accumulate)*passS) + stepS
	rate := b.noise.progressPerStep(float64(s.TotalBatch(b.gpus)), float64(b.lim.MinBatch)) / max(seconds, minStepSeconds)
	if !(rate > b.bestGoodput) {
		return false
	}
	b.best, b.bestGoodput = s, rate
	return true
}

// splitBatch splits a total batch across GPUs, with gradient accumulation if the local batch would
// exceed MaxLocalBatch. A single GPU with more than the initial batch accumulates at least once,
// because gradient noise is measured between passes.
func splitBatch(total, gpus int, lim batchLimits) (batchSplit, bool) {
	local := (total + gpus - 1) / gpus
	acc := (local+lim.MaxLocalBatch-1)/lim.MaxLocalBatch - 1
	if gpus == 1 && total > lim.MinBatch {
		acc = max(acc, 1)
	}
	s := batchSplit{Local: min((local+acc)/(acc+1), lim.MaxBatch/(gpus*(acc+1))), Accumulate: acc}
	return s, s.Local >= lim.MinLocalBatch && s.Local <= lim.MaxLocalBatch
}

// newGoodputCurve returns the job's speed curve with the best batch size at each GPU count.
func newGoodputCurve(js *jobState, noise noiseEstimate) *elastic.SpeedCurve {
	curve := elastic.NewSpeedCurve(&js.profile, js.limits, nodeGPUs, clusterNodes)
	var sizes []elastic.CurvePoint
	for _, size := range curve.Sizes {
		if _, goodput, ok := bestBatchSplit(&js.profile, noise, js.batchLimits, size.Nodes, size.GPUs); ok {
			size.Speed = goodput
			sizes = append(sizes, size)
		}
	}
	curve.Sizes = sizes
	return curve
}
