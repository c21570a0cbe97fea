package api

import (
	"container/heap"
	"context"
	"sync"

	pb "llmos/proto/llmos/v1"
)

// This file merges the logs of multiple tasks in timestamp order.

// logSource is one task's log as an input to the merge. Closing chunks ends the source.
type logSource struct {
	chunks chan *pb.LogChunk
	head   *pb.LogChunk
	time   int64 // timestamp of head, adjusted so that it never decreases
}

// logSourceHeap is a min-heap ordered by time, then by rank.
type logSourceHeap []*logSource

func (h logSourceHeap) Len() int { return len(h) }

func (h logSourceHeap) Less(i, j int) bool {
	if h[i].time != h[j].time {
		return h[i].time < h[j].time
	}
	return h[i].head.Rank < h[j].head.Rank
}

func (h logSourceHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *logSourceHeap) Push(x any) { *h = append(*h, x.(*logSource)) }

// Pop implements heap.Interface.
func (h *logSourceHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// advance receives the next chunk into s.head. It returns false at the end of the source.
func (s *logSource) advance() bool {
	s.head = <-s.chunks
	if s.head != nil {
		s.time = max(s.time, s.head.TimeMs)
	}
	return s.head != nil
}

// mergeLogsByTime sends the chunks of all sources in timestamp order. It starts once every source
// has produced a chunk or ended, and stops early if send fails.
func mergeLogsByTime(all []*logSource, send func(*pb.LogChunk) error) {
	var open logSourceHeap
	for _, f := range all {
		if f.advance() {
			open = append(open, f)
		}
	}
	heap.Init(&open)
	for len(open) > 0 {
		f := open[0]
		if send(f.head) != nil {
			return
		}
		if f.advance() {
			heap.Fix(&open, 0)
		} else {
			heap.Pop(&open)
		}
	}
}

// sendExistingLogs sends the output that the tasks have written so far, ordered by the clocks of
// their nodes. Nothing is sent until the read of every task has produced a chunk, ended or failed.
func (r *jobLogReader) sendExistingLogs(ctx context.Context, reads []*taskLogReader) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	armed := make(chan struct{})
	close(armed)
	all := make([]*logSource, len(reads))
	for i, t := range reads {
		f := &logSource{chunks: make(chan *pb.LogChunk)}
		all[i] = f
		t.emit = func(c *pb.LogChunk) error {
			select {
			case f.chunks <- c:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		wg.Go(func() {
			defer func() { t.emit = r.sendChunk }()
			defer close(f.chunks)
			if why := t.readExisting(ctx, armed); why != "" && !r.follow {
				r.recordGap(t.task, why)
			}
		})
	}
	mergeLogsByTime(all, r.sendChunk)
}
