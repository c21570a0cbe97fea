package usageforecast

import "math"

// Parameters of rlsFit.
const (
	forgettingFactor     = 0.995 // weight decay per sample, for a memory of about 200 samples
	initialSlopeVariance = 100.0 // prior variance of the rise between the first two samples, in noise variances
	minCovarianceTrace   = 1e-4  // lower limit, so that new samples still affect the fit
	maxCovarianceTrace   = 2.0   // upper limit relative to the initial trace, against covariance windup
	huberThreshold       = 3.0   // residuals are clipped to this many standard deviations
	noiseWarmupSamples   = 8     // samples needed to estimate the noise before residuals are clipped
	noiseFloorRatio      = 0.005 // minimum noise as a fraction of the level, so that rounding is not seen as a change
)

// rlsFit fits a line by recursive least squares with exponential forgetting (Haykin, Adaptive
// Filter Theory, ch. 10). The origin moves to the newest sample, and level is the fitted value
// there. The two regressors therefore stay well conditioned however long the series grows. The zero
// value is an empty fit.
type rlsFit struct {
	n                           int
	x                           float64 // position of the newest sample, which is the origin
	level, slope                float64
	p11, p12, p22               float64 // covariance of level and slope, in noise variances
	initialSlopeVar             float64 // prior variance of the slope
	noise                       float64 // variance of the residuals
	lagCovariance, lastResidual float64 // lag-1 autocovariance of the residuals, and the latest residual
}

// observe adds a sample and returns the unclipped residual in standard deviations.
func (f *rlsFit) observe(x, y float64) float64 {
	if f.n == 0 {
		*f = rlsFit{n: 1, x: x, level: y, p11: 1}
		return 0
	}
	if d := x - f.x; f.initialSlopeVar == 0 && d != 0 { // scale the prior to the unit of x
		f.initialSlopeVar = initialSlopeVariance / (d * d)
		f.p22 = f.initialSlopeVar
	}
	f.moveOrigin(x)
	spread := 1 + f.p11
	e := y - f.level
	sigma := f.noiseStdDev() * math.Sqrt(spread)
	z := 0.0
	if f.n > 1 {
		z = e / sigma
	}
	if f.n >= noiseWarmupSamples {
		e = max(min(e, huberThreshold*sigma), -huberThreshold*sigma)
	}
	f.updateNoise(e / math.Sqrt(spread))
	k1, k2 := f.p11/(forgettingFactor+f.p11), f.p12/(forgettingFactor+f.p11)
	f.level += k1 * e
	f.slope += k2 * e
	f.p22 = (f.p22 - k2*f.p12) / forgettingFactor
	f.p12 = (f.p12 - k2*f.p11) / forgettingFactor
	f.p11 = (f.p11 - k1*f.p11) / forgettingFactor
	f.clampCovariance()
	f.n++
	return z
}

// moveOrigin moves the origin to x and transforms the level and the covariance accordingly.
func (f *rlsFit) moveOrigin(x float64) {
	d := x - f.x
	f.x, f.level = x, f.level+f.slope*d
	f.p11 += 2*d*f.p12 + d*d*f.p22
	f.p12 += d * f.p22
}

// clampCovariance scales the covariance so that the trace stays within limits, and keeps the matrix
// positive semidefinite.
func (f *rlsFit) clampCovariance() {
	f.p11, f.p22 = max(f.p11, 0), max(f.p22, 0) // guard against rounding errors
	scale := 1.0
	if t, limit := f.p11+f.p22, maxCovarianceTrace*(1+f.initialSlopeVar); t > limit {
		scale = limit / t
	} else if t < minCovarianceTrace && t > 0 {
		scale = minCovarianceTrace / t
	}
	f.p11, f.p12, f.p22 = f.p11*scale, f.p12*scale, f.p22*scale
	if limit := math.Sqrt(f.p11 * f.p22); math.Abs(f.p12) > limit {
		f.p12 = math.Copysign(limit, f.p12)
	}
}

// updateNoise updates the variance and lag-1 autocovariance with residual e.
func (f *rlsFit) updateNoise(e float64) {
	gain := max(1/float64(f.n), 2*(1-forgettingFactor))
	f.noise += gain * (e*e - f.noise)
	f.lagCovariance += gain * (e*f.lastResidual - f.lagCovariance)
	f.lastResidual = e
}

// noiseStdDev returns the standard deviation of the noise, at least noiseFloorRatio times the
// level.
func (f *rlsFit) noiseStdDev() float64 {
	return max(math.Sqrt(f.noise), noiseFloorRatio*math.Abs(f.level), math.SmallestNonzeroFloat32)
}

const maxAutocorrelation = 0.95 // cap on the lag-1 autocorrelation of the residuals

// varianceInflation returns the factor by which autocorrelated residuals increase the variance of
// the fit: (1+r)/(1-r) for a first-order autoregressive process (Bartlett 1946).
func (f *rlsFit) varianceInflation() float64 {
	if f.noise <= 0 {
		return 1
	}
	r := max(min(f.lagCovariance/f.noise, maxAutocorrelation), 0)
	return (1 + r) / (1 - r)
}

// slopeStdError returns the standard error of the slope.
func (f *rlsFit) slopeStdError() float64 {
	return math.Sqrt(f.noise * f.p22 * f.varianceInflation())
}

// predictAt returns the fitted value at x and the standard deviation of a new sample there, which
// includes the noise.
func (f *rlsFit) predictAt(x float64) (mean, sigma float64) {
	d := x - f.x
	fit := max(f.p11+2*d*f.p12+d*d*f.p22, 0)
	return f.level + f.slope*d, math.Sqrt(f.noiseStdDev() * f.noiseStdDev() * (1 + fit*f.varianceInflation()))
}
