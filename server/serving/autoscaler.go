package serving

import (
	"fmt"
	"math"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/usageforecast"
)

// Defaults for pb.ScaleSpec.
const (
	defaultTargetOutstanding = 8
	defaultScaleUpInterval   = 5 * time.Second
	defaultScaleDownDelay    = 5 * time.Minute
	defaultScaleToZeroDelay  = 15 * time.Minute
	defaultStartupTime       = 30 * time.Second // assumed until a replica's startup time has been measured
)

const (
	// scaleUpTolerance is the fraction by which the load may exceed the replicas' target capacity
	// before the service scales up. Scaling down has no such tolerance, so a steady load near a
	// threshold does not cause flapping.
	scaleUpTolerance = 0.1
	// steadyTimeConstant is the averaging period of the long-term load, which triggers a scale-up
	// once it exceeds scaleUpTolerance. The short-term load must instead exceed the capacity by the
	// factor burstThreshold, because short bursts pass on their own.
	steadyTimeConstant        = 30 * time.Second
	steadyServiceTimeMultiple = 3 // the period is at least this many request durations, the length of a burst
	burstThreshold            = 1.5
	maxSampleDuration         = 5 * time.Second // longest period that a single load sample represents
	// maxScaleDownBackoff is the largest multiplier for the scale-down delay. The delay grows each
	// time a scale-down has to be reversed.
	maxScaleDownBackoff = 8
	// maxForecastRatio caps a forecast at this multiple of the current need.
	maxForecastRatio          = 2
	forecastSamplesPerHorizon = 8 // trend samples per forecast horizon
)

// LoadSample is the load of a service at one instant. The cumulative counters may start from any
// value.
type LoadSample struct {
	Ready         int           // replicas that accept requests
	Outstanding   int           // requests in flight on replicas
	Queued        int           // part of Outstanding that waits inside engines, if the engines report it
	Waiting       int           // requests queued at gateways
	Wait          time.Duration // longest gateway queue time in the last few seconds
	Arrived       int64         // cumulative requests received
	Ended         int64         // cumulative requests completed or failed
	Tokens        int64         // cumulative completion tokens
	Metric        float64       // mean of ScaleSpec.metric over the replicas that export it
	MetricMissing bool          // gateways report on replicas, but no replica exports ScaleSpec.metric
}

// ScaleDecision is the result of Autoscaler.Decide.
type ScaleDecision struct {
	Replicas     int
	Reason       string        // one sentence; empty if the count is unchanged
	RequeueAfter time.Duration // delay until the next evaluation; 0 means only after a change
}

// Autoscaler computes the replica count of one service. It scales up as soon as the recent load, or
// the load that is forecast one startup time ahead, requires more replicas. It scales down only to
// a count that would have been enough throughout ScaleSpec.down_after_ms. A new Autoscaler has no
// history, so it waits that long before the first scale-down.
//
// An Autoscaler is not safe for concurrent use.
type Autoscaler struct {
	startedAt, lastEvalAt time.Duration // times of the first and the latest Decide call
	initialized           bool
	scaledUpAt            time.Duration // time of the last scale-up
	scaledDownAt          time.Duration // time of the last scale-down, or 0 if a scale-up has followed
	scaleDownBackoff      time.Duration // multiplier for down_after_ms
	lastRequestAt         time.Duration // when a request was last observed
	metricMissingAt       time.Duration // when the metric of a target was last missing; 0 if never
	arrived               int64
	demand                demandEstimator
	shortTermNeed         movingAverage // replicas needed, averaged over a few seconds
	longTermNeed          movingAverage // replicas needed, averaged over at least steadyTimeConstant
	peakNeed              slidingMax
	startupSeconds        movingAverage // measured replica startup time
	trend                 usageforecast.Series
	trendSampledAt        time.Duration // time of the last sample in trend
}

// NewAutoscaler returns an Autoscaler without history.
func NewAutoscaler() *Autoscaler { return &Autoscaler{} }

// RecordStartupTime records how long a replica took to become ready.
func (a *Autoscaler) RecordStartupTime(elapsed time.Duration) {
	a.startupSeconds.add(elapsed.Seconds(), time.Second, 3*time.Second)
}

// ExpectedStartupTime returns the average time that a replica takes to become ready, or
// defaultStartupTime if there is no measurement.
func (a *Autoscaler) ExpectedStartupTime() time.Duration {
	if a.startupSeconds.weight == 0 {
		return defaultStartupTime
	}
	return time.Duration(a.startupSeconds.value() * float64(time.Second))
}

