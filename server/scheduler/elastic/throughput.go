package elastic

import "math"

// Limits and defaults of the throughput model.
const (
	maxObservations          = 48   // configurations per profile; the oldest is dropped first
	maxGamma                 = 10.0 // largest Gamma: 1 means no overlap of compute and synchronization, 10 full overlap
	epsilon                  = 1e-9 // seconds; shorter times count as zero
	defaultCrossNodeSlowdown = 1.1  // assumed ratio of cross-node to single-node synchronization time, until measured
)

// Observation is a job's measured step time in one configuration of nodes, GPUs and local batch
// size.
type Observation struct {
	Nodes int
	GPUs  int
	Local int     // samples per GPU and pass
	StepS float64 // seconds for one forward and backward pass plus synchronization
	SyncS float64 // seconds of StepS spent synchronizing; negative if not measured
	Count int     // number of measurements averaged
}

// ThroughputModel predicts the time of a step (Pollux, OSDI'21, section 3.2):
//
//	Tgrad = GradBase + GradSample*local
//	Tsync = 0                                on one GPU
//	Tsync = SyncBase + SyncMore*(GPUs-2)     on one node
//	Tsync = AcrossBase + AcrossMore*(GPUs-2) on several nodes
//	Tstep = (Tgrad^Gamma + Tsync^Gamma)^(1/Gamma)
type ThroughputModel struct {
	GradBase   float64 // seconds
	GradSample float64 // seconds per sample
	SyncBase   float64 // seconds
	SyncMore   float64 // seconds per GPU beyond the second
	AcrossBase float64 // seconds
	AcrossMore float64 // seconds per GPU beyond the second
	Gamma      float64
}

// computeTime returns Tgrad in seconds.
func (t *ThroughputModel) computeTime(local float64) float64 { return t.GradBase + t.GradSample*local }

// syncTime returns Tsync in seconds.
func (t *ThroughputModel) syncTime(nodes, gpus int) float64 {
	switch {
	case gpus <= 1:
		return 0
	case nodes <= 1:
		return t.SyncBase + t.SyncMore*float64(gpus-2)
	}
	return t.AcrossBase + t.AcrossMore*float64(gpus-2)
}

// stepTime returns Tstep in seconds, given Tgrad and Tsync.
func (t *ThroughputModel) stepTime(grad, sync float64) float64 {
	if sync <= epsilon {
		return grad
	}
	if t.Gamma <= 1 {
		return grad + sync
	}
	lo, hi := min(grad, sync), max(grad, sync)
	return hi * math.Exp(math.Log(1+math.Exp(t.Gamma*math.Log(lo/hi)))/t.Gamma)
}

// ThroughputProfile holds a job's observations and the fitted model.
type ThroughputProfile struct {
	Observations []Observation
	Fit          ThroughputModel
}

// Observe returns a copy of the profile that includes o. Invalid observations are ignored. Repeated
// observations of a configuration are averaged, and cause a refit only if the mean step time
// changes by more than 2%.
func (p ThroughputProfile) Observe(o Observation) ThroughputProfile {
	if !o.isValid() {
		return p
	}
	o.Count = max(1, o.Count)
	observations := make([]Observation, 0, len(p.Observations)+1)
	refit := true
	for _, s := range p.Observations {
		if s.Nodes == o.Nodes && s.GPUs == o.GPUs && s.Local == o.Local {
			n := float64(s.Count + 1)
			merged := o
			merged.StepS = s.StepS + (o.StepS-s.StepS)/n
			if s.SyncS >= 0 && o.SyncS >= 0 {
				merged.SyncS = s.SyncS + (o.SyncS-s.SyncS)/n
			}
			merged.Count = min(s.Count+1, maxAveragedSamples)
			refit = math.Abs(merged.StepS-s.StepS) > refitThreshold*s.StepS
			o = merged
			continue
		}
		observations = append(observations, s)
	}
	observations = append(observations, o)
	if len(observations) > maxObservations {
		observations = observations[len(observations)-maxObservations:]
	}
	p.Observations = observations
	if refit {
		p.Fit = fitThroughputModel(observations, p.Fit)
	}
	return p
}

// maxStepSeconds is the upper limit for a valid step time.
const maxStepSeconds = 1e6

func (o *Observation) isValid() bool {
	return o.Nodes >= 1 && o.GPUs >= o.Nodes && o.Local >= 1 && o.StepS > epsilon && o.StepS < maxStepSeconds && o.SyncS < o.StepS
}

// Parameters for averaging the observations of one configuration.
const (
	maxAveragedSamples = 50   // caps the weight of the old mean, so that the mean follows drift
	refitThreshold     = 0.02 // relative change of the mean that triggers a refit
)

// PredictTimes returns the seconds of one pass without synchronization, and of one synchronized step,
// with local samples per GPU.
func (p *ThroughputProfile) PredictTimes(nodes, gpus, local int) (passS, stepS float64) {
	passS = p.Fit.computeTime(float64(local))
	stepS = p.Fit.stepTime(passS, p.Fit.syncTime(nodes, gpus))
	return passS, float64(p.measuredSlowdown(nodes, gpus) * stepS)
}

// measuredSlowdown returns the geometric mean of measured step time divided by fitted step time,
// over the observations with the given node and GPU counts. It returns 1 if there are no such
// observations.
func (p *ThroughputProfile) measuredSlowdown(nodes, gpus int) float64 {
	sum, n := 0.0, 0.0
	for i := range p.Observations {
		if o := &p.Observations[i]; o.Nodes == nodes && o.GPUs == gpus {
			sum += math.Log(o.StepS / max(p.Fit.stepTime(p.Fit.computeTime(float64(o.Local)), p.Fit.syncTime(nodes, gpus)), epsilon))
			n++
		}
	}
	if n == 0 {
		return 1
	}
	return math.Exp(sum / n)
}
