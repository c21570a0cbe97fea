package elastic

import (
	"cmp"
	"math"
	"slices"
)

// sizeOption is one possible size of a job and the job's bid for that size.
type sizeOption struct {
	size  CurvePoint
	value float64
}

// jobBid holds a job's bids. options is sorted by size, and options[0] represents zero GPUs.
type jobBid struct {
	job              *Job
	singleGPUSpeed   float64 // steps per second on one GPU
	remainingSeconds float64 // remaining run time on one GPU
	price            float64 // price of a GPU-second, in job-seconds
	options          []sizeOption
	chosen           int
	boosted          bool
}

func compareDescending(a, b float64) int { return cmp.Compare(b, a) }

// computeBids computes the value of each size to each job.
//
// The values follow from a schedule that minimizes mean completion time. While i jobs remain, every
// running job gains the same from one more GPU. That gain is the price of a GPU-second, y. The
// price grows with i, because more jobs are delayed. A job with w steps left that runs on k GPUs
// costs (1 + y*k) * w / speed(k), counting its own time and the delay of other jobs. At the best
// size, one step is therefore worth
//
//	v = min over k of (1 + y*k) / speed(k)
//
// and the best allocation maximizes the sum of v*speed. The price is y = Price*i/GPUs, where i is
// the job's rank counted from the longest job: i-1 longer jobs remain when the job ends.
//
// For identical power-law speedups, this rule is the known optimum up to a constant factor (heSRPT:
// Berg, Vesilo and Harchol-Balter, 2020). Jobs that scale differently are each weighted by their
// own curve.
func (p Policy) computeBids(bids []jobBid, total int) {
	by := make([]int, len(bids))
	for i := range bids {
		by[i] = i
		bids[i].estimateRemainingWork(p)
	}
	slices.SortFunc(by, func(a, b int) int {
		x, y := &bids[a], &bids[b]
		return cmp.Or(compareDescending(x.remainingSeconds, y.remainingSeconds), cmp.Compare(min(1, x.job.heldGPUs()), min(1, y.job.heldGPUs())), b-a)
	})
	for at, i := range by {
		bids[i].price = p.Price * float64(at+1) / float64(max(1, total))
		bids[i].valueOptions(p, total)
	}
}

// estimateRemainingWork sets b.singleGPUSpeed and b.remainingSeconds.
func (b *jobBid) estimateRemainingWork(p Policy) {
	j := b.job
	if len(j.Curve.Sizes) == 0 {
		return
	}
	s := &j.Curve.Sizes[0]
	b.singleGPUSpeed = b.speedAt(s) / float64(s.GPUs)
	switch {
	case j.Curve.Unmeasured:
		b.remainingSeconds = p.FreshS
	case j.RemainingSteps >= 0:
		b.remainingSeconds = max(j.RemainingSteps/b.singleGPUSpeed, 1)
	default: // unknown length: assume that the job needs as long again as it has run
		b.remainingSeconds = max(roundUpToAgeClass(j.DoneSteps/b.singleGPUSpeed), p.FreshS)
	}
}

// ageClassFactor is the ratio between adjacent age classes of jobs with unknown length.
const ageClassFactor = 16

// roundUpToAgeClass rounds x up to a power of ageClassFactor. Without rounding, estimates that grow
// with a job's age would make jobs of similar age swap ranks at every decision.
func roundUpToAgeClass(x float64) float64 {
	if x <= 0 {
		return 0
	}
	return math.Pow(ageClassFactor, math.Ceil(math.Log(x)/math.Log(ageClassFactor)))
}

// defaultScalingExponent sets the assumed speed of an unmeasured job: the GPU count raised to this
// power.
const defaultScalingExponent = 0.7

func (b *jobBid) speedAt(s *CurvePoint) float64 {
	if b.job.Curve.Unmeasured {
		return math.Pow(float64(s.GPUs), defaultScalingExponent)
	}
	return s.Speed
}

// maxGPUs returns the most GPUs that the job may currently get. Growth is limited because speeds
// far from the measured sizes are unreliable. The job's smallest size is always allowed, up to
// total.
func (b *jobBid) maxGPUs(p Policy, total int) int {
	upper := max(p.FirstGPUs, p.Growth*b.job.PeakGPUs)
	if sizes := b.job.Curve.Sizes; len(sizes) > 0 {
		upper = max(upper, sizes[0].GPUs)
	}
	return min(upper, total)
}

// valueOptions fills b.options with the allowed sizes and their values.
func (b *jobBid) valueOptions(p Policy, total int) {
	j, limit, held := b.job, b.maxGPUs(p, total), b.job.heldGPUs()
	b.options = append(b.options[:0], sizeOption{})
	stepValue := math.Inf(1)
	for i := range j.Curve.Sizes {
		s := &j.Curve.Sizes[i]
		if s.GPUs > limit {
			break
		}
		stepValue = min(stepValue, (1+b.price*float64(s.GPUs))/b.speedAt(s))
	}
	for i := range j.Curve.Sizes {
		s := &j.Curve.Sizes[i]
		if s.GPUs > limit {
			break
		}
		value := stepValue * b.speedAt(s)
		if held > 0 && s.GPUs != held {
			value *= b.usefulFractionAfterRestart(p, s)
		}
		b.options = append(b.options, sizeOption{*s, value})
	}
	if held == 0 {
		return
	}
	if s := j.Curve.pointForGPUs(held); s != nil { // stopping the job costs a restart later
		b.options[0].value = -stepValue * b.speedAt(s) * j.RestartS / b.amortizationHorizon(p)
	}
}

// amortizationHorizon returns the seconds that a new allocation is expected to last: the age of the
// current allocation, clamped between SettleS and HorizonS.
func (b *jobBid) amortizationHorizon(p Policy) float64 {
	return min(max(b.job.SinceS, p.SettleS), p.HorizonS)
}

// usefulFractionAfterRestart returns the fraction of the horizon that remains for work after a
// restart at size s. If the job's remaining time is shorter than the horizon, the remaining time is
// used.
func (b *jobBid) usefulFractionAfterRestart(p Policy, s *CurvePoint) float64 {
	h := max(1, min(b.amortizationHorizon(p), b.remainingSeconds*b.singleGPUSpeed/b.speedAt(s)))
	return max(0, h-b.job.RestartS) / h
}
