package controller_test

import (
	"fmt"
	"strings"
	"testing"
)

// TestRestartsToPreventPredictedOOMAreRateLimited runs a job whose memory use grows toward its
// request in every attempt. The controller stops the first attempt before it runs out of memory. It
// must not stop the second attempt for ten minutes, even after a leader change.
func TestRestartsToPreventPredictedOOMAreRateLimited(t *testing.T) {
	r := newTestController(t)
	r.runCommand("hello n-a/1")
	r.runCommand("settle")
	r.runCommand(`log submit_job{request_id:"r" user:"u" spec{name:"leaks" kind:JOB_KIND_BATCH checkpoint_every_ms:60000 roles{name:"w" count:1 command:"x" resources{memory_bytes:1073741824}}}}`)
	r.runCommand("settle")
	session, seq := 1, 0
	report := func(task, word string) {
		seq++
		r.runCommand(fmt.Sprintf("report n-a/%d %d %s=%s", session, seq, task, word))
		r.runCommand("settle")
	}
	growMemory := func(task string) (stopped bool) { // Memory use grows by 8 MiB every 4 seconds.
		for step := 1; step <= 100 && !stopped; step++ {
			r.runCommand("wait 4s")
			out := r.runCommand(fmt.Sprintf("progress n-a %s %d/1000 %d", task, step, 200+8*step))
			stopped = strings.Contains(out, "FORECAST")
			r.runCommand("settle")
		}
		return stopped
	}
	report("leaks-1.e1.r0", "RUNNING")
	if !growMemory("leaks-1.e1.r0") {
		t.Fatal("the first attempt kept running, want it stopped before it runs out of memory")
	}
	report("leaks-1.e1.r0", "STOPPED")
	r.runCommand("lead")
	session, seq = 2, 0
	r.runCommand("hello n-a/2")
	r.runCommand("settle")
	report("leaks-1.e2.r0", "RUNNING")
	if growMemory("leaks-1.e2.r0") {
		t.Error("the second attempt was stopped within seven minutes, want no stop for ten minutes")
	}
}
