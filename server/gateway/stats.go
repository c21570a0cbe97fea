package gateway

import (
	"slices"
	"sync/atomic"
	"time"
)

// This file keeps per-service response counts and latency histograms, which package server/metrics
// exports. The counters only increase, and Prometheus computes the rates.

// LatencyBuckets are the upper bounds of the latency histogram buckets. The range is wide because a
// small model responds in milliseconds and a long response takes minutes.
var LatencyBuckets = [...]time.Duration{5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond,
	250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 30 * time.Second,
	time.Minute, 2 * time.Minute, 5 * time.Minute, 10 * time.Minute}

// statusClientClosedRequest is the status that web servers conventionally record when the client
// disconnects before the response is complete.
const statusClientClosedRequest = 499

// StatusClasses are the labels of the response counters. The class "left" counts client
// disconnects, which are not errors.
var StatusClasses = [...]string{"1xx", "2xx", "3xx", "4xx", "5xx", "left"}

// RequestStats accumulates the request statistics of one service. It is safe for concurrent use.
type RequestStats struct {
	responses [len(StatusClasses)]atomic.Int64
	total     atomicHistogram
	firstByte atomicHistogram
}

// Record counts a finished request. firstByte is the time to the first response byte, or 0 if no
// byte arrived. total is the time to the end of the response.
func (s *RequestStats) Record(status int, firstByte, total time.Duration) {
	switch kind := status/100 - 1; {
	case status == statusClientClosedRequest:
		s.responses[len(StatusClasses)-1].Add(1)
		return
	case kind < 0 || kind >= len(StatusClasses)-1: // count a nonstandard status as 5xx
		s.responses[len(StatusClasses)-2].Add(1)
	default:
		s.responses[kind].Add(1)
	}
	if status/100 == 1 { // the lifetime of an upgraded connection is not a latency
		return
	}
	s.total.observe(total)
	if firstByte > 0 {
		s.firstByte.observe(firstByte)
	}
}

// ServiceStats is a snapshot of the request statistics of one service.
type ServiceStats struct {
	ID, Queue string
	StatsSnapshot
}

// StatsSnapshot is a point-in-time copy of RequestStats.
type StatsSnapshot struct {
	Responses        [len(StatusClasses)]int64
	Latency          Histogram // time to the end of the response
	FirstByteLatency Histogram // time to the first response byte
}

// Snapshot returns the current values of all counters.
func (s *RequestStats) Snapshot() (c StatsSnapshot) {
	for i := range s.responses {
		c.Responses[i] = s.responses[i].Load()
	}
	c.Latency, c.FirstByteLatency = s.total.snapshot(), s.firstByte.snapshot()
	return c
}

// Histogram is a cumulative latency histogram.
type Histogram struct {
	Cumulative [len(LatencyBuckets)]int64 // number of observations <= each of LatencyBuckets
	Count      int64
	Sum        time.Duration
}

// atomicHistogram is a histogram with one bucket for each of LatencyBuckets, plus an overflow
// bucket.
type atomicHistogram struct {
	buckets [len(LatencyBuckets) + 1]atomic.Int64
	sum     atomic.Int64
}

func (h *atomicHistogram) observe(elapsed time.Duration) {
	i, _ := slices.BinarySearch(LatencyBuckets[:], elapsed)
	h.buckets[i].Add(1)
	h.sum.Add(int64(elapsed))
}

func (h *atomicHistogram) snapshot() (out Histogram) {
	for i := range h.buckets {
		out.Count += h.buckets[i].Load()
		if i < len(LatencyBuckets) {
			out.Cumulative[i] = out.Count
		}
	}
	out.Sum = time.Duration(h.sum.Load())
	return out
}
