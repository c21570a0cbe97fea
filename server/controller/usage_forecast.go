package controller

import (
	"fmt"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/server/usageforecast"
)

// usageTracker fits a model to an attempt's resource usage, summed over its tasks. The model's time
// axis is seconds since the attempt was placed.
type usageTracker struct {
	epoch       uint64
	latest      map[string]*pb.Sample // latest sample by task ID
	leadTaskID  string                // task whose samples trigger a new data point
	fit         usageforecast.JobSeries
	points      []usagePoint // oldest first
	evictReason string       // reason to evict the attempt before an OOM kill; empty if there is none
}

// usagePoint is one usage measurement, with values indexed like sampledResources. The type is
// compact because a large cluster stores millions of points.
type usagePoint struct {
	atMS   int64
	values [4]float32
}

// minSampleInterval is the minimum time between two data points. Agents normally sample every few
// seconds.
const minSampleInterval = time.Second

// maxUsagePoints is the maximum number of data points kept per attempt for display.
const maxUsagePoints = 512

// sampledResources lists the resources that agents sample, with the units that the API reports.
var sampledResources = [4]struct {
	resource usageforecast.Resource
	unit     string
	scale    float64 // factor from the sample's unit to unit
	of       func(*pb.Sample) int64
	request  func(*pb.Resources) float64
}{
	{usageforecast.CPU, "cores", 1e-3, (*pb.Sample).GetCpuMilli, func(r *pb.Resources) float64 { return float64(r.GetCpuMilli()) / 1000 }},
	{usageforecast.HostMemory, "bytes", 1, (*pb.Sample).GetMemoryBytes, func(r *pb.Resources) float64 { return float64(r.GetMemoryBytes()) }},
	{usageforecast.Disk, "bytes", 1, (*pb.Sample).GetDiskBytes, func(*pb.Resources) float64 { return 0 }},
	{usageforecast.DeviceMemory, "bytes", 1, (*pb.Sample).GetGpuMemoryBytes,
		func(r *pb.Resources) float64 { return float64(r.GetGpuMemoryBytes()) * float64(r.GetGpus()) }},
}

// recordUsageSample stores a task's usage sample. Each sample from the lead task, the first task of
// the attempt to report, adds a data point that sums the latest samples of all tasks.
func (c *Controller) recordUsageSample(e *jobEntry, task *pb.Task, s *pb.Sample) {
	if s == nil || e.attempt == nil {
		return
	}
	d := e.usage
	if d == nil || d.epoch != task.Epoch {
		d = &usageTracker{epoch: task.Epoch, latest: map[string]*pb.Sample{}, leadTaskID: task.Id}
		e.usage = d
	}
	if before := d.latest[task.Id]; before != nil && before.TimeMs >= s.TimeMs {
		return
	}
	d.latest[task.Id] = s
	if task.Id != d.leadTaskID {
		return
	}
	nowMS := c.wallClockMS()
	if n := len(d.points); n > 0 && nowMS-d.points[n-1].atMS < minSampleInterval.Milliseconds() {
		return
	}
	t := float64(nowMS-e.attempt.PlacedMs) / 1000
	now := usagePoint{atMS: nowMS}
	for i := range sampledResources {
		sum := int64(0)
		// unordered: a sum of integers does not depend on the order.
		for _, sample := range d.latest {
			sum += sampledResources[i].of(sample)
		}
		value := float64(sum) * sampledResources[i].scale
		d.fit.SeriesFor(sampledResources[i].resource).Observe(t, value)
		now.values[i] = float32(value)
	}
	d.points = append(d.points, now)
	if len(d.points) > maxUsagePoints {
		d.points = slices.Delete(d.points, 0, maxUsagePoints/4)
	}
	if reason, ok := c.predictMemoryExhaustion(e, nowMS); ok && d.evictReason == "" {
		d.evictReason = reason
		c.timers.nextDueAt = c.now
	}
}

// forecastBandPoints is the number of future points in a forecast.
const forecastBandPoints = 32

