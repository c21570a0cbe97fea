package daemonutil

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// This file tunes the garbage collector of a server or an agent. By default Go collects when the
// heap has doubled. A small heap is then collected dozens of times per second under load, and a
// large heap wastes gigabytes. Go also keeps the memory from a burst of work for minutes.

const (
	ballastBytes       = 32 << 20
	maxHeapGrowthBytes = 384 << 20 // growth of a large heap between collections
	minGCPercent       = 30        // below this, collection would use too much CPU
	minBurstBytes      = 8 << 20   // smaller bursts do not trigger a memory release
	maxIdleAllocBytes  = 2 << 20   // per poll; raised to 1% of the heap if that is more
	heapPollInterval   = 2 * time.Second
)

// DefaultGCPercent is Go's default GOGC value.
const DefaultGCPercent = 100

// TuneGC allocates a heap ballast, adjusts the GC target and releases memory after bursts, until
// stop is called. defaultPercent is the GC percentage for a small heap.
func TuneGC(defaultPercent int) (stop func()) {
	done := make(chan struct{})
	go func() {
		ballast := make([]byte, ballastBytes) // counts as live heap but is never written, so uses no physical memory
		defer runtime.KeepAlive(ballast)
		tick := time.NewTicker(heapPollInterval)
		defer tick.Stop()
		var w burstDetector
		for bounded := false; ; {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			live, allocated := readHeapStats()
			if w.hasBurstEnded(live, allocated) {
				debug.FreeOSMemory()
				unmapProgramPages()
			}
			if (bounded || live > maxHeapGrowthBytes) && os.Getenv("GOGC") == "" {
				bounded = live > maxHeapGrowthBytes
				SetGCPercent(min(gcPercentForHeap(live), defaultPercent))
			}
		}
	}()
	return func() { close(done) }
}

// gcPercentForHeap returns the GC percentage for a heap with the given number of live bytes.
func gcPercentForHeap(live uint64) int {
	return int(min(max(100*maxHeapGrowthBytes/max(live, 1), minGCPercent), 100))
}

// burstDetector detects the end of an allocation burst. Both fields are cumulative byte counts.
type burstDetector struct{ allocatedAtLastPoll, allocatedAtLastRelease uint64 }

// hasBurstEnded reports, once per burst, whether the process has become idle after a burst of
// allocation. A burst smaller than the live heap is ignored, because it does not justify a full
// collection. The startup of the process always counts as a burst.
func (d *burstDetector) hasBurstEnded(live, allocated uint64) bool {
	idle := allocated-d.allocatedAtLastPoll < max(maxIdleAllocBytes, live/100)
	d.allocatedAtLastPoll = allocated
	if !idle || d.allocatedAtLastRelease > 0 && allocated-d.allocatedAtLastRelease < max(minBurstBytes, live) {
		return false
	}
	d.allocatedAtLastRelease = allocated
	return true
}

// readHeapStats returns the live bytes after the last collection and the cumulative bytes
// allocated.
func readHeapStats() (live, allocated uint64) {
	read := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(read)
	return read[0].Value.Uint64(), read[1].Value.Uint64()
}
