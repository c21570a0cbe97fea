package raftstore

import (
	"errors"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func numbered(n int) *pb.SnapshotRecord {
	return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: &pb.Job{SubmitIndex: uint64(n)}}}
}

// TestBackgroundDecodingPreservesRecordOrder checks that the records, and any error after them, arrive in
// order for record counts around the batch size.
func TestBackgroundDecodingPreservesRecordOrder(t *testing.T) {
	broken := errors.New("the snapshot is truncated")
	for _, count := range []int{0, 1, recordsPerBatch - 1, recordsPerBatch, recordsPerBatch + 1, 3 * maxBufferedBatches * recordsPerBatch} {
		for _, end := range []error{nil, broken} {
			records := func(yield func(*pb.SnapshotRecord, error) bool) {
				for n := range count {
					yield(numbered(n), nil)
				}
				if end != nil {
					yield(nil, end)
				}
			}
			var got int
			var last error
			for record, err := range decodeInBackground(records) {
				if last = err; err != nil {
					continue
				}
				if at := record.GetJob().GetSubmitIndex(); at != uint64(got) {
					t.Fatalf("record %d of %d comes in place %d", at, count, got)
				}
				got++
			}
			if got != count || !errors.Is(last, end) {
				t.Errorf("%d records and then %v came as %d and %v", count, end, got, last)
			}
		}
	}
}

// TestBackgroundDecodingStopsWhenCallerStops checks that reading has ended when the caller leaves
// the loop, because the caller then closes the file.
func TestBackgroundDecodingStopsWhenCallerStops(t *testing.T) {
	ended := false
	endless := func(yield func(*pb.SnapshotRecord, error) bool) {
		for yield(numbered(0), nil) {
		}
		ended = true
	}
	for range decodeInBackground(endless) {
		break
	}
	if !ended {
		t.Error("records are still read after the loop")
	}
}
