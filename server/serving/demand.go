package serving

import (
	"fmt"
	"time"

	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
)

const (
	rateTimeConstant = 20 * time.Second // averaging period for rates
	// minCompletedRequests is how many requests must complete within rateTimeConstant before the
	// estimate of the request duration is trusted.
	minCompletedRequests = 5
	// backlogDrainTarget is the time within which the replicas should clear a backlog. Treating
	// every queued request as sustained load would start far too many replicas.
	backlogDrainTarget   = 30 * time.Second
	maxBacklogLoadRatio  = 0.5 // cap on the extra capacity for a backlog, relative to the sustained load
	capacitySafetyFactor = 0.9 // capacity as a fraction of the concurrency at which waits became too long
)

// demandEstimator converts a service's load into the number of replicas needed.
type demandEstimator struct {
	last            LoadSample
	initialized     bool
	running         movingAverage // requests being processed
	arrivalRate     movingAverage // requests per second
	completionRate  movingAverage // requests per second
	tokenRate       movingAverage // completion tokens per second
	serviceSeconds  float64       // average processing time of a request; 0 if unknown
	replicaCapacity float64       // learned concurrency per replica that meets the queue time target
}

// replicasNeeded returns the largest replica count that any configured target requires, and the
// reason.
func (d *demandEstimator) replicasNeeded(spec *pb.ServiceSpec, l LoadSample, dt time.Duration) (float64, string) {
	d.observe(l, dt)
	scale := spec.GetScale()
	concurrency := d.targetConcurrency(l)
	need, reason := 0.0, ""
	consider := func(n float64, format string, args ...any) {
		if n > need {
			need, reason = n, fmt.Sprintf(format, args...)
		}
	}
	target := scale.GetOutstanding()
	if target <= 0 && scale.GetQueueMs() <= 0 && scale.GetTokensPerS() <= 0 && scale.GetMetric() == "" {
		target = defaultTargetOutstanding
	}
	if bound := float64(spec.GetTraffic().GetConcurrency()); bound > 0 && target > bound {
		target = bound
	}
	if target > 0 {
		consider(concurrency/target, "%.0f concurrent requests; the target is %g per replica", concurrency, target)
	}
	if limit := time.Duration(scale.GetQueueMs()) * time.Millisecond; limit > 0 {
		consider(d.replicasForQueueTime(spec, l, concurrency, limit), "requests wait %s for a replica; the target is at most %s", l.Wait.Round(time.Millisecond), limit)
	}
	if t := scale.GetTokensPerS(); t > 0 {
		rate := d.tokenRate.value()
		if running := float64(l.Outstanding - l.Queued); running > 0 {
			rate *= max(concurrency/running, 1) // include the tokens that queued requests would produce
		}
		consider(rate/t, "%.0f tokens/s; the target is %g per replica", rate, t)
	}
	if t := scale.GetMetricTarget(); scale.GetMetric() != "" && t > 0 {
		if inference.IsQueueMetric(scale.GetMetric()) { // the gateways hold the requests that the engine has no slot for
			waiting := float64(l.Ready)*l.Metric + float64(l.Waiting)
			consider(waiting/t, "%.0f requests wait in the gateways and the engines; the target for %s is %g per replica", waiting, scale.GetMetric(), t)
		} else {
			consider(float64(l.Ready)*l.Metric/t, "metric %s is %.4g; the target is %g", scale.GetMetric(), l.Metric, t)
		}
	}
	return need, reason
}

func (d *demandEstimator) observe(l LoadSample, dt time.Duration) {
	before := d.last
	d.last = l
	if !d.initialized || dt <= 0 {
		d.initialized = true
		return
	}
	rate := func(m *movingAverage, now, previous int64) {
		m.add(float64(max(now-previous, 0))/dt.Seconds(), dt, rateTimeConstant)
	}
	rate(&d.arrivalRate, l.Arrived, before.Arrived)
	rate(&d.completionRate, l.Ended, before.Ended)
	rate(&d.tokenRate, l.Tokens, before.Tokens)
	d.running.add(float64(l.Outstanding-l.Queued), dt, rateTimeConstant)
	if end := d.completionRate.value(); end*rateTimeConstant.Seconds() >= minCompletedRequests {
		d.serviceSeconds = d.running.value() / end // Little's law
	}
}

// targetConcurrency returns the total concurrency that the replicas should provide. It covers the
// running requests, the excess of arrivals over completions, and capacity to clear the backlog.
func (d *demandEstimator) targetConcurrency(l LoadSample) float64 {
	running, waits := float64(l.Outstanding-l.Queued), float64(l.Waiting+l.Queued)
	switch {
	case waits == 0 || running == 0 && d.serviceSeconds == 0:
		return running + waits
	case d.serviceSeconds == 0: // unknown request duration: cap the effect of a large batch backlog
		return running + min(waits, running)
	}
	sustained := running + max(d.arrivalRate.value()-d.completionRate.value(), 0)*d.serviceSeconds
	drain := waits * min(d.serviceSeconds/backlogDrainTarget.Seconds(), 1)
	return min(running+waits, sustained+min(drain, maxBacklogLoadRatio*sustained))
}

// replicasForQueueTime returns the number of replicas needed to keep queue times within limit. It
// learns how many concurrent requests a replica can handle before requests start to wait.
func (d *demandEstimator) replicasForQueueTime(spec *pb.ServiceSpec, l LoadSample, concurrency float64, limit time.Duration) float64 {
	if l.Ready == 0 {
		return min(concurrency, 1)
	}
	each := float64(l.Outstanding-l.Queued) / float64(l.Ready)
	if d.replicaCapacity == 0 {
		d.replicaCapacity = float64(spec.GetTraffic().GetConcurrency())
	}
	wait := l.Wait
	if end := d.completionRate.value(); end > 0 && l.Queued > 0 {
		wait = max(wait, time.Duration(float64(l.Queued)/end*float64(time.Second)))
	}
	switch {
	case wait <= limit:
		d.replicaCapacity = max(d.replicaCapacity, each)
	case each > 0 && (d.replicaCapacity == 0 || d.replicaCapacity > each*capacitySafetyFactor):
		d.replicaCapacity = each * capacitySafetyFactor
	}
	if d.replicaCapacity == 0 {
		return 0
	}
	return concurrency / d.replicaCapacity
}
