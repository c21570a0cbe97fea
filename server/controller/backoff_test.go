package controller_test

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// TestControllerBacksOffWhenItsStopCommandsAreRejected rejects every eviction and every timer-driven command
// for ten seconds. The controller must not repeat the proposals in a tight loop.
func TestControllerBacksOffWhenItsStopCommandsAreRejected(t *testing.T) {
	for name, prepare := range map[string]string{
		"eviction": `submit_job{request_id:"r2" user:"u" spec{name:"urgent" priority:90 kind:JOB_KIND_BATCH roles{name:"w" count:1 command:"x" resources{gpus:2}}}}`,
		"drain":    `drain_node{node_id:"n-a" drain{since_ms:1700000000000 stop_at_ms:1700000000001 reason:"new disks"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.do("hello n-a/1 gpus=2")
			r.do("settle")
			r.do("submit victim gpus=2")
			r.do("settle")
			r.do("report n-a/1 1 victim-1.e1.r0=RUNNING")
			r.do("settle")
			r.do("wait 10m")
			r.heard("n-a")
			r.do("settle")
			r.do("log " + prepare)
			proposals := 0
			for range 10 * 50 { // Each commit takes 20 ms.
				r.pass(20 * time.Millisecond)
				r.heard("n-a")
				r.flush()
				inflight := r.flight
				r.flight = nil
				for _, p := range inflight {
					proposals++
					results := r.entry() // The entry is applied, but its commands are rejected.
					for _, c := range p.Commands {
						results = append(results, placementBackoff(c, r.index))
					}
					r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
					r.loop.Step(controller.ProposalDone{ID: p.ID, Results: results}, r.now)
				}
			}
			if proposals == 0 || proposals > 20 {
				t.Errorf("%d proposals in ten seconds", proposals)
			}
		})
	}
}

func placementBackoff(c *pb.Command, index uint64) *pb.Result {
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
	r := newRig(t)
	r.do("hello n-a/1 gpus=2")
	r.do("settle")
	r.do("submit one gpus=1")
	r.do("settle")
	r.loop.TakePassStats()
	r.loop.Step(controller.PassTimed{Duration: 300 * time.Millisecond}, r.now)
	r.do("submit two gpus=1")
	if out := r.do("settle"); out != "" {
		t.Errorf("a pass ran at once:\n%s", out)
	}
	start := r.now
	at, ok := r.loop.NextTick()
	if !ok || at != start+300*time.Millisecond {
		t.Fatalf("the next tick is at %s, %v", at-start, ok)
	}
	r.pass(at - r.now)
	r.do("settle")
	placed := false
	for j := range r.log.State().UnfinishedJobs() {
		placed = placed || (j.Spec.Name == "two" && j.Epoch == 1)
	}
	if !placed {
		t.Error("the job was not placed after the rest")
	}
}
