package main

import (
	"runtime"
	"testing"
)

// allocations returns the number of heap objects that the process has allocated.
func allocations() int64 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.Mallocs)
}

func TestAllocationsAndBytesPerItemDoNotGrowWithTheCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("runs every event in two clusters")
	}
	const smallNodes, largeNodes = 20, 80
	small := countAllocations(t, smallNodes)
	large := countAllocations(t, largeNodes)
	for _, violation := range checkGrowth(small, large, "allocations", maxGrowth) {
		t.Error(violation)
	}
}

func countAllocations(t *testing.T, nodes int) []result {
	w, err := newWorkload(nodes, gangOptions{ranksPerNode: 1})
	if err != nil {
		t.Fatalf("newWorkload(%d) failed: %v", nodes, err)
	}
	defer w.close()
	var results []result
	for _, e := range events {
		r, err := w.measure(e, allocations)
		if err != nil {
			t.Fatalf("event %s failed at %d nodes: %v", e.name, nodes, err)
		}
		t.Logf("%s at %d nodes: %.0f allocations and %.0f sent bytes per item", e.name, nodes, r.costPerItem(), r.bytesPerItem())
		results = append(results, r)
	}
	return results
}
