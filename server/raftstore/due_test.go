package raftstore

import (
	"io"
	"testing"
)

// TestHeavyEntriesMakeASnapshotDue, and the larger the state is the more of them.
func TestHeavyEntriesMakeASnapshotDue(t *testing.T) {
	const entry = 1 << 20
	var d Due
	until := func() (n int) {
		for n = 1; !d.Applied(entry); n++ {
		}
		return n
	}
	if first, second := until(), until(); first != replayLeast/entry || second != first {
		t.Errorf("due after %d and %d entries", first, second)
	}
	d.Applied(entry)
	w, part := d.Writing(io.Discard), make([]byte, entry)
	for range 100 * replayPart {
		if _, err := w.Write(part); err != nil {
			t.Fatal(err)
		}
	}
	if n := until(); n != 100 {
		t.Errorf("beside a large snapshot due after %d entries", n)
	}
}
