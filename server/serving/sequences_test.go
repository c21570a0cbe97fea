package serving_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

// TestServiceReachesDesiredStateOrExplainsWhyNot applies random, overlapping updates, scaling,
// crashes and node drains to a loaded service that may fill its cluster. No reconciler decision may
// interrupt a request or stop the last ready replica.
func TestServiceReachesDesiredStateOrExplainsWhyNot(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		spec := drawn(t, rapid.Bool().Draw(t, "scaled"))
		nodes := rapid.IntRange(1, 4).Draw(t, "nodes")
		w := newWorld(spec, nodes, (int(spec.ReplicasMin)+nodes-1)/nodes+rapid.IntRange(0, 1).Draw(t, "spare"), rapid.Uint64().Draw(t, "seed"))
		w.rate = 2
		w.door("a")
		w.door("b")
		w.pass(30 * time.Second)
		for range rapid.IntRange(1, 8).Draw(t, "steps") {
			switch rapid.IntRange(0, 3).Draw(t, "event") {
			case 0:
				w.revise(drawnTemper(t))
			case 1:
				w.resize(int32(rapid.IntRange(1, 5).Draw(t, "replicas")))
			case 2:
				if r := w.any(t); r != nil {
					w.say("%s is killed", r.job.Id)
					w.end(r, pb.JobState_JOB_STATE_FAILED, "killed")
				}
			default:
				if r := w.any(t); r != nil {
					w.displace(r)
				}
			}
			w.answersOn(t, seconds(t, 0, 60, "wait"))
		}
		w.rate = 0.3
		w.answersOn(t, 15*time.Minute)
		w.endsWell(t)
	})
}

func (w *world) any(t *rapid.T) *sim {
	if len(w.replicas) == 0 {
		return nil
	}
	return w.replicas[rapid.IntRange(0, len(w.replicas)-1).Draw(t, "replica")]
}

// resize sets the replica count, as llmos scale does.
func (w *world) resize(n int32) {
	w.say("scaled to %d by hand", n)
	w.job.Spec.Service.ReplicasMin, w.job.Spec.Service.ReplicasMax, w.job.Serving.Replicas = n, n, n
	w.index++
	w.changed = true
}

// displace evicts a replica from its node, as a drain or a preemption does. The replica's requests
// finish first, and the replica becomes pending.
func (w *world) displace(r *sim) {
	if r.node < 0 {
		return
	}
	w.say("%s loses its place", r.job.Id)
	for _, g := range w.gateways {
		g.requests = slices.DeleteFunc(g.requests, func(q request) bool { return q.replica == r.job.Id })
	}
	r.node, r.job.State, r.job.Replica.Ready = -1, pb.JobState_JOB_STATE_PENDING, false
	w.index++
	w.changed = true
}

// answersOn advances time and checks that the last ready replica is lost only to a crash or an
// eviction.
func (w *world) answersOn(t *rapid.T, duration time.Duration) {
	for end := w.now + duration; w.now < end; {
		answered := w.ready()
		crashes := len(w.told)
		w.pass(worldTick)
		if w.ready() == 0 && answered > 0 && w.job.Serving.Replicas > 0 && !strings.Contains(fmt.Sprint(w.told[crashes:]), "crashes") {
			t.Fatalf("a decision took the last replica that answered\n%s", w.story())
		}
	}
}

// endsWell checks that the service has reached its desired state, or that llmos why names what is
// missing.
func (w *world) endsWell(t *rapid.T) {
	v := w.job.Serving
	if w.cut > 0 {
		t.Fatalf("%d requests were cut\n%s", w.cut, w.story())
	}
	left := slices.ContainsFunc(w.replicas, func(r *sim) bool { return r.job.Replica.Revision != v.Revision || r.job.Replica.RetireMs > 0 })
	if !left && w.ready() == int(v.Replicas) && len(w.replicas) == int(v.Replicas) && (v.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE || v.Replicas == 0) {
		return
	}
	x := w.service.Explain(w.scene(), func(string) *pb.Explanation { return &pb.Explanation{Reason: "no device is free", Remedy: "free one"} }, func(string) bool { return true })
	if !strings.Contains(x.Reason, "is pending: no device is free") && !strings.Contains(x.Reason, "exited: ") || x.Remedy == "" {
		t.Fatalf("%d of %d replicas answer, %d are there, and why says %q (%s)\n%s", w.ready(), v.Replicas, len(w.replicas), x.Reason, x.Remedy, w.story())
	}
}
