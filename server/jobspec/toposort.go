package jobspec

import "container/heap"

// TopologicalOrder returns the indices of deps in an order in which each item follows its
// dependencies. Otherwise, the original order is kept. deps[i] lists the indices that item i
// depends on, and negative entries are ignored. Items that are in a cycle or depend on a cycle are
// omitted.
func TopologicalOrder(deps [][]int) []int {
	dependents, open := make([][]int, len(deps)), make([]int, len(deps)) // open counts each item's dependencies that are not placed yet
	var ready intMinHeap
	for i, all := range deps {
		for _, w := range all {
			if w >= 0 {
				open[i]++
				dependents[w] = append(dependents[w], i)
			}
		}
		if open[i] == 0 {
			ready = append(ready, i) // ascending order is already a valid heap
		}
	}
	order := make([]int, 0, len(deps))
	for len(ready) > 0 {
		next := heap.Pop(&ready).(int)
		order = append(order, next)
		for _, i := range dependents[next] {
			if open[i]--; open[i] == 0 {
				heap.Push(&ready, i)
			}
		}
	}
	return order
}

// intMinHeap is a min-heap of ints for container/heap.
type intMinHeap []int

func (h intMinHeap) Len() int           { return len(h) }
func (h intMinHeap) Less(i, j int) bool { return h[i] < h[j] }
func (h intMinHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *intMinHeap) Push(i any)        { *h = append(*h, i.(int)) }
func (h *intMinHeap) Pop() any {
	last := len(*h) - 1
	i := (*h)[last]
	*h = (*h)[:last]
	return i
}
