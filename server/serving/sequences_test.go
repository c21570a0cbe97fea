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
		spec := drawServiceSpec(t, rapid.Bool().Draw(t, "scaled"))
		nodes := rapid.IntRange(1, 4).Draw(t, "nodes")
		w := newServiceSim(spec, nodes, (int(spec.ReplicasMin)+nodes-1)/nodes+rapid.IntRange(0, 1).Draw(t, "spare"), rapid.Uint64().Draw(t, "seed"))
		w.rate = 2
		w.gatewayByID("a")
		w.gatewayByID("b")
		w.advanceTime(30 * time.Second)
		for range rapid.IntRange(1, 8).Draw(t, "steps") {
			switch rapid.IntRange(0, 3).Draw(t, "event") {
			case 0:
				w.addRevision(drawReplicaBehavior(t))
			case 1:
				w.setReplicaCount(int32(rapid.IntRange(1, 5).Draw(t, "replicas")))
			case 2:
				if r := w.drawReplica(t); r != nil {
					w.logEvent("%s is killed", r.job.Id)
					w.finishReplica(r, pb.JobState_JOB_STATE_FAILED, "killed")
				}
			default:
				if r := w.drawReplica(t); r != nil {
					w.evictReplica(r)
				}
			}
			w.advanceAndCheckServiceAvailable(t, drawSeconds(t, 0, 60, "wait"))
		}
		w.rate = 0.3
		w.advanceAndCheckServiceAvailable(t, 15*time.Minute)
		w.checkDesiredStateReachedOrExplained(t)
	})
}

func (w *serviceSim) drawReplica(t *rapid.T) *simReplica {
	if len(w.replicas) == 0 {
		return nil
	}
	return w.replicas[rapid.IntRange(0, len(w.replicas)-1).Draw(t, "replica")]
}

// setReplicaCount sets the replica count, as llmos scale does.
func (w *serviceSim) setReplicaCount(n int32) {
	w.logEvent("scaled to %d by hand", n)
	w.job.Spec.Service.ReplicasMin, w.job.Spec.Service.ReplicasMax, w.job.Serving.Replicas = n, n, n
	w.index++
	w.changed = true
}

// evictReplica evicts a replica from its node, as a drain or a preemption does. The replica's
// requests finish first, and the replica becomes pending.
func (w *serviceSim) evictReplica(r *simReplica) {
	if r.node < 0 {
		return
	}
	w.logEvent("%s loses its place", r.job.Id)
	for _, g := range w.gateways {
		g.requests = slices.DeleteFunc(g.requests, func(q simRequest) bool { return q.replica == r.job.Id })
	}
	r.node, r.job.State, r.job.Replica.Ready = -1, pb.JobState_JOB_STATE_PENDING, false
	w.index++
	w.changed = true
}

// advanceAndCheckServiceAvailable advances time and checks that the last ready replica is lost only to a
// crash or an eviction.
func (w *serviceSim) advanceAndCheckServiceAvailable(t *rapid.T, duration time.Duration) {
	for end := w.now + duration; w.now < end; {
		answered := w.readyCount()
		crashes := len(w.events)
		w.advanceTime(simTick)
		if w.readyCount() == 0 && answered > 0 && w.job.Serving.Replicas > 0 && !strings.Contains(fmt.Sprint(w.events[crashes:]), "crashes") {
			t.Fatalf("a reconciler decision removed the last ready replica, want at least one ready replica; events:\n%s", w.eventLog())
		}
	}
}

// checkDesiredStateReachedOrExplained checks that the service has reached its desired state, or that llmos why names
// what is missing.
func (w *serviceSim) checkDesiredStateReachedOrExplained(t *rapid.T) {
	v := w.job.Serving
	if w.cut > 0 {
		t.Fatalf("stopping replicas interrupted %d requests, want 0; events:\n%s", w.cut, w.eventLog())
	}
	left := slices.ContainsFunc(w.replicas, func(r *simReplica) bool { return r.job.Replica.Revision != v.Revision || r.job.Replica.RetireMs > 0 })
	if !left && w.readyCount() == int(v.Replicas) && len(w.replicas) == int(v.Replicas) && (v.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE || v.Replicas == 0) {
		return
	}
	x := w.service.Explain(w.serviceSnapshot(), func(string) *pb.Explanation { return &pb.Explanation{Reason: "no device is free", Remedy: "free one"} }, func(string) bool { return true })
	if !strings.Contains(x.Reason, "is pending: no device is free") && !strings.Contains(x.Reason, "exited: ") || x.Remedy == "" {
		t.Fatalf("with %d of %d replicas ready and %d in total, Explain() = %q (remedy %q), want a pending or exited replica and a remedy; events:\n%s",
			w.readyCount(), v.Replicas, len(w.replicas), x.Reason, x.Remedy, w.eventLog())
	}
}
