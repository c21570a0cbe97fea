package controller

import (
	"cmp"
	"slices"
	"sort"

	pb "llmos/proto/llmos/v1"
)

// maxJobsPerChunk is the maximum size of a bucket's chunk. The size bounds the number of pointers
// moved by an insertion or removal in the middle of a bucket.
const maxJobsPerChunk = 512

// jobBucket holds pending jobs with identical scheduling requirements, in submission order.
type jobBucket[T any] struct {
	value  T
	chunks [][]*pb.Job // every chunk is non-empty
}

// compareSubmitOrder compares two jobs by submission order.
func compareSubmitOrder(a, b *pb.Job) int {
	return cmp.Or(cmp.Compare(a.SubmitIndex, b.SubmitIndex), cmp.Compare(a.SubmitOrdinal, b.SubmitOrdinal))
}

// findPosition returns the chunk index and the offset at which j is stored or would be inserted.
// The bucket must not be empty.
func (b *jobBucket[T]) findPosition(j *pb.Job) (part, at int, exists bool) {
	part = len(b.chunks) - 1
	// Fast path: new jobs usually sort last.
	if last := b.chunks[part]; compareSubmitOrder(last[len(last)-1], j) < 0 {
		return part, len(last), false
	}
	part = sort.Search(part, func(i int) bool { return compareSubmitOrder(b.chunks[i+1][0], j) > 0 })
	at, exists = slices.BinarySearchFunc(b.chunks[part], j, compareSubmitOrder)
	return part, at, exists
}

func (b *jobBucket[T]) add(j *pb.Job) {
	if len(b.chunks) == 0 {
		b.chunks = [][]*pb.Job{{j}}
		return
	}
	i, at, _ := b.findPosition(j)
	switch part := b.chunks[i]; {
	case len(part) < maxJobsPerChunk:
		b.chunks[i] = slices.Insert(part, at, j)
	case at == maxJobsPerChunk:
		b.chunks = slices.Insert(b.chunks, i+1, []*pb.Job{j})
	default:
		part = slices.Insert(part, at, j)
		b.chunks = slices.Replace(b.chunks, i, i+1, slices.Clone(part[:maxJobsPerChunk/2]), slices.Clone(part[maxJobsPerChunk/2:]))
	}
}

func (b *jobBucket[T]) remove(j *pb.Job) {
	i, at, _ := b.findPosition(j)
	if b.chunks[i] = slices.Delete(b.chunks[i], at, at+1); len(b.chunks[i]) == 0 {
		b.chunks = slices.Delete(b.chunks, i, i+1)
	}
}

func (b *jobBucket[T]) all(yield func(*pb.Job) bool) {
	for _, part := range b.chunks {
		for _, j := range part {
			if !yield(j) {
				return
			}
		}
	}
}

// countBetween returns the number of jobs in the bucket that were submitted strictly between after
// and before. Neither job needs to be in the bucket. A nil before counts to the end.
func (b *jobBucket[T]) countBetween(after, before *pb.Job) int {
	if len(b.chunks) == 0 {
		return 0
	}
	first, from, exists := b.findPosition(after)
	if exists {
		from++
	}
	last, n := len(b.chunks), 0
	if before != nil {
		last, n, _ = b.findPosition(before)
	}
	if last < first {
		return 0
	}
	for _, part := range b.chunks[first:last] {
		n += len(part)
	}
	return max(0, n-from)
}
