package raftstore

import (
	"sync"

	"llmos/fsm/frames"
	pb "llmos/proto/llmos/v1"
)

const (
	batchRecords = 256 // that are handed over at a time, so that the two goroutines seldom wake each other
	batchesAhead = 16
)

// decoded is a record, or why no more follow.
type decoded struct {
	record *pb.SnapshotRecord
	err    error
}

// decodeBeside decodes the records of a snapshot on a goroutine of their own, while the caller builds the state.
// Nothing is read any more once the caller's loop has ended.
func decodeBeside(records frames.Records) frames.Records {
	return func(yield func(*pb.SnapshotRecord, error) bool) {
		batches, left := make(chan []decoded, batchesAhead), make(chan struct{})
		var decoding sync.WaitGroup
		defer decoding.Wait()
		defer close(left)
		decoding.Go(func() { sendBatches(records, batches, left) })
		for batch := range batches {
			for _, d := range batch {
				if !yield(d.record, d.err) {
					return
				}
			}
		}
	}
}

// sendBatches sends all records, unless who takes them has left, and closes batches.
func sendBatches(records frames.Records, batches chan<- []decoded, left <-chan struct{}) {
	defer close(batches)
	batch := make([]decoded, 0, batchRecords)
	send := func() bool {
		select {
		case batches <- batch:
			batch = make([]decoded, 0, batchRecords)
			return true
		case <-left:
			return false
		}
	}
	for record, err := range records {
		if batch = append(batch, decoded{record, err}); len(batch) == batchRecords && !send() {
			return
		}
	}
	send()
}
