package cluster

import (
	"cmp"
	"slices"

	"llmos/test/bench/nodes"
)

// This file detects avoidable waits. A pending job waits avoidably if the scheduler has converged,
// the quota of the job's queue admits the job, and the job's tasks fit on the free resources.
// Resources reserved for a job earlier in the scheduling order count as free in two cases only: the
// pending job would finish before the reserving job can start, or a service prevents the reserving
// job from ever starting.
//
// The start time of a reserving job is found by trying each expected end of a running job. A job
// without a runtime estimate may end at any moment. A service never ends.
//
// The check takes three inputs from the scheduler: the order of the pending jobs, the nodes reserved
// for each job, and the start of the starved job, which may preempt running jobs. Free resources are
// computed from the running jobs. They are counted per node rather than per device, because all
// tasks use whole GPUs.

// capacity holds the free resources of each node, by node index.
type capacity []resources

type resources struct{ gpus, cpu, memory int64 }

func fullCapacity(size int) capacity {
	r := make(capacity, size)
	for i := range r {
		r[i] = resources{nodes.GPUs, nodes.CPU, nodes.Memory}
	}
	return r
}

// add adjusts the free resources by the given number of j's tasks. A positive number releases
// resources, and a negative number allocates resources.
func (r *resources) add(j *job, tasks int64) {
	r.gpus += tasks * int64(j.task().GPUs)
	r.cpu += tasks * j.task().CPU
	r.memory += tasks * j.task().Memory
}

// maxTasks returns how many of j's tasks fit on the node.
func (r resources) maxTasks(j *job) int64 {
	t := j.task()
	return max(0, min(r.gpus/int64(t.GPUs), r.cpu/t.CPU, r.memory/t.Memory))
}

// fits reports whether all of j's tasks fit at the same time.
func (c capacity) fits(j *job) bool {
	tasks := int64(0)
	for _, f := range c {
		tasks += f.maxTasks(j)
	}
	return tasks >= int64(j.numTasks())
}

// placement is a job together with the nodes on which the job runs.
type placement struct {
	*job
	nodes []int // node index of each task
}

func (c capacity) add(u placement, sign int64) {
	for _, node := range u.nodes {
		c[node].add(u.job, sign)
	}
}

// reservation records the nodes reserved for a pending job and when that job can start.
type reservation struct {
	*job
	nodes []int // indexes of the reserved nodes
	start int64 // earliest start time; never if the job cannot start; 0 if not computed yet
}

// snapshot is the cluster's state at a moment when the scheduler has converged.
type snapshot struct {
	now       int64
	free      capacity
	running   []placement
	pending   []*job           // in scheduling order
	reserved  map[string][]int // reserved nodes by job ID
	gpuLimits map[string]int64 // GPU limit by queue
	allocated map[string]int64 // allocated GPUs by queue

	starved      string // ID of the starved job, if any
	starvedStart int64

	endTime func(*job) int64 // expected end of a running job; unknownEnd without an estimate; never for a service
	runtime func(*job) int64 // expected runtime of a pending job
}

// avoidablyPending returns the pending jobs that could be running. It allocates resources in s for
// each job found, so that two jobs competing for the same resources are not both counted.
func (s *snapshot) avoidablyPending() []*job {
	var found []*job
	var before []reservation
	for _, j := range s.pending {
		if s.free.fits(j) && s.withinQuota(j) {
			if u, ok := s.place(j, before); ok {
				found = append(found, j)
				s.free.add(u, -1)
				s.running = append(s.running, u)
				s.allocated[j.spec.Queue] += int64(j.gpus())
				for i := range before {
					before[i].start = 0 // recompute, because one more job is running
				}
				continue
			}
		}
		if on := s.reserved[j.spec.ID]; len(on) > 0 {
			before = append(before, reservation{job: j, nodes: on})
		}
	}
	return found
}

func (s *snapshot) withinQuota(j *job) bool {
	most, capped := s.gpuLimits[j.spec.Queue]
	return !capped || s.allocated[j.spec.Queue]+int64(j.gpus()) <= most
}

// place tries to place a pending job without delaying the reservations of the jobs ahead of it.
func (s *snapshot) place(j *job, before []reservation) (u placement, ok bool) {
	open := slices.Clone(s.free)
	for i := range before {
		k := &before[i]
		if k.start == 0 {
			k.start = s.earliestStart(k.job)
		}
		if k.start == never || s.now+s.runtime(j) <= k.start {
			continue
		}
		for _, node := range k.nodes {
			open[node].add(k.job, -1)
		}
	}
	u.job = j
	for node := range open {
		for n := open[node].maxTasks(j); n > 0 && len(u.nodes) < j.numTasks(); n-- {
			u.nodes = append(u.nodes, node)
		}
	}
	return u, len(u.nodes) == j.numTasks()
}

// unknownEnd is the end time of a running job that has no runtime estimate.
const unknownEnd = never - 1

// earliestStart returns the earliest time at which j fits, or never. If j must wait for a job with
// an unknown end, j could start at any moment, so earliestStart returns the current time.
func (s *snapshot) earliestStart(j *job) int64 {
	if j.spec.ID == s.starved {
		return s.starvedStart
	}
	then := slices.Clone(s.free)
	coming := slices.Clone(s.running)
	slices.SortStableFunc(coming, func(a, b placement) int { return cmp.Compare(s.endTime(a.job), s.endTime(b.job)) })
	for i, u := range coming {
		at := s.endTime(u.job)
		if at == never {
			break
		}
		then.add(u, 1)
		if (i+1 == len(coming) || s.endTime(coming[i+1].job) > at) && then.fits(j) {
			if at == unknownEnd {
				at = s.now
			}
			return at
		}
	}
	return never
}
