package serving_test

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

// drawServiceSpec generates a service spec with a random size and rollout strategy.
func drawServiceSpec(t *rapid.T, scaled bool) *pb.ServiceSpec {
	spec := &pb.ServiceSpec{ReplicasMin: int32(rapid.IntRange(1, 5).Draw(t, "least")),
		Rollout: &pb.RolloutSpec{Surge: int32(rapid.IntRange(0, 3).Draw(t, "surge")), Canary: int32(rapid.IntRange(0, 2).Draw(t, "canary")),
			CanaryMs: 20_000, ProgressMs: 60_000}}
	spec.ReplicasMax = spec.ReplicasMin
	if scaled {
		spec.ReplicasMin = int32(rapid.IntRange(0, int(spec.ReplicasMin)).Draw(t, "min"))
		spec.Scale = &pb.ScaleSpec{Outstanding: 3, DownAfterMs: 40_000, SleepAfterMs: 60_000}
	}
	return spec
}

func drawSeconds(t *rapid.T, minReplicas, limit int, what string) time.Duration {
	return time.Duration(rapid.IntRange(minReplicas, limit).Draw(t, what)) * time.Second
}

// drawReplicaBehavior generates the behavior of a revision, which is healthy, fails before it is
// ready, or serves requests badly.
func drawReplicaBehavior(t *rapid.T) replicaBehavior {
	m := replicaBehavior{start: drawSeconds(t, 1, 20, "start"), latency: 100 * time.Millisecond}
	switch rapid.IntRange(0, 5).Draw(t, "kind") {
	case 0:
		m.crash = m.start
	case 1:
		m.start = 0
	case 2:
		m.fails = 0.5
	case 3:
		m.latency = 3 * time.Second
	}
	return m
}

// TestRolloutsNeverReduceReadyReplicas rolls out good and bad revisions, in sequence and
// overlapping. The desired number of replicas must always be ready, and no request may be
// interrupted.
func TestRolloutsNeverReduceReadyReplicas(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	rapid.Check(t, func(t *rapid.T) {
		w := newServiceSim(drawServiceSpec(t, false), 6, 2, rapid.Uint64().Draw(t, "seed"))
		w.rate = 4
		w.gatewayByID("a")
		w.gatewayByID("b")
		w.advanceTime(time.Minute)
		for range rapid.IntRange(1, 4).Draw(t, "revisions") {
			w.addRevision(drawReplicaBehavior(t))
			for end := w.now + drawSeconds(t, 1, 200, "pause"); w.now < end; {
				w.advanceTime(simTick)
				if w.readyCount() < int(w.job.Serving.Replicas) {
					t.Fatalf("%d replicas are ready during the rollout, want at least %d; events:\n%s",
						w.readyCount(), w.job.Serving.Replicas, w.eventLog())
				}
			}
		}
		w.checkServiceConverges(t)
	})
}

func (w *serviceSim) eventLog() string {
	text := ""
	for _, line := range w.events {
		text += line + "\n"
	}
	return text
}

// checkServiceConverges ends all faults and load, and checks that the service converges. Either the newest
// revision is rolled out or the previous one is restored, with exactly the desired number of
// replicas.
func (w *serviceSim) checkServiceConverges(t *rapid.T) {
	clear(w.silent)
	for _, g := range w.gateways {
		g.silent = false
	}
	w.changed = true
	w.advanceTime(15 * time.Minute)
	v := w.job.Serving
	wrong := ""
	for _, r := range w.replicas {
		if r.job.Replica.Revision != v.Revision || r.job.Replica.RetireMs > 0 {
			wrong = fmt.Sprintf("replica %s of revision %d remains, want only replicas of the current revision", r.job.Id, r.job.Replica.Revision)
		}
	}
	switch {
	case w.cut > 0:
		wrong = fmt.Sprintf("%d requests were interrupted, want 0", w.cut)
	case v.Rollout != pb.RolloutState_ROLLOUT_STATE_DONE:
		wrong = "the rollout is still in progress, want it done"
	case w.readyCount() != int(v.Replicas) || len(w.replicas) != int(v.Replicas):
		wrong = fmt.Sprintf("%d of %d desired replicas are ready and %d exist, want all three counts equal", w.readyCount(), v.Replicas, len(w.replicas))
	}
	if wrong != "" {
		t.Fatalf("the service did not converge: %s; events:\n%s", wrong, w.eventLog())
	}
}

// TestServiceConvergesAfterFaultsDuringRollouts injects crashes, unreachable nodes, leader changes
// and gateway failures during rollouts and load changes. No reconciler decision may interrupt a
// request, and the service must always converge.
func TestServiceConvergesAfterFaultsDuringRollouts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newServiceSim(drawServiceSpec(t, true), 6, 2, rapid.Uint64().Draw(t, "seed"))
		w.gatewayByID("a")
		for step := range rapid.IntRange(1, 12).Draw(t, "steps") {
			switch rapid.IntRange(0, 8).Draw(t, "event") {
			case 0:
				w.addRevision(drawReplicaBehavior(t))
			case 1:
				if len(w.replicas) > 0 {
					r := w.replicas[rapid.IntRange(0, len(w.replicas)-1).Draw(t, "replica")]
					w.logEvent("%s is killed", r.job.Id)
					w.finishReplica(r, pb.JobState_JOB_STATE_FAILED, "killed")
				}
			case 2:
				n := rapid.IntRange(0, 5).Draw(t, "node")
				w.logEvent("node %d is silent", n)
				w.silent[n], w.changed = w.now, true
			case 3:
				clear(w.silent)
				w.changed = true
			case 4:
				w.logEvent("another leader")
				w.changeLeader()
			case 5:
				w.gatewayByID(fmt.Sprint("g", step))
			case 6:
				w.reportTraffic(w.gateways[0], false) // Report once, so that the current leader knows this gateway.
				w.gateways[0].silent = true
			default:
				w.rate = rapid.Float64Range(0, 4).Draw(t, "rate")
			}
			w.advanceTime(drawSeconds(t, 0, 45, "wait"))
			for _, g := range w.gateways {
				g.silent = false
			}
		}
		w.rate = 0.3
		w.checkServiceConverges(t)
	})
}
