package raftstore

import (
	"io"
	"testing"
)

// TestLargeEntriesTriggerSnapshot checks that the size of the log triggers a snapshot, and that the
// threshold grows with the size of the state.
func TestLargeEntriesTriggerSnapshot(t *testing.T) {
	const entry = 1 << 20
	var d SnapshotTrigger
	until := func() (n int) {
		for n = 1; !d.RecordEntry(entry); n++ {
		}
		return n
	}
	if first, second := until(), until(); first != minReplayBytes/entry || second != first {
		t.Errorf("due after %d and %d entries", first, second)
	}
	d.RecordEntry(entry)
	w, part := d.TrackSnapshot(io.Discard), make([]byte, entry)
	for range 100 * snapshotSizeDivisor {
		if _, err := w.Write(part); err != nil {
			t.Fatal(err)
		}
	}
	if n := until(); n != 100 {
		t.Errorf("beside a large snapshot due after %d entries", n)
	}
}
