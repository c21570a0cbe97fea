package main

import (
	"fmt"
	"math"
	"slices"
)

// Time constants of the simulation.
const (
	tickS    = 60      // time step and scheduling interval, in seconds
	rescaleS = 30      // seconds without progress after each new placement
	maxTicks = 200_000 // 139 days; a longer run indicates a bug
)

// request is one job of a workload file.
type request struct {
	name   string
	submit int // submission time in seconds
	app    *application
	gpus   int // tuned GPU count
	batch  int // tuned total batch size
}

// job is the simulation state of a request.
type job struct {
	request
	row          int
	nodes        []int // node of each rank; nil while pending
	place        []int // lengths of the runs of equal values in nodes
	split        split
	adapt        func(*job) // chooses a new split; nil for a fixed batch size
	progress     float64    // in steps at the initial batch size
	epoch        int
	rescale      int // remaining seconds of the restart delay
	restarts     int // -1 if the job has never started
	attained     int // GPU-seconds, including restart delays
	firstStart   int // time of the first placement, in seconds
	completed    int // completion time in seconds; 0 if unfinished
	lastBatch    int // total batch size of the last step; 0 if the job has never run
	observations []observation
}

// observation is a job's measurement of its step time in one configuration.
type observation struct {
	nodes, gpus int
	split       split
	step, sync  float64 // in seconds
}

func (j *job) jct() int { return j.completed - j.submit }

// policy is a scheduling policy. It may keep state for the duration of one run.
type policy interface {
	// decide returns, for each active job, the node of each rank, or nil if the job must not run.
	// The result may reuse earlier slices. A job whose placement is unchanged continues without a
	// restart.
	decide(now int, active []*job) [][]int
	// start is called after a job's placement changes.
	start(j *job)
}

// simulate runs one workload under a policy and returns the jobs in the order of the requests.
func simulate(requests []request, p policy) ([]*job, error) {
	jobs := make([]*job, len(requests))
	for i, r := range requests {
		jobs[i] = &job{request: r, row: i, restarts: -1}
	}
	now, left := 0, len(jobs)
	active := make([]*job, 0, len(jobs))
	for tick := 0; left > 0; tick++ {
		if tick == maxTicks {
			return nil, fmt.Errorf("%d jobs are not complete after %d s", left, now)
		}
		for _, j := range jobs {
			if j.completed == 0 && j.place != nil {
				j.advance(now, tickS)
			}
		}
		now += tickS
		active, left = active[:0], 0
		for _, j := range jobs {
			if j.completed == 0 {
				left++
				if j.submit <= now {
					active = append(active, j)
				}
			}
		}
		if len(active) == 0 {
			continue
		}
		if err := apply(now, active, p.decide(now, active), p); err != nil {
			return nil, err
		}
	}
	return jobs, nil
}

// apply validates a decision and applies it.
func apply(now int, active []*job, decision [][]int, p policy) error {
	var used [clusterNodes]int
	for i, nodes := range decision {
		for _, n := range nodes {
			if n < 0 || n >= clusterNodes {
				return fmt.Errorf("at %d s: job %s is placed on node %d", now, active[i].name, n)
			}
			if used[n]++; used[n] > nodeGPUs {
				return fmt.Errorf("at %d s: node %d holds more than %d GPUs", now, n, nodeGPUs)
			}
		}
	}
	for i, j := range active {
		if slices.Equal(j.nodes, decision[i]) {
			continue
		}
		j.nodes = decision[i]
		if len(j.nodes) == 0 {
			j.nodes, j.place = nil, nil
			continue
		}
		j.place, j.rescale = runLengths(j.nodes), rescaleS
		if j.restarts++; j.restarts == 0 {
			j.firstStart = now
		}
		p.start(j)
		if j.split.local < j.app.minLocal || j.split.local > j.app.maxLocal || j.split.batch(len(j.nodes)) > j.app.maxBatch {
			return fmt.Errorf("at %d s: job %s runs batch %+v on %d GPUs", now, j.name, j.split, len(j.nodes))
		}
	}
	return nil
}

func runLengths(nodes []int) []int {
	var out []int
	for i, n := range nodes {
		if i > 0 && nodes[i-1] == n {
			out[len(out)-1]++
		} else {
			out = append(out, 1)
		}
	}
	return out
}

// advance runs a placed job for s seconds, starting at now.
func (j *job) advance(now, s int) {
	all := s
	d := min(j.rescale, s)
	j.rescale -= d
	s -= d
	t := now + d
	for s > 0 && j.completed == 0 {
		j.observe()
		rate := j.app.rate(j.place, j.split, j.epoch)
		end := j.app.prog[j.epoch+1]
		if next := j.progress + float64(rate*float64(s)); next < end {
			j.progress, t, s = next, t+s, 0
		} else {
			delta := int(math.RoundToEven((end - j.progress) / rate))
			j.progress, t, s = end, t+delta, s-delta
			if j.epoch++; j.epoch == j.app.epochs {
				j.completed = t
				all = t - now
			}
		}
		if j.adapt != nil && j.completed == 0 {
			j.adapt(j)
		}
	}
	j.attained += all * len(j.nodes)
}

// observe records the job's step time in the current configuration, unless it is already recorded.
func (j *job) observe() {
	j.lastBatch = j.split.batch(len(j.nodes))
	for _, o := range j.observations {
		if o.nodes == len(j.place) && o.gpus == len(j.nodes) && o.split == j.split {
			return
		}
	}
	step, sync := j.app.step(j.place, j.split.local)
	j.observations = append(j.observations, observation{nodes: len(j.place), gpus: len(j.nodes), split: j.split, step: step, sync: sync})
}
