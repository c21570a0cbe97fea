package usageforecast

import "math"

// levelStats tracks the exponentially weighted mean and variance of a value without a trend.
type levelStats struct {
	n        int
	mean     float64
	variance float64
	peak     float64 // largest value in the current phase
}

func (l *levelStats) observe(v float64) {
	l.n++
	gain := max(1/float64(l.n), 1-forgettingFactor)
	e := v - l.mean
	l.mean += gain * e
	if l.n > 1 {
		l.variance += gain * (e*e*(1-gain) - l.variance)
	}
	l.peak = max(l.peak, v)
}

func (l *levelStats) stdDev() float64 {
	return max(math.Sqrt(l.variance), noiseFloorRatio*l.mean)
}

func (l *levelStats) prediction() Prediction { return newPrediction(l.mean, l.stdDev()) }

const (
	stairHistorySize     = 8
	minStairSteps        = 4    // steps required to recognize a staircase
	maxStairVariation    = 0.5  // limit on the coefficient of variation of step intervals and heights
	stairTimeoutFactor   = 2    // a staircase has ended after this many periods without a step
	stairTimingTolerance = 0.25 // fraction of the period by which a step may be early or late
)

// staircaseModel tracks the latest phase changes of a series as steps. Disk usage typically forms a
// staircase: constant between checkpoints, with a jump at each checkpoint.
type staircaseModel struct {
	n          int
	period     float64                   // mean seconds between steps; for few steps, counted from the first sample
	maxHeight  float64                   // largest recent upward step
	at         [stairHistorySize]float64 // times of the recent steps, in seconds
	height     [stairHistorySize]float64
	regular    bool // the recent steps have similar intervals and heights
	meanHeight float64
}

// recordStep records a step of the given height at time at. begin is the time of the first sample
// of the series.
func (s *staircaseModel) recordStep(at, height, begin float64) {
	s.at[s.n%stairHistorySize], s.height[s.n%stairHistorySize] = at, height
	s.n++
	kept := min(s.n, stairHistorySize)
	var times, heights runningStats
	s.maxHeight = 0
	for k := range kept {
		i := (s.n - kept + k) % stairHistorySize
		heights.add(s.height[i])
		s.maxHeight = max(s.maxHeight, s.height[i])
		if k > 0 {
			times.add(s.at[i] - s.at[(i+stairHistorySize-1)%stairHistorySize])
		}
	}
	s.regular = kept >= minStairSteps && times.coefficientOfVariation() < maxStairVariation && heights.coefficientOfVariation() < maxStairVariation
	s.period, s.meanHeight = times.mean, heights.mean
	if kept < minStairSteps {
		s.period = (at - begin) / float64(s.n)
	}
}

// maxRiseAhead returns an upper bound on the rise within since seconds after the last step. No step
// has occurred in the first seen seconds. The bound assumes steps of maxHeight at the observed
// period. The result is 0 before the first step, and after stairTimeoutFactor periods without a
// step.
func (s *staircaseModel) maxRiseAhead(since, seen float64) float64 {
	if s.n == 0 || s.period <= 0 || seen > stairTimeoutFactor*s.period {
		return 0
	}
	return s.maxHeight * math.Floor(min(since/s.period, 1+(since-seen)/s.period)+stairTimingTolerance)
}

// runningStats computes a running mean and variance (Welford, Technometrics 1962).
type runningStats struct {
	n                float64
	mean, sumSquares float64
}

func (s *runningStats) add(v float64) {
	s.n++
	d := v - s.mean
	s.mean += d / s.n
	s.sumSquares += d * (v - s.mean)
}

// coefficientOfVariation returns the standard deviation divided by the absolute mean, or +Inf if
// the mean is zero.
func (s *runningStats) coefficientOfVariation() float64 {
	if s.mean == 0 {
		return math.Inf(1)
	}
	return math.Sqrt(s.sumSquares/s.n) / math.Abs(s.mean)
}

// predictStaircase predicts a regular staircase at time t. The mean assumes that each step occurs
// on schedule. The bounds assume that steps are early or late by stairTimingTolerance periods, and
// the upper bound uses the largest step height.
func (s *Series) predictStaircase(t float64) Prediction {
	since := max(t-s.phaseStart, 0)
	i := s.level.prediction()
	due := math.Floor(since / s.stair.period)
	early, late := math.Floor(since/s.stair.period+stairTimingTolerance), max(math.Floor(since/s.stair.period-stairTimingTolerance), 0)
	i.Mean += s.stair.meanHeight * due
	if s.stair.meanHeight < 0 {
		early, late = late, early
	}
	i.Hi += max(s.stair.maxHeight, s.stair.meanHeight) * early
	i.Lo += s.stair.meanHeight * late
	i.Mean, i.Lo = max(i.Mean, 0), max(i.Lo, 0)
	i.Hi = max(i.Hi, i.Mean)
	i.Lo = min(i.Lo, i.Mean)
	return i
}

// isActiveStaircase reports whether the phase changes form a regular staircase that has not ended.
func (s *Series) isActiveStaircase() bool {
	return s.count > 0 && s.stair.regular && s.lastSampleTime()-s.phaseStart <= stairTimeoutFactor*s.stair.period
}
