package usageforecast

import "math"

const (
	maxBatchSize = 100_000 // upper limit on the result of MaxBatchWithin
	workScale    = 1000.0  // work is fitted in thousands, so that slope and level have similar magnitudes
)

// PassCostModel fits the duration R of a scheduling pass, in seconds, to the work W, the number of
// jobs examined: R = R0 + g*W. Unlike a Series, the model has no phases, because W does not
// increase from sample to sample. The zero value is ready to use.
type PassCostModel struct {
	fit       rlsFit
	low, high float64 // range of the work observed
}

// Observe records a pass with the given work and duration. Samples with a negative or non-finite
// value are ignored.
func (m *PassCostModel) Observe(work, seconds float64) {
	if !(work >= 0) || !(seconds >= 0) || math.IsInf(work, 0) || math.IsInf(seconds, 0) {
		return
	}
	if m.fit.n == 0 {
		m.low, m.high = work, work
	}
	m.low, m.high = min(m.low, work), max(m.high, work)
	m.fit.observe(work/workScale, seconds)
}

// Predict returns the duration in seconds of a pass with the given work.
func (m *PassCostModel) Predict(work float64) Prediction {
	if m.fit.n == 0 {
		return Prediction{}
	}
	mean, sigma := m.fit.predictAt(work / workScale)
	return newPrediction(mean, sigma)
}

// HasTrend reports whether the duration increases significantly with the work.
func (m *PassCostModel) HasTrend() bool {
	return m.fit.n >= warmupSamples && m.high > m.low && m.fit.slope > significantSlopeSigmas*m.fit.slopeStdError() && m.fit.slope > 0
}

// MaxBatchWithin returns the most jobs that a pass can examine while the upper bound of the
// duration stays within target seconds. The result is at least 1 and at most min(limit,
// maxBatchSize). If the model has no significant trend, the result is that maximum.
func MaxBatchWithin(w *PassCostModel, target float64, limit int) int {
	limit = max(1, min(limit, maxBatchSize))
	if !w.HasTrend() || w.Predict(float64(limit)).Hi <= target {
		return limit
	}
	lo, hi := 1, limit // the bound grows with the work, so use binary search
	for lo < hi {
		mid := lo + (hi-lo+1)/2
		if w.Predict(float64(mid)).Hi <= target {
			lo = mid
		} else {
			hi = mid - 1
		}
	}
	return lo
}
