package jobreport

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"sync"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/proto/taskconventions"
)

// This file builds a job's metric time series from the tasks' progress lines and from the resource
// usage that agents measured. Memory use is bounded for logs of any length: adjacent samples are
// merged into one point, which keeps their mean, minimum and maximum.

const (
	defaultPointsPerSeries = 500
	maxPointsPerSeries     = 2000
	minPointsPerSeries     = 16      // even if maxTotalPoints is exceeded
	maxTotalPoints         = 1 << 16 // across all series; a response of about 2 MiB
	maxSeries              = 2048    // further series are dropped
	maxSeriesNames         = 64
)

// resourceUnits are the units of the metrics that agents measure.
var resourceUnits = map[string]string{"cpu": "cores", "memory": "bytes", "gpu": "%", "gpu_memory": "bytes"}

// SeriesCollector collects the series for one GetSeries request. It is safe for concurrent use.
type SeriesCollector struct {
	names map[string]bool // requested names; empty means all

	mu          sync.Mutex
	pointLimit  int // current maximum of points per series
	totalPoints int // points in all series
	series      map[seriesKey]*timeSeries
}

type seriesKey struct {
	name            string
	isResourceUsage bool // measured by the agent, not reported by the task
	epoch, rank     int32
}

type timeSeries struct {
	points          []seriesPoint
	samplesPerPoint int  // samples merged into one point
	isAutomatic     bool // read from a Trainer's output
}

// seriesPoint summarizes consecutive samples.
type seriesPoint struct {
	first, last   int64 // times of the first and last sample
	step          int64 // at the last sample
	count         int
	sum, min, max float64
}

// NewSeriesCollector validates req and returns a collector for the requested series.
func NewSeriesCollector(req *pb.GetSeriesRequest) (*SeriesCollector, error) {
	c := &SeriesCollector{names: map[string]bool{}, pointLimit: int(req.GetPoints()), series: map[seriesKey]*timeSeries{}}
	if c.pointLimit == 0 {
		c.pointLimit = defaultPointsPerSeries
	}
	if c.pointLimit < 2 || c.pointLimit > maxPointsPerSeries {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the number of points per series must be from 2 to %d, not %d", maxPointsPerSeries, req.GetPoints()).
			Hint("omit the field to get %d points", defaultPointsPerSeries).At("points", 0)
	}
	if req.GetRank() < 0 || req.GetEpoch() < 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the rank and the attempt number must not be negative").Hint("ranks start at 0 and attempts start at 1; omit a field to select all")
	}
	for _, list := range req.GetNames() {
		for name := range strings.SplitSeq(list, ",") {
			c.names[strings.TrimSpace(name)] = true
		}
	}
	if delete(c.names, ""); len(c.names) > maxSeriesNames {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request lists %d series names; the limit is %d", len(c.names), maxSeriesNames).
			Hint("omit the names to get all series").At("names", 0)
	}
	return c, nil
}

// RequestedRankOr returns req.Rank if it is set, and all otherwise.
func RequestedRankOr(req *pb.GetSeriesRequest, all int32) int32 {
	if req.Rank == nil {
		return all
	}
	return req.GetRank()
}

