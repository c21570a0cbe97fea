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
	entriesUntilSnapshot := func() (n int) {
		for n = 1; !d.RecordEntry(entry); n++ {
		}
		return n
	}
	if first, second := entriesUntilSnapshot(), entriesUntilSnapshot(); first != minReplayBytes/entry || second != first {
		t.Errorf("RecordEntry() triggered snapshots after %d and %d entries, want %d both times", first, second, minReplayBytes/entry)
	}
	d.RecordEntry(entry)
	w, part := d.TrackSnapshot(io.Discard), make([]byte, entry)
	for range 100 * snapshotSizeDivisor {
		if _, err := w.Write(part); err != nil {
			t.Fatal(err)
		}
	}
	if n := entriesUntilSnapshot(); n != 100 {
		t.Errorf("RecordEntry() after a large snapshot triggered the next after %d entries, want 100", n)
	}
}
