package controller_test

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// TestControllerBacksOffWhenItsStopCommandsAreRejected rejects every eviction and every
// timer-driven command for ten seconds. The controller must not repeat the proposals in a tight
// loop.
func TestControllerBacksOffWhenItsStopCommandsAreRejected(t *testing.T) {
	for name, prepare := range map[string]string{
		"eviction": `submit_job{request_id:"r2" user:"u" spec{name:"urgent" priority:90 kind:JOB_KIND_BATCH roles{name:"w" count:1 command:"x" resources{gpus:2}}}}`,
		"drain":    `drain_node{node_id:"n-a" drain{since_ms:1700000000000 stop_at_ms:1700000000001 reason:"new disks"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestController(t)
			r.runCommand("hello n-a/1 gpus=2")
			r.runCommand("settle")
			r.runCommand("submit victim gpus=2")
			r.runCommand("settle")
			r.runCommand("report n-a/1 1 victim-1.e1.r0=RUNNING")
			r.runCommand("settle")
			r.runCommand("wait 10m")
			r.sendHeartbeat("n-a")
			r.runCommand("settle")
			r.runCommand("log " + prepare)
			proposals := 0
			for range 10 * 50 { // Each commit takes 20 ms.
				r.advanceClock(20 * time.Millisecond)
				r.sendHeartbeat("n-a")
				r.flushEffects()
				inflight := r.inFlight
				r.inFlight = nil
				for _, p := range inflight {
					proposals++
					results := r.applyEntry() // The entry is applied, but its commands are rejected.
					for _, c := range p.Commands {
						results = append(results, rejectEvictions(c, r.index))
					}
					r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
					r.loop.Step(controller.ProposalDone{ID: p.ID, Results: results}, r.now)
				}
			}
			if proposals == 0 || proposals > 20 {
				t.Errorf("the controller made %d proposals in ten seconds, want 1 to 20", proposals)
			}
		})
	}
}

func rejectEvictions(c *pb.Command, index uint64) *pb.Result {
	f := &pb.Fault{Kind: pb.ErrorKind_ERROR_KIND_CONFLICT, Message: "refused"}
	if c.GetApplyPlan() == nil {
		return &pb.Result{Index: index}
	}
	r := &pb.Result{Index: index}
	for range c.GetApplyPlan().Evictions {
		r.Evictions = append(r.Evictions, f)
	}
	return r
}

// TestSlowSchedulingPassDelaysNextPass checks that the controller pauses for as long as the last
// pass took, and then runs the delayed pass.
func TestSlowSchedulingPassDelaysNextPass(t *testing.T) {
	r := newTestController(t)
	r.runCommand("hello n-a/1 gpus=2")
	r.runCommand("settle")
	r.runCommand("submit one gpus=1")
	r.runCommand("settle")
	r.loop.TakePassStats()
	r.loop.Step(controller.PassTimed{Duration: 300 * time.Millisecond}, r.now)
	r.runCommand("submit two gpus=1")
	if out := r.runCommand("settle"); out != "" {
		t.Errorf("the controller produced effects right after a slow pass, want none:\n%s", out)
	}
	start := r.now
	at, ok := r.loop.NextTick()
	if !ok || at != start+300*time.Millisecond {
		t.Fatalf("NextTick() = %s from now, %v; want 300ms, true", at-start, ok)
	}
	r.advanceClock(at - r.now)
	r.runCommand("settle")
	placed := false
	for j := range r.log.State().UnfinishedJobs() {
		placed = placed || (j.Spec.Name == "two" && j.Epoch == 1)
	}
	if !placed {
		t.Error("job two is not placed after the pause, want it placed by the delayed pass")
	}
}
