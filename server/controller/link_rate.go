package controller

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

// linkRateChangeThreshold is the relative change in a node's link rate that updates the scheduler
// view. Smaller changes are ignored, because every update invalidates the scheduler's cached data
// for the node.
const linkRateChangeThreshold = 0.25

// medianLinkRate returns a node's median receive rate in bytes per second. links must not be empty.
func medianLinkRate(links []*pb.LinkSample) float64 {
	rates := make([]int64, len(links))
	for i, l := range links {
		rates[i] = l.GetBytesPerS()
	}
	slices.Sort(rates)
	return float64(rates[len(rates)/2])
}

// updateLinkRate records a node's download rate in bytes per second, if the rate changed
// significantly.
func (s *schedulerView) updateLinkRate(nodeID string, rate float64) {
	e := s.nodeByID[nodeID]
	if e == nil || rate <= 0 {
		return
	}
	if prev := e.value.LinkRate; prev > 0 && rate > prev*(1-linkRateChangeThreshold) && rate < prev*(1+linkRateChangeThreshold) {
		return
	}
	e.value.LinkRate = rate
	s.refreshNodeStatus(e)
	s.stale = true
}
