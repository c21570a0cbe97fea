package main

import (
	"math"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// startupTime is the time from GPU allocation until a replica is ready. It covers loading 141 GB of
// weights from local disks at 2 GB/s, plus 50 s of engine startup (loading cached compiled code,
// capturing graphs and a warm-up run).
const startupTime = 120.0 // seconds

const secondsPerDay = 24 * 3600.0

// nightLoad is the load at 04:00 as a fraction of the peak. The trace covers one hour, so a
// simulated day repeats the trace and varies the rate of new conversations with the time of day.
const nightLoad = 0.2

// demandAt returns the load as a fraction of the peak, at a time in seconds since midnight. The
// load is lowest at 04:00 and highest at 16:00.
func demandAt(at float64) float64 {
	return nightLoad + (1-nightLoad)*(1-math.Cos((at/3600-4)/24*2*math.Pi))/2
}

// dayRequests repeats the trace for 24 hours, for a service whose peak load is peak times the
// trace. Each copy starts at a different offset in the trace. Otherwise the slow rise and fall
// within the traced hour would repeat 24 times, which is unrealistic. Short bursts are preserved.
func dayRequests(lines []traceRecord, peak int, s prefixSharing, seed uint64) []request {
	var all []request
	long := lines[len(lines)-1].at
	for c := range peak {
		for start := -long * float64(c) / float64(peak); start < secondsPerDay; start += long {
			takesPlace := map[uint64]bool{} // whether each conversation is included
			for _, r := range buildConversations(lines, s, seed+uint64(c)*1000+uint64(start+long)*100_000) {
				if r.at += start; r.turn == 0 {
					takesPlace[r.text] = float64(mix(r.text, seed)>>11)/(1<<53) < demandAt(r.at)
				}
				if takesPlace[r.text] && r.at >= 0 && r.at < secondsPerDay {
					all = append(all, r)
				}
			}
		}
	}
	sortByTime(all)
	return all
}

// autoscaledFleet is a fleet sized by the production autoscaler, which receives the same
// information as on a real leader.
type autoscaledFleet struct {
	*fleet
	spec           *pb.ServiceSpec
	scaler         *serving.Autoscaler
	wanted         int
	replicaHistory []float64 // number of replicas that hold GPUs, sampled every minute
}

// autoscale attaches an autoscaler to f and starts the fleet with first replicas.
func autoscale(f *fleet, first int, spec *pb.ServiceSpec) *autoscaledFleet {
	s := &autoscaledFleet{fleet: f, spec: spec, scaler: serving.NewAutoscaler(), wanted: first}
	for range first {
		f.addReplica(0, 0, 1)
	}
	f.tick = s.evaluate
	return s
}

func (f *autoscaledFleet) evaluate(now float64) {
	l := serving.LoadSample{Arrived: int64(len(f.routed)), Ended: f.fleet.ended, Tokens: f.fleet.outputTokens}
	changed, held := false, 0
	for _, e := range f.engines {
		if e.stopped > 0 {
			continue
		}
		held++
		if e.draining {
			if e.outstanding() == 0 {
				e.stopped = now
			}
			continue
		}
		if e.ready <= now {
			l.Ready++
			l.Outstanding += e.outstanding()
			l.Queued += len(e.waiting)
			if e.ready > now-scrapeInterval && e.ready > 0 {
				changed = true
				f.scaler.RecordStartupTime(time.Duration(startupTime * float64(time.Second)))
			}
		}
	}
	if int(now)%60 == 0 {
		f.replicaHistory = append(f.replicaHistory, float64(held))
	}
	v := f.scaler.Decide(f.spec, f.wanted, l, time.Duration(now*float64(time.Second)))
	for ; f.wanted < v.Replicas; f.wanted++ {
		f.addReplica(now, now+startupTime, 1)
	}
	for ; f.wanted > v.Replicas; f.wanted-- {
		f.removeReplica(now)
		changed = true
	}
	if changed {
		f.updateReady(now)
	}
}

// removeReplica stops a replica that is still starting, if there is one. Otherwise it drains the
// replica with the fewest requests.
func (f *autoscaledFleet) removeReplica(now float64) {
	var least *engine
	for _, e := range slices.Backward(f.engines) {
		if e.stopped > 0 || e.draining {
			continue
		}
		if e.ready > now {
			e.stopped = now
			return
		}
		if least == nil || e.outstanding() < least.outstanding() {
			least = e
		}
	}
	least.draining = true
}

// deviceHours returns the GPU-hours that f has used by time end, including replica startup.
func deviceHours(f *fleet, end float64) float64 {
	sum := 0.0
	for _, e := range f.engines {
		stopped := e.stopped
		if stopped == 0 {
			stopped = end
		}
		sum += (stopped - e.started) * float64(e.devices) / 3600
	}
	return sum
}

// dayResult holds the metrics of one fleet over one day.
type dayResult struct {
	Fleet       string  `json:"fleet"`
	TTFTP50     float64 `json:"ttft_p50_s"`
	TTFTP99     float64 `json:"ttft_p99_s"`
	WorstP99    float64 `json:"ttft_p99_worst_hour_s"`
	DeviceHours float64 `json:"gpu_hours"`
}
