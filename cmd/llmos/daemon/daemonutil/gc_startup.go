package daemonutil

import (
	"os"
	"runtime"
	"runtime/debug"
	"sync/atomic"
)

// initialGCPercent delays the first garbage collection until the heap reaches 16 MiB. The default
// threshold is 4 MiB, which llmos reaches during startup.
const initialGCPercent = 400

// firstGCDelayed is true while the previous GC percentage still has to be restored after the first
// collection.
var firstGCDelayed atomic.Bool

// DelayFirstGC postpones the first garbage collection, so that short-lived commands never collect.
// After the first collection the default percentage applies again, unless SetGCPercent was called.
// DelayFirstGC does nothing if GOGC is set.
func DelayFirstGC() {
	if os.Getenv("GOGC") != "" {
		return
	}
	defaultPercent := debug.SetGCPercent(initialGCPercent)
	firstGCDelayed.Store(true)
	runtime.AddCleanup(new([64]byte), func(percent int) {
		if firstGCDelayed.CompareAndSwap(true, false) {
			debug.SetGCPercent(percent)
		}
	}, defaultPercent)
}

// SetGCPercent sets the GC target percentage and cancels the pending restore by DelayFirstGC.
func SetGCPercent(percent int) {
	firstGCDelayed.Store(false)
	debug.SetGCPercent(percent)
}
