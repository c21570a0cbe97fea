package usageforecast

import "math"

const (
	warmupSamples          = 30   // samples that a phase needs before its fit is used
	secondsPerHour         = 3600 // time is fitted in hours, so that slope and level have similar magnitudes
	significantSlopeSigmas = 3    // standard errors above which a slope is significant
	likelySlopeSigmas      = 1    // standard errors above which a slope raises the upper bound
	coldStartMargin        = 0.2  // minimum relative margin of the upper bound before warm-up

	cusumSlack        = 0.75 // allowance per residual, in standard deviations
	cusumThreshold    = 10.0 // cumulative sum that signals a phase change
	maxCUSUMIncrement = 4.0  // cap per residual, so that one outlier cannot change the phase
	replayBufferSize  = 16   // recent samples kept to initialize a new phase
)

// Series fits and predicts one job's usage of one resource. The zero value is ready to use.
// Copies of a Series are independent. A Series is not safe for concurrent use.
type Series struct {
	fit         rlsFit
	phase       int     // number of phase changes so far
	seriesStart float64 // time of the first sample, in seconds
	phaseStart  float64 // start of the current phase, in seconds
	up          cusumDetector
	down        cusumDetector
	buffer      [replayBufferSize]sample
	count       int // number of samples in all phases
	level       levelStats
	stair       staircaseModel
}

type sample struct{ t, v float64 }

// cusumDetector is a one-sided CUSUM test (Page, Biometrika 1954) on standardized residuals.
type cusumDetector struct {
	sum float64
	run int // samples since sum was last zero, where the change is assumed to start
}

func (d *cusumDetector) add(z float64) bool {
	d.sum = max(0, d.sum+min(z, maxCUSUMIncrement)-cusumSlack)
	d.run++
	if d.sum == 0 {
		d.run = 0
	}
	return d.sum > cusumThreshold
}

// Observe records value v at time t, in seconds. A sample is ignored if t is not later than the
// previous sample, if v is negative, or if either number is not finite.
func (s *Series) Observe(t, v float64) {
	if !(v >= 0) || math.IsInf(v, 0) || math.IsNaN(t) || math.IsInf(t, 0) || (s.count > 0 && t <= s.lastSampleTime()) {
		return
	}
	s.buffer[s.count%replayBufferSize] = sample{t, v}
	s.count++
	if s.fit.n == 0 {
		s.seriesStart, s.phaseStart = t, t
	}
	z := s.updateFits(t, v)
	if s.fit.n <= noiseWarmupSamples {
		return
	}
	z /= math.Sqrt(s.fit.varianceInflation())
	switch rose, fell := s.up.add(z), s.down.add(-z); {
	case rose:
		s.startNewPhase(s.up.run)
	case fell:
		s.startNewPhase(s.down.run)
	}
}

func (s *Series) updateFits(t, v float64) float64 {
	s.level.observe(v)
	return s.fit.observe(t/secondsPerHour, v)
}

// startNewPhase resets the fits and initializes a new phase from the last run samples.
func (s *Series) startNewPhase(run int) {
	run = min(run, replayBufferSize, s.count)
	before := s.fit
	s.fit, s.level, s.up, s.down = rlsFit{}, levelStats{}, cusumDetector{}, cusumDetector{}
	s.phase++
	for k := run; k > 0; k-- {
		p := s.buffer[(s.count-k)%replayBufferSize]
		if k == run {
			s.phaseStart = p.t
		}
		s.updateFits(p.t, p.v)
	}
	old := before.level + before.slope*(s.phaseStart/secondsPerHour-before.x)
	s.stair.recordStep(s.phaseStart, s.level.mean-old, s.seriesStart)
}

// lastSampleTime returns the time of the newest sample, in seconds.
func (s *Series) lastSampleTime() float64 { return s.buffer[(s.count-1)%replayBufferSize].t }

