package serving_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// autoscalerSim simulates a service for an Autoscaler in steps of one second. Each replica handles
// a few requests at a time, and the remaining requests wait at the gateways.
type autoscalerSim struct {
	spec     *pb.ServiceSpec
	scaler   *serving.Autoscaler
	draw     *rand.Rand
	takes    int           // duration of a request, in seconds
	each     int           // number of concurrent requests per replica
	start    time.Duration // startup time of a replica
	now      time.Duration
	starting []time.Duration // the time at which each starting replica becomes ready
	wanted   int
	ready    int
	busy     []int // remaining seconds of each running request
	queue    []time.Duration
	load     serving.LoadSample
	changes  []string
	longest  time.Duration // the longest time that a request has waited
	held     time.Duration // total running time of all replicas
}

func newAutoscalerSim(spec *pb.ServiceSpec, seed uint64) *autoscalerSim {
	n := int(spec.ReplicasMin)
	return &autoscalerSim{spec: spec, scaler: serving.NewAutoscaler(), draw: rand.New(rand.NewPCG(seed, 1)), takes: 8, each: 8,
		start: 30 * time.Second, wanted: n, ready: n}
}

// simulateSecond simulates one second, in which rate requests arrive on average, and runs the
// autoscaler.
func (f *autoscalerSim) simulateSecond(rate float64) {
	f.now += time.Second
	for ; rate > 0; rate-- {
		if f.draw.Float64() < rate {
			f.queue = append(f.queue, f.now)
			f.load.Arrived++
		}
	}
	left := f.busy[:0]
	for _, s := range f.busy {
		if s > 1 {
			left = append(left, s-1)
		} else {
			f.load.Ended++
		}
	}
	f.busy = left
	waiting := f.starting[:0]
	for _, at := range f.starting {
		if at <= f.now {
			f.ready++
			f.scaler.RecordStartupTime(f.start)
		} else {
			waiting = append(waiting, at)
		}
	}
	f.starting = waiting
	f.load.Wait = 0
	for len(f.queue) > 0 && len(f.busy) < f.ready*f.each {
		f.load.Wait = max(f.load.Wait, f.now-f.queue[0])
		f.queue = f.queue[1:]
		f.busy = append(f.busy, f.takes)
	}
	if len(f.queue) > 0 {
		f.load.Wait = f.now - f.queue[0]
	}
	f.longest = max(f.longest, f.load.Wait)
	f.load.Ready, f.load.Outstanding, f.load.Waiting = f.ready, len(f.busy), len(f.queue)
	f.held += time.Duration(f.ready+len(f.starting)) * time.Second
	f.applyScaleDecision(f.scaler.Decide(f.spec, f.wanted, f.load, f.now))
}

func (f *autoscalerSim) applyScaleDecision(v serving.ScaleDecision) {
	if v.Replicas == f.wanted {
		return
	}
	f.changes = append(f.changes, fmt.Sprintf("%s: %d to %d: %s", f.now, f.wanted, v.Replicas, v.Reason))
	for f.wanted = v.Replicas; f.ready+len(f.starting) < f.wanted; {
		f.starting = append(f.starting, f.now+f.start)
	}
	if surplus := f.ready + len(f.starting) - f.wanted; surplus > 0 {
		cut := min(surplus, len(f.starting))
		f.starting = f.starting[:len(f.starting)-cut]
		f.ready -= surplus - cut
	}
}

func (f *autoscalerSim) simulate(d time.Duration, rate func(time.Duration) float64) {
	for end := f.now + d; f.now < end; {
		f.simulateSecond(rate(f.now))
	}
}

func constantRate(rate float64) func(time.Duration) float64 {
	return func(time.Duration) float64 { return rate }
}

