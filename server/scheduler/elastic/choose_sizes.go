package elastic

import "math"

// maxKnapsackWork limits the cost of the exact algorithm, measured as jobs * GPUs * sizes per job.
const maxKnapsackWork = 2_000_000

// chooseSizes sets the chosen size of each bid, using at most total GPUs.
func chooseSizes(bids []jobBid, total int) {
	sizes := 0
	for i := range bids {
		sizes += len(bids[i].options)
	}
	if sizes*total <= maxKnapsackWork {
		chooseSizesByKnapsack(bids, total)
		return
	}
	chooseSizesGreedily(bids, total)
}

// chooseSizesByKnapsack chooses the sizes with the highest total value. It solves a multiple-choice
// knapsack problem by dynamic programming over the GPU count. Smaller sizes win ties.
func chooseSizesByKnapsack(bids []jobBid, total int) {
	best, next := make([]float64, total+1), make([]float64, total+1)
	picks := make([][]int32, len(bids))
	for i := range bids {
		pick := make([]int32, total+1)
		for capacity := range next {
			next[capacity] = math.Inf(-1)
			for k := range bids[i].options {
				c := &bids[i].options[k]
				if c.size.GPUs > capacity {
					break
				}
				if v := best[capacity-c.size.GPUs] + c.value; v > next[capacity] {
					next[capacity], pick[capacity] = v, int32(k)
				}
			}
		}
		picks[i] = pick
		best, next = next, best
	}
	capacity := total
	for i := len(bids) - 1; i >= 0; i-- {
		o := &bids[i]
		o.chosen = int(picks[i][capacity])
		capacity -= o.options[o.chosen].size.GPUs
	}
}

// sizeUpgrade is the best next size increase for one job.
type sizeUpgrade struct {
	bid, to int
	gain    float64 // added value per added GPU
}

// chooseSizesGreedily repeatedly applies the size increase with the highest gain per GPU. An
// increase may skip sizes. The gain of a running job starts from the negative value of stopping the
// job. A heap holds the best next increase of each job.
func chooseSizesGreedily(bids []jobBid, total int) {
	heap := make([]sizeUpgrade, 0, len(bids))
	for i := range bids {
		if s, ok := bids[i].bestUpgrade(i, total); ok {
			heap = append(heap, s)
		}
	}
	for i := len(heap)/2 - 1; i >= 0; i-- {
		siftDown(heap, i)
	}
	for len(heap) > 0 {
		top := heap[0]
		o := &bids[top.bid]
		if more := o.options[top.to].size.GPUs - o.options[o.chosen].size.GPUs; more <= total {
			total -= more
			o.chosen = top.to
		}
		s, ok := o.bestUpgrade(top.bid, total)
		if !ok {
			s = heap[len(heap)-1]
			heap = heap[:len(heap)-1]
		}
		if len(heap) > 0 {
			heap[0] = s
			siftDown(heap, 0)
		}
	}
}

// bestUpgrade returns the increase with the highest gain per GPU that needs at most left more GPUs.
// at is the index of the bid. The boolean result is false if no increase has a positive gain.
func (b *jobBid) bestUpgrade(at, left int) (sizeUpgrade, bool) {
	from := &b.options[b.chosen]
	s := sizeUpgrade{bid: at}
	for k := b.chosen + 1; k < len(b.options); k++ {
		more := b.options[k].size.GPUs - from.size.GPUs
		if more > left {
			break
		}
		if gain := (b.options[k].value - from.value) / float64(more); gain > s.gain {
			s.gain, s.to = gain, k
		}
	}
	return s, s.gain > 0
}

// ranksBefore orders upgrades by descending gain, then by bid index.
func (s sizeUpgrade) ranksBefore(t sizeUpgrade) bool {
	if s.gain != t.gain {
		return s.gain > t.gain
	}
	return s.bid < t.bid
}

func siftDown(heap []sizeUpgrade, i int) {
	for {
		first := i
		for c := 2*i + 1; c <= 2*i+2 && c < len(heap); c++ {
			if heap[c].ranksBefore(heap[first]) {
				first = c
			}
		}
		if first == i {
			return
		}
		heap[i], heap[first] = heap[first], heap[i]
		i = first
	}
}
