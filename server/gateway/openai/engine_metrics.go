package openai

import (
	"bytes"
	"strconv"

	"llmos/proto/inference"
)

// This file parses the metrics of inference engines in the Prometheus text format.

// EngineLoad is the current load of an inference engine.
type EngineLoad struct {
	Running int // requests being processed
	Waiting int // requests accepted but not started
}

// ParseEngineLoad extracts an engine's load from Prometheus text. It returns false if the engine's
// queue metric is missing.
func ParseEngineLoad(n inference.Metrics, text []byte) (EngineLoad, bool) {
	waiting, ok := FindPrometheusMetric(text, n.Waiting)
	running, _ := FindPrometheusMetric(text, n.Running)
	return EngineLoad{Running: int(running), Waiting: int(waiting)}, ok
}

// duplicatingLabels are labels across which SGLang repeats the same count. SGLang exports a total
// next to the per-priority values, and the same value for every tensor-parallel rank.
var duplicatingLabels = []string{`priority="`, `tp_rank="`}

// FindPrometheusMetric sums the series of the named metric and reports whether the metric is present.
// An engine with several instances exports one series per instance.
// Series that differ only in duplicatingLabels are counted once.
func FindPrometheusMetric(text []byte, name string) (sum float64, ok bool) {
	var seen map[string]float64 // largest value of each duplicated series, keyed by the remaining labels
	for name != "" && len(text) > 0 {
		line, rest, _ := bytes.Cut(text, []byte("\n"))
		text = rest
		after, found := bytes.CutPrefix(line, []byte(name))
		if !found || len(after) == 0 || after[0] != '{' && after[0] != ' ' {
			continue
		}
		// A label value may contain braces, so the labels end at the last brace. A timestamp may
		// follow the value.
		fields := bytes.Fields(after[bytes.LastIndexByte(after, '}')+1:])
		if len(fields) == 0 {
			continue
		}
		n, err := strconv.ParseFloat(string(fields[0]), 64)
		if err != nil || n != n {
			continue
		}
		if others, stripped := stripDuplicatingLabels(after); stripped {
			if seen == nil {
				seen = map[string]float64{}
			}
			before := seen[others]
			seen[others] = max(before, n) // the total is at least as large as each part
			sum -= min(before, n)
		}
		sum += n
		ok = true
	}
	return sum, ok
}

// stripDuplicatingLabels returns the labels of a series without duplicatingLabels, and reports
// whether any label was removed.
func stripDuplicatingLabels(series []byte) (others string, stripped bool) {
	labels, _, _ := bytes.Cut(series, []byte("}"))
	for _, name := range duplicatingLabels {
		from := bytes.Index(labels, []byte(name))
		if from <= 0 || labels[from-1] != '{' && labels[from-1] != ',' {
			continue
		}
		length := bytes.IndexByte(labels[from+len(name):], '"')
		if length < 0 {
			continue
		}
		rest := labels[from+len(name)+length+1:]
		labels, stripped = append(append([]byte(nil), labels[:from]...), bytes.TrimPrefix(rest, []byte(","))...), true
	}
	return string(bytes.TrimSuffix(labels, []byte(","))), stripped
}
