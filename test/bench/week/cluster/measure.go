// Package cluster simulates several days of mixed jobs by running the real scheduler in virtual
// time. Each time the scheduler converges, the simulation checks for pending jobs that could be
// running. There are no failures and no message delays.
package cluster

import (
	"slices"
	"time"

	"llmos/test/bench/nodes"
)

// Workload holds the parameters of a simulation. Equal parameters generate the same jobs.
type Workload struct {
	Seed     uint64
	Days     float64
	Nodes    int  // number of nodes, with 8 GPUs each
	Services bool // whether a service with one replica for every three nodes runs for the whole simulation
	Pinned   bool // whether each replica must run on one particular node
}

// Results holds the metrics of a simulation.
type Results struct {
	Jobs  int
	Busy  float64 // average fraction of GPUs allocated
	Stops int     // number of preemptions
	Moves int     // number of replicas that moved to another node

	Idle      IdleStats // based on the runtime estimates available to the scheduler
	Hindsight IdleStats // based on the actual runtimes, which the scheduler does not have

	Wide []int64 // wait in ms of each job of 1 to 8 whole nodes, in submission order; jobs that never start wait until the end
	Huge []int64 // like Wide, for jobs that need three quarters of the nodes
}

// IdleStats accumulates the time during which GPUs were idle although a pending job could have used
// them.
type IdleStats struct {
	Longest int64 // longest continuous idle period in ms, even if the GPUs and jobs involved changed
	Over    int   // number of idle periods longer than a minute
	Lost    int64 // GPU-milliseconds lost: idle time multiplied by the GPUs that the jobs requested

	since int64 // start of the current idle period; negative if there is none
}

const idleThresholdMS = int64(time.Minute / time.Millisecond)

func (i *IdleStats) record(now, next int64, inVain []*job) {
	if len(inVain) == 0 {
		i.since = -1
		return
	}
	if i.since < 0 {
		i.since = now
	}
	for _, j := range inVain {
		i.Lost += int64(j.gpus()) * (next - now)
	}
	if next-i.since > idleThresholdMS && now-i.since <= idleThresholdMS {
		i.Over++
	}
	i.Longest = max(i.Longest, next-i.since)
}

// Simulate generates the workload's jobs, runs the simulation and returns the results.
func (wr Workload) Simulate() (*Results, error) {
	jobs := wr.generateJobs()
	f := &Results{Jobs: len(jobs), Idle: IdleStats{since: -1}, Hindsight: IdleStats{since: -1}}
	c := newSimulator(wr.Nodes)
	busy := int64(0)
	err := c.run(jobs, wr.Days, func(next int64) {
		s := c.snapshot()
		for _, n := range s.allocated {
			busy += n * (next - c.now)
		}
		if !slices.ContainsFunc(c.pending, s.free.fits) {
			f.Idle.record(c.now, next, nil)
			f.Hindsight.record(c.now, next, nil)
			return
		}
		f.Idle.record(c.now, next, s.avoidablyPending())
		s = c.snapshot()
		s.endTime, s.runtime = func(j *job) int64 { return j.endMS }, func(j *job) int64 { return j.runtimeMS - j.completedMS }
		f.Hindsight.record(c.now, next, s.avoidablyPending())
	})
	f.Busy, f.Stops = float64(busy)/float64(c.now)/float64(wr.Nodes*nodes.GPUs), c.preemptions
	f.Moves = c.moves
	for _, j := range jobs {
		waited := j.firstStartMS - j.submitMS
		if j.firstStartMS < 0 {
			waited = c.now - j.submitMS
		}
		switch j.kind {
		case wide:
			f.Wide = append(f.Wide, waited)
		case huge:
			f.Huge = append(f.Huge, waited)
		}
	}
	return f, err
}

// snapshot returns the current state of the simulation, using predicted runtimes.
func (sm *simulator) snapshot() *snapshot {
	s := &snapshot{now: sm.now, free: fullCapacity(len(sm.nodes.All)), reserved: map[string][]int{}, gpuLimits: map[string]int64{}, allocated: map[string]int64{}}
	for _, j := range sm.running {
		u := placement{job: j}
		for i := range j.tasks {
			u.nodes = append(u.nodes, sm.nodes.At(j.tasks[i].NodeID))
		}
		s.free.add(u, -1)
		s.running = append(s.running, u)
		s.allocated[j.spec.Queue] += int64(j.gpus())
	}
	for _, w := range sm.lastPlan.Pending {
		s.pending = append(s.pending, sm.byID[w.JobID])
		if w.Starved {
			s.starved, s.starvedStart = w.JobID, max(sm.now, w.StartMS-startUnixMS)
		}
		for _, id := range w.Held {
			s.reserved[w.JobID] = append(s.reserved[w.JobID], sm.nodes.At(id))
		}
	}
	for _, q := range sm.queues {
		for _, l := range q.Limits {
			s.gpuLimits[q.Name] = (l.Nominal + l.Borrow) / 1000
		}
	}
	s.endTime = func(j *job) int64 {
		switch {
		case j.kind == service:
			return never
		case j.attempt.EndQ90 == 0:
			return unknownEnd
		}
		if end := j.attempt.EndQ90 - startUnixMS; end > sm.now {
			return end
		}
		return sm.now + max(60_000, (sm.now-j.startMS)/2) // past its estimate: assume that the job runs 50% longer
	}
	s.runtime = func(j *job) int64 {
		if j.spec.Q90 == 0 {
			return never
		}
		return j.spec.Q90
	}
	return s
}
