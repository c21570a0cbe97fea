package exec

import "testing"

// TestFailCommandStopsTaskGracefully checks that a task that is ordered to fail is stopped
// gracefully and counts as failed, whatever its exit code. A later kill cuts the grace period
// short.
func TestFailCommandStopsTaskGracefully(t *testing.T) {
	d := newTestDriver(t)
	const reason = "liveness: GET /health answered 500 three times"
	for _, c := range []struct {
		name, trap string
		then       func(*Handle)
		code       int
	}{
		{"obeys", "echo cleaned up; exit 0", (*Handle).Stop, 1},
		{"obeys with a code", "exit 7", func(*Handle) {}, 7},
		{"has to be killed", "", (*Handle).Kill, 137},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			h := mustStartTask(t, d, dir, shellSpec(dir, "trap '"+c.trap+"' TERM; echo up; while :; do sleep 0.05; done"))
			waitForTaskStart(t, h)
			waitForLog(t, dir, "up")
			h.StopAndFail(reason)
			c.then(h)
			if e := waitForTaskExit(t, h); e.State != Failed || e.Reason != reason || e.Code != c.code {
				t.Errorf("the task ended with %+v, want a failure with code %d and the reason %q", e, c.code, reason)
			}
		})
	}
}
