package serving_test

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// TestUpdateProceedsExactlyIfOldReplicasCanMakeRoom updates services of any shape and health on
// small clusters, with and without a queue limit.
func TestUpdateProceedsExactlyIfOldReplicasCanMakeRoom(t *testing.T) {
	sizes := rapid.SampledFrom([]int{1, 2, 4})
	oldBehaviors := []replicaBehavior{{start: time.Second}, {start: 5 * time.Second}, {}, {crash: 3 * time.Second}}
	rapid.Check(t, func(t *rapid.T) {
		spec := drawServiceSpec(t, rapid.Bool().Draw(t, "scaled"))
		w := newServiceSim(spec, rapid.IntRange(1, 3).Draw(t, "nodes"), sizes.Draw(t, "node size"), 1)
		w.limit = 4 * rapid.IntRange(0, 2).Draw(t, "limit")
		old := rapid.SampledFrom(oldBehaviors).Draw(t, "old behavior")
		old.slots = sizes.Draw(t, "old size")
		w.behaviors[1] = old
		w.advanceTime(drawSeconds(t, 10, 40, "age"))

		size := sizes.Draw(t, "new size")
		w.addRevision(replicaBehavior{start: drawSeconds(t, 1, 50, "start"), slots: size})
		serving := w.readyCount()
		canProceed := w.fitsBesideOneReadyReplica()
		for range 20 * 60 {
			w.advanceAndCheckServiceAvailable(t, time.Second)
			if !canProceed && w.readyCount() < serving {
				t.Fatalf("a blocked update retired a healthy replica; events:\n%s", w.eventLog())
			}
		}
		if !canProceed {
			w.checkDesiredStateReachedOrExplained(t)
			return
		}
		status := w.job.Serving
		want := min(int(status.Replicas), w.nodes*w.slots/size)
		if w.limit > 0 {
			want = min(want, w.limit/size)
		}
		if status.Revision != 2 || status.Rollout != pb.RolloutState_ROLLOUT_STATE_DONE || w.readyCount() != want {
			t.Fatalf("revision %d is %s with %d ready replicas, want revision 2 done with %d; events:\n%s",
				status.Revision, status.Rollout, w.readyCount(), want, w.eventLog())
		}
	})
}

// fitsBesideOneReadyReplica reports whether a new replica fits while some ready replica remains. If
// none is ready, it reports whether a new replica fits on the empty cluster.
func (w *serviceSim) fitsBesideOneReadyReplica() bool {
	fitsBeside := func(kept *simReplica) bool {
		var ended []string
		for _, r := range w.replicas {
			if r != kept {
				ended = append(ended, r.job.Id)
			}
		}
		return w.findNode(w.job.Serving.Revision, ended) >= 0
	}
	for _, r := range w.replicas {
		if r.job.Replica.Ready && fitsBeside(r) {
			return true
		}
	}
	return w.readyCount() == 0 && fitsBeside(nil)
}

func TestRestartForWeightsWaitsForCapacity(t *testing.T) {
	w := newServiceSim(&pb.ServiceSpec{ReplicasMin: 2, ReplicasMax: 2}, 1, 2, 1)
	w.advanceTime(time.Minute)
	w.shortfall = &serving.Shortfall{Ready: 1, Desired: 2}
	w.addRevision(replicaBehavior{start: time.Second})
	status := w.job.Serving
	status.Weights = &pb.WeightsStatus{NextRevision: 2}
	for _, want := range []pb.RolloutState{pb.RolloutState_ROLLOUT_STATE_ROLLING, pb.RolloutState_ROLLOUT_STATE_DONE} {
		w.advanceTime(5 * time.Minute)
		if status.Revision != 2 || status.Rollout != want || w.readyCount() != 2 {
			t.Fatalf("the status is %v, want revision 2 %s with 2 ready replicas; events:\n%s", status, want, w.eventLog())
		}
		w.shortfall = nil
	}
}
