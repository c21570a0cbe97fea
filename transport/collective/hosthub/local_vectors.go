package hosthub

import (
	"runtime"
	"sync"

	"llmos/transport/codec/gradient"
)

const (
	stripeElements      = 4 << 10  // elements summed at a time; a few stripes fit in a core's cache
	minParallelElements = 16 << 10 // below this size, waking other cores costs more time than it saves
	maxCores            = 16       // more cores do not increase memory bandwidth
)

// localVectors holds one shared-memory vector per local rank, in rank order. It implements
// collective.Vector.
type localVectors struct {
	parts [][]float32
	scale float32
}

// forEachRangeParallel calls f on disjoint ranges that cover n elements, in parallel if n is large
// enough.
func forEachRangeParallel(n int, f func(from, to int)) {
	cores := min(runtime.GOMAXPROCS(0), maxCores, n/minParallelElements+1)
	if cores == 1 {
		f(0, n)
		return
	}
	var all sync.WaitGroup
	size := (n/cores + stripeElements - 1) / stripeElements * stripeElements
	for from := 0; from < n; from += size {
		all.Go(func() { f(from, min(from+size, n)) })
	}
	all.Wait()
}

// allReduceInPlace replaces every rank's vector with the scaled sum, added in rank order.
func (v localVectors) allReduceInPlace() {
	forEachRangeParallel(len(v.parts[0]), func(from, to int) {
		for ; from < to; from += stripeElements {
			v.addOtherRanks(v.parts[0][from:min(from+stripeElements, to)], from)
			v.Done(from, min(stripeElements, to-from))
		}
	})
}

// addOtherRanks adds the elements of all other ranks, starting at index from, to total. total must
// already hold the first rank's elements.
func (v localVectors) addOtherRanks(total []float32, from int) {
	for _, part := range v.parts[1:] {
		gradient.Add(total, part[from:from+len(total)])
	}
}

// Load returns the sum of the local ranks' elements.
func (v localVectors) Load(scratch []float32, from int) []float32 {
	if len(v.parts) == 1 {
		return v.parts[0][from : from+len(scratch)]
	}
	for at := 0; at < len(scratch); at += stripeElements {
		total := scratch[at:min(at+stripeElements, len(scratch))]
		copy(total, v.parts[0][from+at:])
		v.addOtherRanks(total, from+at)
	}
	return scratch
}

// Target returns the first rank's elements. Done copies the result to the other ranks.
func (v localVectors) Target(from, n int) []float32 { return v.parts[0][from : from+n] }

// Done scales the result in the first rank's vector and copies the result to the other ranks.
func (v localVectors) Done(from, n int) {
	first := v.parts[0][from : from+n]
	gradient.Scale(first, v.scale)
	for _, part := range v.parts[1:] {
		copy(part[from:], first)
	}
}

// broadcastFrom copies the vector with index root to all other local ranks.
func (v localVectors) broadcastFrom(root int) {
	forEachRangeParallel(len(v.parts[root]), func(from, to int) {
		for i, part := range v.parts {
			if i != root {
				copy(part[from:to], v.parts[root][from:to])
			}
		}
	})
}

// sliceVector adapts a single slice to collective.Vector.
type sliceVector struct{ v []float32 }

func (s sliceVector) Load(scratch []float32, from int) []float32 {
	return s.v[from : from+len(scratch)]
}
func (s sliceVector) Target(from, n int) []float32 { return s.v[from : from+n] }
func (s sliceVector) Done(int, int)                {}