// Decide records the load l and returns the desired replica count. replicas is the current desired
// count. Call Decide about once per second while the service has traffic.
func (a *Autoscaler) Decide(spec *pb.ServiceSpec, replicas int, l LoadSample, now time.Duration) ScaleDecision {
	scale := spec.GetScale()
	if !a.initialized {
		a.initialized, a.scaleDownBackoff = true, 1
		a.startedAt, a.lastEvalAt, a.lastRequestAt, a.trendSampledAt = now, now, now, now
		a.scaledUpAt = now - time.Hour
	}
	dt := max(now-a.lastEvalAt, time.Millisecond)
	a.lastEvalAt = now
	if l.Outstanding+l.Waiting > 0 || l.Arrived != a.arrived {
		a.lastRequestAt = now
	}
	a.arrived = l.Arrived
	if l.MetricMissing && scale.GetMetric() != "" {
		a.metricMissingAt = now // the load is unknown, so the scale-down delay restarts
	}

	need, reason := a.demand.replicasNeeded(spec, l, dt)
	held := min(dt, maxSampleDuration)
	a.shortTermNeed.add(need, held, durationOrDefault(scale.GetUpEveryMs(), defaultScaleUpInterval))
	a.longTermNeed.add(need, held, max(steadyTimeConstant, time.Duration(steadyServiceTimeMultiple*a.demand.serviceSeconds*float64(time.Second))))
	need = a.longTermNeed.value()
	a.peakNeed.add(need, now, a.scaleDownBackoff*durationOrDefault(scale.GetDownAfterMs(), defaultScaleDownDelay))
	predicted, in := a.forecastNeed(scale, need, now)
	if quick := a.shortTermNeed.value(); quick > burstThreshold*float64(replicas) {
		need = max(need, quick)
	}
	if predicted > need {
		need, reason = predicted, fmt.Sprintf("the forecast load in %s needs about %.1f replicas", in.Round(time.Second), predicted)
	}
	v := a.applyBoundsAndDelays(spec, replicas, l, int(math.Ceil(need/(1+scaleUpTolerance))), reason)
	a.recordScaleEvent(scale, replicas, v.Replicas)
	return v
}

// applyBoundsAndDelays turns the needed replica count into a decision, subject to the replica range
// and the scaling delays.
func (a *Autoscaler) applyBoundsAndDelays(spec *pb.ServiceSpec, replicas int, l LoadSample, need int, reason string) ScaleDecision {
	scale := spec.GetScale()
	minReplicas, limit := int(spec.GetReplicasMin()), max(int(spec.GetReplicasMax()), int(spec.GetReplicasMin()), 1)
	scaleToZeroAfter, downAfter := durationOrDefault(scale.GetSleepAfterMs(), defaultScaleToZeroDelay), a.scaleDownBackoff*durationOrDefault(scale.GetDownAfterMs(), defaultScaleDownDelay)
	enough := max(int(math.Ceil(a.peakNeed.value())), minReplicas, 1)
	decide := func(n int, format string, args ...any) ScaleDecision {
		return ScaleDecision{Replicas: n, Reason: fmt.Sprintf(format, args...), RequeueAfter: time.Second}
	}
	switch {
	case replicas < minReplicas:
		return decide(minReplicas, "the configured minimum is %s", formatReplicaCount(minReplicas))
	case replicas > limit:
		return decide(limit, "the configured maximum is %s", formatReplicaCount(limit))
	case minReplicas == limit:
		return ScaleDecision{Replicas: replicas}
	case replicas == 0 && l.Waiting+l.Outstanding > 0:
		return decide(min(max(need, 1), limit), "a request arrived while the service was scaled to zero")
	case replicas > 0 && need > replicas && replicas < limit && a.lastEvalAt-a.scaledUpAt >= durationOrDefault(scale.GetUpEveryMs(), defaultScaleUpInterval):
		return decide(min(need, limit), "%s", reason)
	case replicas > 0 && minReplicas == 0 && a.lastEvalAt-a.lastRequestAt >= scaleToZeroAfter:
		return decide(0, "no requests for %s", scaleToZeroAfter)
	case a.lastEvalAt-max(a.startedAt, a.scaledUpAt, a.metricMissingAt) >= downAfter && enough < replicas:
		return decide(enough, "%s would have handled the load for the last %s", formatReplicaCount(enough), downAfter)
	}
	if replicas == 0 || (replicas == minReplicas && l.Outstanding+l.Waiting == 0 && a.longTermNeed.value() < scaleUpTolerance) {
		return ScaleDecision{Replicas: replicas} // only new requests can change the decision
	}
	return ScaleDecision{Replicas: replicas, RequeueAfter: time.Second}
}

// recordScaleEvent records a change of the replica count. If a scale-up follows soon after a
// scale-down, the scale-down delay doubles.
func (a *Autoscaler) recordScaleEvent(scale *pb.ScaleSpec, before, after int) {
	switch {
	case after > before:
		a.scaledUpAt = a.lastEvalAt
		if a.scaledDownAt == 0 {
			break
		}
		if a.lastEvalAt-a.scaledDownAt < 2*maxScaleDownBackoff*durationOrDefault(scale.GetDownAfterMs(), defaultScaleDownDelay) {
			a.scaleDownBackoff = min(2*a.scaleDownBackoff, maxScaleDownBackoff)
		} else {
			a.scaleDownBackoff = 1
		}
		a.scaledDownAt = 0
	case after < before && after > 0:
		a.scaledDownAt = a.lastEvalAt
	}
}

// forecastNeed returns the number of replicas that will be needed when a replica started now
// becomes ready, and the forecast horizon. The number is 0 unless the load has a statistically
// significant trend.
func (a *Autoscaler) forecastNeed(scale *pb.ScaleSpec, need float64, now time.Duration) (float64, time.Duration) {
	ahead := durationOrDefault(scale.GetAheadMs(), a.ExpectedStartupTime())
	if now-a.trendSampledAt >= max(ahead/forecastSamplesPerHorizon, time.Second) {
		a.trendSampledAt = now
		a.trend.Observe(now.Seconds(), need)
	}
	if !a.trend.HasTrend() {
		return 0, ahead
	}
	return min(a.trend.Predict((now + ahead).Seconds()).Mean, maxForecastRatio*need), ahead
}

// formatReplicaCount returns "1 replica" or "N replicas".
func formatReplicaCount(n int) string {
	if n == 1 {
		return "1 replica"
	}
	return fmt.Sprintf("%d replicas", n)
}
