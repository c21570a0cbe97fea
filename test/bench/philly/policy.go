package main

import (
	"container/heap"
	"math"
	"slices"
	"sort"
)

// policy decides which jobs run and in which order. The cluster type handles the rest of the
// simulation.
type policy interface {
	name() string
	begin(c *cluster, classes int)
	ended(c *cluster, j *job)
	rank(c *cluster, j *job) float64            // lower ranks are scheduled first
	untilRankChange(c *cluster, j *job) float64 // seconds until a running job's rank changes; 0 means never
	schedule(c *cluster)
}

// basePolicy provides no-op defaults for the methods of policy.
type basePolicy struct{}

func (basePolicy) begin(*cluster, int)                    {}
func (basePolicy) ended(*cluster, *job)                   {}
func (basePolicy) rank(*cluster, *job) float64            { return 0 }
func (basePolicy) untilRankChange(*cluster, *job) float64 { return 0 }

// fifo starts jobs strictly in arrival order, without backfill.
type fifo struct{ basePolicy }

func (fifo) name() string { return "fifo" }
func (fifo) schedule(c *cluster) {
	for c.pending.Len() > 0 {
		slots := findSlots(c.free, c.pending.jobs[0].width)
		if slots == nil {
			return
		}
		c.start(heap.Pop(c.pending).(*job), slots)
	}
}

// easy is FIFO with EASY backfill. A job may start ahead of the first blocked job if the predicted
// start of the blocked job is not delayed.
//
// The predicted run time is the mean of the last two runs with the same virtual cluster and width
// (Tsafrir, Etsion and Feitelson). A prediction doubles each time the job exceeds it.
type easy struct {
	basePolicy
	last [][2]float64
}

const easyDepth = 1000 // number of pending jobs considered for backfill

func (*easy) name() string                     { return "fifo+easy" }
func (es *easy) begin(_ *cluster, classes int) { es.last = make([][2]float64, classes) }
func (es *easy) ended(_ *cluster, j *job) {
	l := &es.last[j.class]
	l[0], l[1] = l[1], j.runTime
}
func (es *easy) predict(j *job) float64 {
	switch l := es.last[j.class]; {
	case l[0] > 0:
		return (l[0] + l[1]) / 2
	case l[1] > 0:
		return l[1]
	}
	return 3600
}

func (es *easy) schedule(c *cluster) {
	fifo{}.schedule(c)
	if c.pending.Len() == 0 || !slices.ContainsFunc(c.free, func(f int) bool { return f > 0 }) {
		return
	}
	head := c.pending.jobs[0]
	shadow, at := es.shadow(c, head)
	if at == nil {
		return
	}
	waiting := slices.Clone(c.pending.jobs)
	sort.Slice(waiting, func(a, b int) bool { return ranksBefore(waiting[a], waiting[b]) })
	blocked := math.MaxInt
	for _, j := range waiting[1:min(len(waiting), easyDepth)] {
		if j.width >= blocked {
			continue
		}
		slots := findSlots(c.free, j.width)
		if slots == nil {
			blocked = min(blocked, j.width)
			if blocked == 1 {
				return
			}
			continue
		}
		if c.now+es.predict(j) > shadow {
			after := slices.Clone(at)
			for _, s := range slots {
				after[s.node] -= s.gpus
			}
			if findSlots(after, head.width) == nil {
				continue
			}
			at = after
		}
		heap.Remove(c.pending, j.heapIndex)
		c.start(j, slots)
	}
}

// shadow returns the predicted start time of head (the EASY shadow time) and the free GPUs per node
// at that time.
func (es *easy) shadow(c *cluster, head *job) (float64, []int) {
	running := slices.Clone(c.running)
	end := func(j *job) float64 {
		e := es.predict(j)
		for j.started+e <= c.now {
			e *= 2
		}
		return j.started + e
	}
	slices.SortFunc(running, func(a, b *job) int {
		if d := end(a) - end(b); d != 0 {
			if d < 0 {
				return -1
			}
			return 1
		}
		return a.id - b.id
	})
	room := slices.Clone(c.free)
	for i, j := range running {
		for _, s := range j.slots {
			room[s.node] += s.gpus
		}
		if i+1 < len(running) && end(running[i+1]) == end(j) {
			continue
		}
		if findSlots(room, head.width) != nil {
			return end(j), room
		}
	}
	return 0, nil
}
