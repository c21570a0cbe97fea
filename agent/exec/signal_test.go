package exec

import (
	"testing"

	"golang.org/x/sys/unix"

	"llmos/proto/taskconventions"
)

// TestEveryStopSignalIsDeliveredToTask stops a task with each signal name that a job may use. The
// task keeps the default signal handlers, so its exit status shows which signal it received.
func TestEveryStopSignalIsDeliveredToTask(t *testing.T) {
	d := newTestDriver(t)
	for _, name := range taskconventions.StopSignalNames() {
		t.Run(name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			spec := shellSpec(dir, "ulimit -c 0; echo up; exec sleep 300")
			spec.StopSignal = name
			h := mustStartTask(t, d, dir, spec)
			waitForLog(t, dir, "up")
			h.Stop()
			if e := waitForTaskExit(t, h); e.State != Stopped || e.Signal != int(unix.SignalNum(name)) {
				t.Fatalf("the task ended with %+v, want state Stopped by %s", e, name)
			}
		})
	}
}
