package taskconventions

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/limits"
)

// MetricSummary summarizes the metrics that one task has reported. It mirrors the protobuf message
// of the same name, because the shim does not link protobuf. Shims store the JSON form.
type MetricSummary struct {
	Step    int64    `json:"step"`
	Metrics []Metric `json:"metrics"` // sorted by name
}

// Metric summarizes the values of one metric.
type Metric struct {
	Name          string  `json:"name"`
	Count         int64   `json:"count"` // of finite values
	Last          float64 `json:"last"`
	Min           float64 `json:"min"`
	Max           float64 `json:"max"`
	MinStep       int64   `json:"min_step"`
	MaxStep       int64   `json:"max_step"`
	NonFinite     string  `json:"non_finite,omitempty"` // the latest value, if that value is not finite
	NonFiniteStep int64   `json:"non_finite_step,omitempty"`
}

// IsFinite reports whether a value is neither NaN nor infinite. JSON cannot represent other values.
func IsFinite(value float64) bool { return !math.IsNaN(value) && !math.IsInf(value, 0) }

// MetricValue is one value of a progress report.
type MetricValue struct {
	Name  string
	Value float64
}

// With returns the summary after one more report. s can be nil, and is not modified. A step of 0
// means that the report has no step. Metrics beyond the first limits.ProgressValues are ignored.
func (s *MetricSummary) With(step int64, values []MetricValue) *MetricSummary {
	if s == nil && len(values) == 0 {
		return nil
	}
	next := &MetricSummary{Step: step}
	if s != nil {
		next.Metrics = slices.Clone(s.Metrics)
		if step == 0 {
			next.Step = s.Step
		}
	}
	for _, v := range values {
		i, found := slices.BinarySearchFunc(next.Metrics, v.Name, func(m Metric, name string) int { return strings.Compare(m.Name, name) })
		if !found {
			if len(next.Metrics) == limits.ProgressValues {
				continue
			}
			next.Metrics = slices.Insert(next.Metrics, i, Metric{Name: strings.Clone(v.Name)})
		}
		next.Metrics[i].add(next.Step, v.Value)
	}
	return next
}

func (m *Metric) add(step int64, value float64) {
	if !IsFinite(value) {
		if m.NonFinite == "" {
			m.NonFiniteStep = step
		}
		m.NonFinite = strconv.FormatFloat(value, 'g', -1, 64)
		return
	}
	m.NonFinite, m.NonFiniteStep = "", 0
	if m.Count == 0 || value < m.Min {
		m.Min, m.MinStep = value, step
	}
	if m.Count == 0 || value > m.Max {
		m.Max, m.MaxStep = value, step
	}
	m.Last = value
	m.Count++
}
