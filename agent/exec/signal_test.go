package exec

import (
	"testing"

	"golang.org/x/sys/unix"

	"llmos/proto/taskconventions"
)

// TestEveryStopSignalIsDeliveredToTask stops a task with each signal name that a job may use. The
// task keeps the default signal handlers, so its exit status shows which signal it received.
func TestEveryStopSignalIsDeliveredToTask(t *testing.T) {
	d := testDriver(t)
	for _, name := range taskconventions.StopSignalNames() {
		t.Run(name, func(t *testing.T) {
			dir := taskDir(t, d)
			spec := shell(dir, "ulimit -c 0; echo up; exec sleep 300")
			spec.StopSignal = name
			h := start(t, d, dir, spec)
			waitOutput(t, dir, "up")
			h.Stop()
			if e := awaitExit(t, h); e.State != Stopped || e.Signal != int(unix.SignalNum(name)) {
				t.Fatalf("got %+v, want the end by %s", e, name)
			}
		})
	}
}
