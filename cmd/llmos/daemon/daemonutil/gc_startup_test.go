package daemonutil

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
)

// runGCUntilCleanup runs garbage collections until a cleanup registered before the first collection
// has run.
func runGCUntilCleanup() {
	cleaned := make(chan struct{})
	runtime.AddCleanup(new([64]byte), func(struct{}) { close(cleaned) }, struct{}{})
	for {
		runtime.GC()
		select {
		case <-cleaned:
			return
		default:
		}
	}
}

// currentGCPercent returns the current GOGC percentage.
func currentGCPercent() uint64 {
	set := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(set)
	return set[0].Value.Uint64()
}

// TestGOGCIsRestoredAfterDelayedFirstCollection checks that the original GOGC value is restored after the first
// collection.
func TestGOGCIsRestoredAfterDelayedFirstCollection(t *testing.T) {
	t.Setenv("GOGC", "")
	defaultPercent := debug.SetGCPercent(70)
	defer debug.SetGCPercent(defaultPercent)
	DelayFirstGC()
	if set := currentGCPercent(); set != initialGCPercent {
		t.Fatalf("GOGC before the first collection = %d, want %d", set, initialGCPercent)
	}
	for currentGCPercent() != 70 { // the test timeout bounds this loop
		runGCUntilCleanup()
	}
}

// TestDelayedFirstCollectionKeepsExplicitlySetGOGC checks that the first collection does not undo a
// SetGCPercent call by a command, even if the value equals initialGCPercent.
func TestDelayedFirstCollectionKeepsExplicitlySetGOGC(t *testing.T) {
	t.Setenv("GOGC", "")
	defaultPercent := debug.SetGCPercent(70)
	defer debug.SetGCPercent(defaultPercent)
	DelayFirstGC()
	SetGCPercent(initialGCPercent)
	for range 3 {
		runGCUntilCleanup()
	}
	if set := currentGCPercent(); set != initialGCPercent {
		t.Errorf("GOGC after the first collection = %d, want the explicitly set %d", set, initialGCPercent)
	}
}