// LinearFit describes a fitted line in the caller's units.
type LinearFit struct {
	Intercept  float64 // fitted value at T = 0: C0, D0 or R0
	Slope      float64 // change per second: a, b or g
	SlopeError float64 // standard error of the slope
	Sigma      float64 // standard deviation of the residuals
	Rise       float64 // step height of a regular staircase; otherwise 0
	Every      float64 // seconds between the steps of a regular staircase; otherwise 0
}

// FittedLine returns the line of the current phase, whether or not the slope is significant. For a
// regular staircase, it returns the line through the starts of the steps.
func (s *Series) FittedLine() LinearFit {
	f := LinearFit{Sigma: math.Sqrt(s.fit.noise)}
	if s.fit.n > 0 {
		f.Slope, f.SlopeError = s.fit.slope/secondsPerHour, s.fit.slopeStdError()/secondsPerHour
		f.Intercept = s.fit.level - s.fit.slope*s.fit.x
	}
	if s.isActiveStaircase() {
		f.Rise, f.Every = s.stair.meanHeight, s.stair.period
		f.Slope = f.Rise / f.Every
		f.Intercept = s.level.mean - f.Slope*s.phaseStart
	}
	return f
}

// CurrentPhase returns the number of phase changes so far, and the start time in seconds and sample
// count of the current phase.
func (s *Series) CurrentPhase() (changes int, start float64, samples int) {
	return s.phase, s.phaseStart, s.fit.n
}

// SampleCount returns the number of samples recorded in all phases.
func (s *Series) SampleCount() int { return s.count }

// IsWarmedUp reports whether the current phase has enough samples for its fit to be used.
func (s *Series) IsWarmedUp() bool { return s.fit.n >= warmupSamples }

// HasTrend reports whether the usage significantly grows or shrinks. That is the case for a regular
// staircase, or if the phase is warmed up and the slope exceeds three standard errors, corrected
// for autocorrelation.
func (s *Series) HasTrend() bool {
	return s.hasSignificantSlope() || s.isActiveStaircase()
}

func (s *Series) hasSignificantSlope() bool {
	return s.IsWarmedUp() && math.Abs(s.fit.slope) > significantSlopeSigmas*s.fit.slopeStdError() &&
		math.Abs(s.fit.slope)*(s.fit.x-s.phaseStart/secondsPerHour) > noiseFloorRatio*math.Abs(s.fit.level)
}

// Predict returns the usage at time t, in seconds. An active staircase is extrapolated step by
// step. Otherwise, the prediction is the observed mean with a wide margin before warm-up.
// After warm-up, the prediction uses the fitted line if the slope is significant, or else a
// constant level.
func (s *Series) Predict(t float64) Prediction {
	switch {
	case s.isActiveStaircase():
		return s.predictStaircase(t)
	case !s.IsWarmedUp():
		return s.predictBeforeWarmup()
	case s.hasSignificantSlope():
		mean, sigma := s.fit.predictAt(t / secondsPerHour)
		return newPrediction(mean, sigma)
	}
	return s.predictLevel(t)
}

// predictLevel predicts a constant mean. The upper bound also allows for a likely but not
// significant upward slope, and for further steps at the observed rate.
func (s *Series) predictLevel(t float64) Prediction {
	i := s.level.prediction()
	if ahead := t/secondsPerHour - s.fit.x; ahead > 0 && s.fit.slope > likelySlopeSigmas*s.fit.slopeStdError() {
		i.Hi += s.fit.slope * ahead
	}
	i.Hi += s.stair.maxRiseAhead(t-s.phaseStart, s.lastSampleTime()-s.phaseStart)
	return i
}

// predictBeforeWarmup predicts the observed mean, with an upper bound above the observed peak.
func (s *Series) predictBeforeWarmup() Prediction {
	mean := s.level.mean
	i := newPrediction(mean, max(s.level.stdDev(), coldStartMargin/quantile99*mean))
	i.Hi = max(i.Hi, s.level.peak*(1+noiseFloorRatio))
	return i
}