// TestAutoscalerScalesUpAndDownWithLoad checks that a load that needs 5 replicas gets about that
// many, and that 1 replica remains after the load ends.
func TestAutoscalerScalesUpAndDownWithLoad(t *testing.T) {
	f := newAutoscalerSim(&pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 20, Scale: &pb.ScaleSpec{Outstanding: 6}}, 1)
	f.simulate(10*time.Minute, constantRate(3.5)) // This rate results in 28 concurrent requests.
	if f.wanted < 5 || f.wanted > 9 {
		t.Errorf("the autoscaler chose %d replicas for 28 concurrent requests at 6 per replica, want 5 to 9; changes:\n%q",
			f.wanted, f.changes)
	}
	if len(f.queue) > 0 {
		t.Errorf("%d requests are queued after 10 minutes of steady load, want 0", len(f.queue))
	}
	f.simulate(12*time.Minute, constantRate(0))
	if f.wanted != 1 {
		t.Errorf("the autoscaler chose %d replicas after 12 minutes without requests, want 1; changes:\n%q", f.wanted, f.changes)
	}
}

// TestAutoscalerScalesToZeroAndUpOnRequest checks that an idle service with a minimum of 0 stops
// its last replica, and that one request immediately starts a replica.
func TestAutoscalerScalesToZeroAndUpOnRequest(t *testing.T) {
	f := newAutoscalerSim(&pb.ServiceSpec{ReplicasMax: 3, Scale: &pb.ScaleSpec{SleepAfterMs: 60_000}}, 1)
	f.simulate(time.Minute, constantRate(0))
	if f.wanted != 0 {
		t.Fatalf("the autoscaler scaled up without a request, want 0 replicas; changes: %q", f.changes)
	}
	f.simulateSecond(1)
	if f.wanted != 1 {
		t.Fatalf("the autoscaler chose %d replicas for one queued request, want 1", f.wanted)
	}
	f.simulate(2*time.Minute, constantRate(0))
	if f.wanted != 0 || f.load.Ended != 1 {
		t.Errorf("after 2 idle minutes the service has %d replicas and %d finished requests, want 0 and 1; changes: %q",
			f.wanted, f.load.Ended, f.changes)
	}
}

// TestAutoscalerDoesNotOscillate applies random loads. The replica count must stay within its
// limits, must not decrease within down_after_ms of an increase, and must stabilize under a steady
// load.
func TestAutoscalerDoesNotOscillate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		minReplicas := rapid.IntRange(0, 2).Draw(t, "least")
		spec := &pb.ServiceSpec{ReplicasMin: int32(minReplicas), ReplicasMax: 16,
			Scale: &pb.ScaleSpec{DownAfterMs: rapid.Int64Range(60_000, 300_000).Draw(t, "down_after_ms")}}
		if rapid.Bool().Draw(t, "by queue") {
			spec.Scale.QueueMs = 2000
		}
		f := newAutoscalerSim(spec, rapid.Uint64().Draw(t, "seed"))
		f.takes = rapid.IntRange(1, 20).Draw(t, "takes")
		upAt := -time.Hour
		second := func(rate float64) {
			before := f.wanted
			f.simulateSecond(rate)
			if f.wanted < minReplicas || f.wanted > 16 {
				t.Fatalf("the autoscaler chose %d replicas, want %d to 16", f.wanted, minReplicas)
			}
			if f.wanted > before {
				upAt = f.now
			} else if f.wanted < before && f.wanted > 0 && f.now-upAt < time.Duration(spec.Scale.DownAfterMs)*time.Millisecond {
				t.Fatalf("the autoscaler scaled down %s after scaling up, want a delay of at least %d ms; changes: %q",
					f.now-upAt, spec.Scale.DownAfterMs, f.changes)
			}
		}
		for _, rate := range rapid.SliceOfN(rapid.Float64Range(0, 8), 1, 4).Draw(t, "rates") {
			for range rapid.IntRange(10, 400).Draw(t, "seconds") {
				second(rate)
			}
		}
		rate := rapid.Float64Range(0, float64(16*f.each)/float64(f.takes)*0.7).Draw(t, "steady")
		for range 1200 {
			second(rate)
		}
		rest := len(f.changes)
		for range 1200 {
			second(rate)
		}
		if len(f.changes) > rest+6 {
			t.Fatalf("the autoscaler changed the replica count more than 6 times under a steady load of %.1f/s, want at most 6; changes: %q",
				rate, f.changes)
		}
		if len(f.queue) > 20*f.each {
			t.Fatalf("%d requests are queued although the service can scale up, want at most %d; changes: %q",
				len(f.queue), 20*f.each, f.changes)
		}
	})
}
