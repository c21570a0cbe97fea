package main

import "llmos/test/bench/stats"

// runResult holds the metrics of one run. Times are in seconds.
type runResult struct {
	Rule     string  `json:"rule"`
	TTFTMean float64 `json:"ttft_mean_s"`
	TTFTP50  float64 `json:"ttft_p50_s"`
	TTFTP90  float64 `json:"ttft_p90_s"`
	TTFTP99  float64 `json:"ttft_p99_s"`
	TokenP50 float64 `json:"tpot_p50_s"`
	TokenP99 float64 `json:"tpot_p99_s"`
	Cached   float64 `json:"cached_share"` // fraction of prompt tokens served from the cache
}

// deviceSeconds returns the GPU-seconds that the given number of replicas use per 1,000 output
// tokens. Only requests that arrive within w count.
func deviceSeconds(m *engineSpec, replicas int, requests []request, w window) float64 {
	tokens := 0
	for i := range requests {
		if w.contains(requests[i].at) {
			tokens += requests[i].answer
		}
	}
	return (w.to - w.from) * float64(replicas*m.devices) / float64(max(tokens, 1)) * 1000
}

// window is a time range of the trace, in seconds since the start of the trace.
type window struct{ from, to float64 }

func (w window) contains(at float64) bool { return w.from <= at && at < w.to }

// measure computes the metrics for the requests that arrived within w.
func measure(rule string, f *fleet, w window) runResult {
	var first, token []float64
	cached, prompts := 0, 0
	waited := 0.0
	for _, x := range f.routed {
		if !w.contains(x.at) {
			continue
		}
		first = append(first, x.firstTokenAt-x.at)
		waited += x.firstTokenAt - x.at
		if x.answer > 1 {
			token = append(token, (x.lastTokenAt-x.firstTokenAt)/float64(x.answer-1))
		}
		cached, prompts = cached+x.cached, prompts+x.prompt
	}
	return runResult{Rule: rule, TTFTMean: waited / float64(max(len(first), 1)),
		TTFTP50: stats.Median(first), TTFTP90: stats.Quantile(first, 0.9), TTFTP99: stats.Quantile(first, 0.99),
		TokenP50: stats.Median(token), TokenP99: stats.Quantile(token, 0.99), Cached: float64(cached) / float64(max(prompts, 1))}
}