// Task returns a function that consumes a task's log, or the task's resource usage log, chunk by
// chunk.
func (c *SeriesCollector) Task(epoch uint64, rank int32, isResourceUsage bool) func(*pb.LogChunk) {
	var lines taskconventions.ProgressScanner
	var values []taskconventions.MetricValue
	var step int64 // a line without a step belongs to the latest step
	return func(chunk *pb.LogChunk) {
		if chunk.Stderr || len(chunk.Data) == 0 {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		lines.Scan(chunk.Data, func(line string, _ int) {
			values = values[:0]
			taskconventions.ParseProgressLine(line, func(name string, count int64, value float64) {
				if taskconventions.IsStepCounter(name) {
					value = float64(count)
				}
				if name == "step" {
					step = count
				}
				if taskconventions.IsFinite(value) && (len(c.names) == 0 || c.names[name]) {
					values = append(values, taskconventions.MetricValue{Name: name, Value: value})
				}
			})
			isAutomatic := strings.HasPrefix(line, taskconventions.AutomaticPrefix+" ")
			for _, v := range values {
				c.addTaskSample(seriesKey{v.Name, isResourceUsage, int32(epoch), rank}, isAutomatic, chunk.TimeMs, step, v.Value)
			}
		})
	}
}

// AddEvaluations adds the scores of a job's evaluations as series of the given rank. The series
// have epoch 0, because they span all attempts. Call AddEvaluations after the logs have been read,
// so that a series of the trainer keeps its name.
func (c *SeriesCollector) AddEvaluations(job *pb.Job, rank int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken := map[string]bool{}
	for key := range c.series {
		taken[key.name] = true
	}
	for _, m := range job.EvaluationMetrics {
		name := runmetrics.EvaluationPrefix + m.Name
		if taken[name] || len(c.names) > 0 && !c.names[name] {
			continue
		}
		for _, score := range m.Scores {
			if score.NonFinite == "" {
				c.addSample(seriesKey{name: name, rank: rank}, score.SubmittedMs, score.Step, score.Value)
			}
		}
	}
}

// addTaskSample is like addSample, but a reported series replaces an automatic one of the same name.
func (c *SeriesCollector) addTaskSample(k seriesKey, isAutomatic bool, at, step int64, value float64) {
	if old := c.series[k]; old != nil && old.isAutomatic != isAutomatic {
		if isAutomatic {
			return
		}
		c.totalPoints -= len(old.points)
		delete(c.series, k)
	}
	c.addSample(k, at, step, value)
	if series := c.series[k]; series != nil {
		series.isAutomatic = isAutomatic
	}
}

// addSample adds a sample to a series. c.mu must be held.
func (c *SeriesCollector) addSample(k seriesKey, at, step int64, value float64) {
	to := c.series[k]
	if to == nil {
		if len(c.series) >= maxSeries {
			return
		}
		to = &timeSeries{samplesPerPoint: 1}
		c.series[k] = to
	}
	if n := len(to.points); n > 0 && to.points[n-1].count < to.samplesPerPoint {
		to.points[n-1].merge(seriesPoint{at, at, step, 1, value, value, value})
		return
	}
	if len(to.points) >= c.pointLimit {
		c.totalPoints -= to.halveResolution()
	}
	to.points = append(to.points, seriesPoint{at, at, step, 1, value, value, value})
	if c.totalPoints++; c.totalPoints <= maxTotalPoints || c.pointLimit <= minPointsPerSeries {
		return
	}
	c.pointLimit = max(c.pointLimit/2, minPointsPerSeries)
	for _, other := range c.series { // map order is irrelevant, as each series is downsampled separately
		for len(other.points) > c.pointLimit {
			c.totalPoints -= other.halveResolution()
		}
	}
}

// halveResolution merges each pair of adjacent points and returns the number of points removed.
func (s *timeSeries) halveResolution() int {
	before, kept := len(s.points), s.points[:0]
	for pair := range slices.Chunk(s.points, 2) {
		p := pair[0]
		if len(pair) == 2 {
			p.merge(pair[1])
		}
		kept = append(kept, p)
	}
	s.points, s.samplesPerPoint = kept, 2*s.samplesPerPoint
	return before - len(kept)
}

func (p *seriesPoint) merge(next seriesPoint) {
	p.last = max(p.last, next.last)
	p.step = next.step
	p.count += next.count
	p.sum += next.sum
	p.min, p.max = min(p.min, next.min), max(p.max, next.max)
}

// Response returns the series sorted by name, attempt and rank.
func (c *SeriesCollector) Response() *pb.GetSeriesResponse {
	c.mu.Lock()
	defer c.mu.Unlock()
	resp := &pb.GetSeriesResponse{}
	if len(c.series) == 0 {
		return resp
	}
	resp.FromMs = math.MaxInt64
	keys := make([]seriesKey, 0, len(c.series))
	for k, curve := range c.series {
		keys = append(keys, k)
		for _, p := range curve.points {
			resp.FromMs = min(resp.FromMs, p.first)
		}
	}
	slices.SortFunc(keys, func(a, b seriesKey) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.rank, b.rank), cmp.Compare(seriesUnit(a), seriesUnit(b)))
	})
	for _, k := range keys {
		s := &pb.Series{Name: k.name, Unit: seriesUnit(k), Rank: k.rank, Epoch: k.epoch}
		for _, p := range c.series[k].points {
			s.AtS = append(s.AtS, float64((p.first+p.last)/2-resp.FromMs)/1000)
			s.Value = append(s.Value, p.sum/float64(p.count))
			s.Least = append(s.Least, p.min)
			s.Most = append(s.Most, p.max)
			if !k.isResourceUsage {
				s.Step = append(s.Step, float64(p.step))
			}
		}
		resp.Series = append(resp.Series, s)
	}
	return resp
}

func seriesUnit(k seriesKey) string {
	if !k.isResourceUsage {
		return ""
	}
	return resourceUnits[k.name]
}
