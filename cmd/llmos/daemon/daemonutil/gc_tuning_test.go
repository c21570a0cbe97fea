package daemonutil

import "testing"

const mib = 1 << 20

// TestMemoryIsReleasedOnceAfterAllocationBurst also checks that memory is not released during a
// burst or after the small allocations of an idle process.
func TestMemoryIsReleasedOnceAfterAllocationBurst(t *testing.T) {
	var w burstDetector
	allocated := uint64(0)
	for i, look := range []struct {
		live, more uint64 // live heap size and newly allocated memory, in MiB
		want       bool
	}{
		{40, 35, false}, {40, 0, true}, // startup
		{40, 30, false}, {40, 0, false},
		{90, 200, false}, {90, 200, false}, {90, 1, true}, {50, 1, false},
		{1000, 500, false}, {1000, 0, false}, // Allocating 500 MiB is not a burst for a heap of 1,000 MiB.
		{1000, 600, false}, {1000, 9, true},
	} {
		allocated += look.more * mib
		if got := w.hasBurstEnded(look.live*mib, allocated); got != look.want {
			t.Errorf("sample %d: hasBurstEnded() = %v, want %v", i, got, look.want)
		}
	}
}

func TestGCPercentDecreasesForLargeHeaps(t *testing.T) {
	for live, want := range map[uint64]int{0: 100, 384 * mib: 100, 768 * mib: 50, 8192 * mib: 30} {
		if got := gcPercentForHeap(live); got != want {
			t.Errorf("gcPercentForHeap(%d MiB) = %d, want %d", live/mib, got, want)
		}
	}
}
