package clienttransfer

import (
	"slices"
	"sync"

	"llmos/transport/chunk"
)

// chunkList describes the chunks of a manifest or of a batch.
type chunkList interface{ Chunk(i int) chunk.Chunk }

// chunkQueue hands out the chunks that a transfer has yet to move. It is safe for concurrent use.
type chunkQueue struct {
	mu     sync.Mutex
	ranges []chunk.Range
}

func newChunkQueue(ranges []chunk.Range) *chunkQueue {
	return &chunkQueue{ranges: slices.Clone(ranges)}
}

// take removes the next chunk. The result is false if the queue is empty.
func (q *chunkQueue) take() (int, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ranges) == 0 {
		return 0, false
	}
	first := &q.ranges[0]
	i := first.From
	first.From++
	if first.From == first.To {
		q.ranges = q.ranges[1:]
	}
	return i, true
}

// takeBytes removes chunks of m until their sizes add up to limit or the queue is empty.
func (q *chunkQueue) takeBytes(m chunkList, limit int64) (out []chunk.Range) {
	for limit > 0 {
		i, ok := q.take()
		if !ok {
			break
		}
		out = chunk.AppendChunk(out, i)
		limit -= int64(m.Chunk(i).Size)
	}
	return out
}

// putBack returns a chunk that was not moved.
func (q *chunkQueue) putBack(i int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ranges = chunk.AppendChunk(q.ranges, i)
}

// sizeOfRanges returns the total size of the given chunks of m.
func sizeOfRanges(m chunkList, ranges []chunk.Range) (size int64) {
	for _, r := range ranges {
		for i := r.From; i < r.To; i++ {
			size += int64(m.Chunk(i).Size)
		}
	}
	return size
}