// Forecast returns the fitted resource usage of a job, and a prediction band for the next
// horizonMS. The result has no series if the job has no usage samples.
func (c *Controller) Forecast(jobID string, horizonMS int64) *pb.Forecast {
	out := &pb.Forecast{JobId: jobID}
	c.syncView()
	e := c.view.jobs[jobID]
	if e == nil || e.usage == nil || e.usage.epoch != e.job.Epoch {
		return out
	}
	nowMS, placed := c.wallClockMS(), e.attempt.GetPlacedMs()
	for i := range sampledResources {
		series := e.usage.fit.SeriesFor(sampledResources[i].resource)
		if series.SampleCount() == 0 || !slices.ContainsFunc(e.usage.points, func(p usagePoint) bool { return p.values[i] > 0 }) {
			continue
		}
		line := series.FittedLine()
		_, start, _ := series.CurrentPhase()
		s := &pb.ForecastSeries{Resource: sampledResources[i].resource.String(), Unit: sampledResources[i].unit,
			Level: line.Intercept + line.Slope*start, Slope: line.Slope * 3600, Significant: series.HasTrend(),
			PhaseStartMs: placed + int64(start*1000), Request: totalRequested(e.job.GetSpec(), e.attempt.GetCounts(), sampledResources[i].request)}
		for _, p := range e.usage.points {
			s.Samples = append(s.Samples, &pb.ForecastPoint{TimeMs: p.atMS, Mean: float64(p.values[i])})
		}
		for k := range forecastBandPoints + 1 {
			at := nowMS + horizonMS*int64(k)/forecastBandPoints
			p := series.Predict(float64(at-placed) / 1000)
			s.Band = append(s.Band, &pb.ForecastPoint{TimeMs: at, Mean: p.Mean, Low: p.Lo, High: p.Hi})
		}
		out.Series = append(out.Series, s)
	}
	return out
}

func totalRequested(spec *pb.JobSpec, counts []int32, of func(*pb.Resources) float64) float64 {
	sum := 0.0
	for i, r := range spec.GetRoles() {
		count := r.Count
		if i < len(counts) {
			count = counts[i]
		}
		sum += float64(count) * of(r.GetResources())
	}
	return sum
}

// exhaustionLeadMS is how long before predicted memory exhaustion a job is stopped. The lead time
// covers the grace period, in which the job can save a checkpoint, and the sampling delay.
const exhaustionLeadMS = 60_000

// After an eviction for memory growth, the next attempt is exempt from such evictions for
// minMemoryEvictionBackoffMS. The exemption doubles each time, up to maxMemoryEvictionBackoffMS.
// This lets a job whose memory levels off near its request reach that plateau, and limits the time
// lost to restarts.
const (
	minMemoryEvictionBackoffMS = int64(10 * time.Minute / time.Millisecond)
	maxMemoryEvictionBackoffMS = int64(time.Hour / time.Millisecond)
)

// memoryEvictionBackoffMS returns how long an attempt must run before an eviction for memory growth
// is allowed, based on the number of consecutive earlier such evictions.
func (c *Controller) memoryEvictionBackoffMS(e *jobEntry) int64 {
	minimum := int64(0)
	for epoch := e.job.Epoch - 1; epoch > 0 && minimum < maxMemoryEvictionBackoffMS; epoch-- {
		if c.st.Attempt(e.job.Id, epoch).GetEviction() != pb.EvictionKind_EVICTION_KIND_FORECAST {
			break
		}
		minimum = backoff.Delay(minMemoryEvictionBackoffMS, maxMemoryEvictionBackoffMS, int(e.job.Epoch-1-epoch))
	}
	return minimum
}

// predictMemoryExhaustion reports whether an attempt's memory usage has a significant upward trend
// and may exceed the job's request within exhaustionLeadMS. The kernel would kill the job at that
// limit. A graceful restart frees leaked memory and loses at most the work since the last
// checkpoint. Only jobs that have saved a checkpoint or declare a checkpoint interval qualify.
func (c *Controller) predictMemoryExhaustion(e *jobEntry, nowMS int64) (reason string, ok bool) {
	spec := e.job.GetSpec()
	if e.usage == nil || e.usage.epoch != e.job.Epoch || spec.GetCheckpointEveryMs() <= 0 && e.job.SavedMs == 0 || e.attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return "", false
	}
	series := e.usage.fit.SeriesFor(usageforecast.HostMemory)
	limit := totalRequested(spec, e.attempt.GetCounts(), sampledResources[1].request)
	if limit <= 0 || !series.HasTrend() || series.FittedLine().Slope <= 0 {
		return "", false
	}
	if nowMS-e.attempt.PlacedMs < c.memoryEvictionBackoffMS(e) {
		return "", false
	}
	age := float64(nowMS-e.attempt.PlacedMs) / 1000
	exhaustedAt, ok := series.PredictExhaustion(limit, age, age+2*exhaustionLeadMS/1000)
	if !ok || exhaustedAt > age+exhaustionLeadMS/1000 {
		return "", false
	}
	return fmt.Sprintf("the job's memory usage is growing by %.0f MiB per hour and would exceed the requested %.0f MiB in %.0f s",
		series.FittedLine().Slope*3600/(1<<20), limit/(1<<20), exhaustedAt-age), true
}
