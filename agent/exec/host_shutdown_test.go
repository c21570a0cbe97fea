package exec

import (
	"testing"

	"llmos/agent/exec/procfs"
)

func TestExitIsExcusedOnlyAfterSIGTERMAndReboot(t *testing.T) {
	for _, c := range []struct {
		name    string
		exit    Exit
		excused bool
	}{
		{"died of the signal", Exit{State: Failed, Code: 143, Signal: 15, ShimTerminated: true}, true},
		{"shim of an earlier release", Exit{State: Failed, Code: 143}, true},
		{"handled the signal and exited with 0", Exit{State: Succeeded, ShimTerminated: true}, true},
		{"handled the signal and exited with 1", Exit{State: Failed, Code: 1, ShimTerminated: true}, true},
		{"ignored the signal and was killed", Exit{State: Failed, Code: 137, Signal: 9, ShimTerminated: true}, true},
		{"succeeded before the shutdown", Exit{State: Succeeded}, false},
		{"failed before the shutdown", Exit{State: Failed, Code: 1}, false},
		{"ran out of memory", Exit{State: Failed, Code: 137, OOMKilled: true, ShimTerminated: true}, false},
		{"was stopped by llmos", Exit{State: Stopped, Code: 143, ShimTerminated: true}, false},
	} {
		for _, boot := range []string{procfs.BootID(), "earlier boot"} {
			dir := t.TempDir()
			if err := writeJSON(dir, claimFile, shimClaim{BootID: boot}, syncNone); err != nil {
				t.Fatal(err)
			}
			got := excuseHostShutdown(dir, c.exit)
			if c.excused && boot != procfs.BootID() {
				if got.State != Failed || !got.Blameless || got.Code == 0 {
					t.Errorf("%s: the exit after a reboot is %+v, want a blameless failure", c.name, got)
				}
			} else if got != c.exit {
				t.Errorf("%s: the exit for boot ID %q is %+v, want it unchanged", c.name, boot, got)
			}
		}
	}
}
