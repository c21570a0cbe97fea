package raftstore

import (
	"errors"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func numberedRecord(n int) *pb.SnapshotRecord {
	return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: &pb.Job{SubmitIndex: uint64(n)}}}
}

// TestBackgroundDecodingPreservesRecordOrder checks that the records, and any error after them,
// arrive in order for record counts around the batch size.
func TestBackgroundDecodingPreservesRecordOrder(t *testing.T) {
	broken := errors.New("the snapshot is truncated")
	for _, count := range []int{0, 1, recordsPerBatch - 1, recordsPerBatch, recordsPerBatch + 1, 3 * maxBufferedBatches * recordsPerBatch} {
		for _, end := range []error{nil, broken} {
			records := func(yield func(*pb.SnapshotRecord, error) bool) {
				for n := range count {
					yield(numberedRecord(n), nil)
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
					t.Fatalf("decodeInBackground() yielded record %d of %d at position %d, want the records in order", at, count, got)
				}
				got++
			}
			if got != count || !errors.Is(last, end) {
				t.Errorf("decodeInBackground() yielded %d records and error %v, want %d records and error %v", got, last, count, end)
			}
		}
	}
}

// TestBackgroundDecodingStopsWhenCallerStops checks that reading has ended when the caller leaves
// the loop, because the caller then closes the file.
func TestBackgroundDecodingStopsWhenCallerStops(t *testing.T) {
	ended := false
	endless := func(yield func(*pb.SnapshotRecord, error) bool) {
		for yield(numberedRecord(0), nil) {
		}
		ended = true
	}
	for range decodeInBackground(endless) {
		break
	}
	if !ended {
		t.Error("decodeInBackground() is still reading after the caller left the loop, want it stopped")
	}
}
