package raftstore

import (
	"bytes"
	"testing"

	"llmos/fsm"
	"llmos/fsm/state"
)

// TestStateDecodedDuringSnapshotVerificationIsReusedOnce checks that the state that was decoded
// during verification is returned only once, and only for the same snapshot.
func TestStateDecodedDuringSnapshotVerificationIsReusedOnce(t *testing.T) {
	snapshot := func(index uint64) *bytes.Buffer {
		var b bytes.Buffer
		if err := fsm.WriteSnapshot(&b, state.Begin(state.New(), index, 1).Commit()); err != nil {
			t.Fatal(err)
		}
		return &b
	}
	for _, index := range []uint64{7, 8} {
		var o SnapshotCache
		if err := o.VerifyAndCache(snapshot(7)); err != nil {
			t.Fatal(err)
		}
		checked := o.state
		s, err := o.ReadState(snapshot(index))
		if err != nil || s.Index() != index || (s == checked) != (index == 7) || o.state != nil {
			t.Errorf("ReadState(snapshot %d) reused the verified state = %t and kept it cached = %t (error %v), want reuse only for snapshot 7 and an empty cache", index, s == checked, o.state != nil, err)
		}
	}
}
