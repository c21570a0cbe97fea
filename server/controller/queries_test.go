package controller_test

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestDryRunSeesNewestState requests a dry run after a state change but before the next Ready, as a
// user does right after a submit.
func TestDryRunSeesNewestState(t *testing.T) {
	r := newTestController(t)
	r.runCommand("hello n-a/1 gpus=1")
	r.runCommand("settle")
	r.mustApply(submitCommand(t, []string{"first", "gpus=1"}))
	if resp := r.loop.PlanJob(submitCommand(t, []string{"second", "gpus=1"}).GetSubmitJob().Spec, "someone"); resp.StartsNow {
		t.Error("PlanJob().StartsNow = true, want false because an earlier job needs the only GPU")
	}
}

// TestDryRunIsSafeConcurrentlyWithControlLoop runs dry runs on other goroutines while the control
// loop continues. It relies on the race detector to find shared mutable state.
func TestDryRunIsSafeConcurrentlyWithControlLoop(t *testing.T) {
	r := newTestController(t)
	for i := range 4 {
		r.runCommand(fmt.Sprintf("hello n-%d/1 gpus=2", i))
	}
	r.runCommand("settle")
	done := make(chan *pb.PlanJobResponse)
	spec := submitCommand(t, []string{"x", "gpus=2"}).GetSubmitJob().Spec
	const rounds = 20
	for i := range rounds {
		run := r.loop.PrepareDryRun(spec, "someone", "")
		go func() { done <- run() }()
		r.runCommand(fmt.Sprintf("submit job%d gpus=2", i))
		r.runCommand("settle")
	}
	started := 0
	for range rounds {
		if resp := <-done; resp.StartsNow {
			started++
		} else if resp.Explanation.GetReason() == "" {
			t.Error("the dry run returned neither a start nor a pending reason, want one of them")
		}
	}
	if started == 0 {
		t.Error("no dry run returned StartsNow, want at least one")
	}
}
