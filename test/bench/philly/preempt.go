package main

import (
	"container/heap"
	"math"
	"slices"

	"llmos/server/scheduler/predict"
)

// preemptivePolicy schedules pending jobs in ascending order of rank. A job that does not fit
// preempts running jobs with a higher rank, highest rank first.
type preemptivePolicy struct {
	label   string
	minRun  float64 // seconds that a job must run before it can be preempted
	margin  float64 // a victim's rank must exceed the preemptor's by more than this factor
	ranking ranking
}

// ranking computes a job's rank from the service that the job has attained.
type ranking interface {
	begin()
	ended(j *job)
	rank(c *cluster, j *job) float64
	untilRankChange(c *cluster, j *job) float64
}

func (p *preemptivePolicy) name() string                    { return p.label }
func (p *preemptivePolicy) begin(*cluster, int)             { p.ranking.begin() }
func (p *preemptivePolicy) ended(_ *cluster, j *job)        { p.ranking.ended(j) }
func (p *preemptivePolicy) rank(c *cluster, j *job) float64 { return p.ranking.rank(c, j) }
func (p *preemptivePolicy) untilRankChange(c *cluster, j *job) float64 {
	return p.ranking.untilRankChange(c, j)
}

func (p *preemptivePolicy) schedule(c *cluster) {
	blocked := math.MaxInt // smallest width that did not fit; later jobs at least this wide are skipped
	var back []*job
	for c.pending.Len() > 0 && blocked > 1 {
		j := heap.Pop(c.pending).(*job)
		if j.width >= blocked {
			back = append(back, j)
			continue
		}
		slots := findSlots(c.free, j.width)
		if slots == nil && p.preemptFor(c, j) {
			slots = findSlots(c.free, j.width)
		}
		if slots == nil {
			blocked = min(blocked, j.width)
			back = append(back, j)
			continue
		}
		c.start(j, slots)
	}
	for _, j := range back {
		heap.Push(c.pending, j)
	}
}

// preemptFor preempts jobs with a higher rank so that j fits, and reports whether it succeeded. On
// failure no job is preempted.
func (p *preemptivePolicy) preemptFor(c *cluster, j *job) bool {
	chosen := p.victimsOnOneNode(c, j)
	if j.width > nodeGPUs {
		chosen = p.victimsOnWholeNodes(c, j)
	}
	for _, v := range chosen {
		c.preempt(v)
	}
	return len(chosen) > 0
}

func (p *preemptivePolicy) canPreempt(c *cluster, j, v *job) bool {
	return v.rank > j.rank*p.margin && c.now-v.started >= p.minRun
}

// cost returns the cost of preempting v. A higher rank lowers the cost.
func (p *preemptivePolicy) cost(v *job) float64 { return float64(v.width) / v.rank }

// victimsOnOneNode returns the jobs to preempt on the node where fitting j has the lowest cost.
func (p *preemptivePolicy) victimsOnOneNode(c *cluster, j *job) (chosen []*job) {
	best := math.Inf(1)
	var on []*job
	for n := range c.free {
		on = on[:0]
		room := c.free[n]
		for _, v := range c.jobsOnNode[n] {
			if p.canPreempt(c, j, v) {
				room += v.gpusOn(n)
				on = append(on, v)
			}
		}
		if room < j.width || len(on) == 0 {
			continue
		}
		slices.SortFunc(on, func(a, b *job) int { return compare(b.rank, a.rank, b.id, a.id) })
		on = minimalVictims(on, n, c.free[n], j.width)
		cost := 0.0
		for _, v := range on {
			cost += p.cost(v)
		}
		if cost < best {
			best, chosen = cost, append(chosen[:0], on...)
		}
	}
	return chosen
}

// minimalVictims takes candidates in order until width GPUs would be free on node. It then drops
// each candidate that the later candidates make unnecessary, and returns the rest.
func minimalVictims(on []*job, node, free, width int) []*job {
	have, used := free, 0
	for have < width {
		have += on[used].gpusOn(node)
		used++
	}
	on = on[:used]
	for i := used - 1; i >= 0; i-- {
		if g := on[i].gpusOn(node); have-g >= width {
			have -= g
			on = slices.Delete(on, i, i+1)
		}
	}
	return on
}

// victimsOnWholeNodes returns the jobs to preempt in order to empty enough nodes for the multi-node
// job j.
func (p *preemptivePolicy) victimsOnWholeNodes(c *cluster, j *job) []*job {
	type node struct {
		cost float64
		n    int
	}
	var nodes []node
	for n := range c.free {
		room, cost := c.free[n], 0.0
		for _, v := range c.jobsOnNode[n] {
			if p.canPreempt(c, j, v) {
				room += v.gpusOn(n)
				cost += p.cost(v) * float64(v.gpusOn(n)) / float64(v.width)
			}
		}
		if room == nodeGPUs {
			nodes = append(nodes, node{cost, n})
		}
	}
	need := (j.width + nodeGPUs - 1) / nodeGPUs
	if len(nodes) < need {
		return nil
	}
	slices.SortFunc(nodes, func(a, b node) int { return compare(a.cost, b.cost, a.n, b.n) })
	var out []*job
	for _, n := range nodes[:need] {
		for _, v := range c.jobsOnNode[n.n] {
			if !slices.Contains(out, v) {
				out = append(out, v)
			}
		}
	}
	return out
}

// compare compares a with b, and breaks ties by comparing i with k.
func compare(a, b float64, i, k int) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return i - k
}

// las is least attained service ranking, measured in GPU-seconds. The thresholds separate
// len(thresholds)+1 queues, and each queue is first come, first served. This is Tiresias (NSDI
// 2019) without promotion.
type las struct{ thresholds []float64 }

func (l *las) begin()     {}
func (l *las) ended(*job) {}

func (l *las) rank(c *cluster, j *job) float64 {
	attained := j.age(c.now) * float64(j.width)
	n := 0
	for n < len(l.thresholds) && attained >= l.thresholds[n]-tolerance {
		n++
	}
	return float64(n + 1)
}

func (l *las) untilRankChange(c *cluster, j *job) float64 {
	attained := j.age(c.now) * float64(j.width)
	for _, t := range l.thresholds {
		if attained < t-tolerance {
			return (t - attained) / float64(j.width)
		}
	}
	return 0
}

func geometric(first, factor, last float64) []float64 {
	var out []float64
	for t := first; t <= last; t *= factor {
		out = append(out, t)
	}
	return out
}

// llmosRanking is the job ordering of llmos. As in server/controller, the rank is the index from
// predict.GittinsRanker multiplied by the virtual cluster's share of past usage.
type llmosRanking struct{ ranker *predict.GittinsRanker }

const usageFloor = 0.02 // same value as in server/controller

func (r *llmosRanking) begin()       { r.ranker = &predict.GittinsRanker{} }
func (r *llmosRanking) ended(j *job) { r.ranker.Observe(j.rankerKey, int64(j.runTime*1000)) }

func (r *llmosRanking) rank(c *cluster, j *job) float64 {
	c.updateUsage(j.vc)
	total := 0.0
	for _, u := range c.usage {
		total += u
	}
	turn := 1.0
	if total > 0 {
		turn = usageFloor + c.usage[j.vc]/total
	}
	return turn * r.ranker.PriorityIndex(j.rankerKey, int64(j.age(c.now)*1000+1))
}

func (r *llmosRanking) untilRankChange(c *cluster, j *job) float64 {
	age := int64(j.age(c.now)*1000 + 1)
	if next := predict.NextIndexChangeAge(age); next > 0 {
		return float64(next-age+1) / 1000
	}
	return 0
}
