package main

import (
	"fmt"
	"strconv"

	"llmos/server/scheduler/elastic"
)

// lengthInfo specifies how much a job reports about its length.
type lengthInfo int

const (
	lengthUnknown  lengthInfo = iota // as in Pollux: only step times, gradient noise and progress
	epochsDeclared                   // also the completed and total number of epochs
	stepsDeclared                    // also, after the first step, the total steps at the initial batch size
)

// llmosPolicy runs server/scheduler/elastic on the data that jobs report. It reads only the ground
// truth that a job could measure: the step times of configurations that the job has run (without
// noise, as in Pollux), the gradient statistics at the current batch size, and the progress.
type llmosPolicy struct {
	lengthInfo lengthInfo
	policy     elastic.Policy
	nodes      []elastic.Node
	state      map[*job]*jobState
}

// jobState is the scheduler's state for one job.
type jobState struct {
	id          string
	limits      elastic.JobLimits
	batchLimits batchLimits
	profile     elastic.ThroughputProfile
	used        int                 // number of job.observations already added to profile
	curve       *elastic.SpeedCurve // nil if the curve must be recomputed
	epoch       int                 // epoch of the gradient noise used for curve
	peakGPUs    int                 // largest GPU count so far
	epochStart  float64             // progress at the start of the current epoch
	changed     int                 // time of the last allocation change, in seconds
	rescued     bool
}

func newLlmosPolicy(k lengthInfo, policy elastic.Policy) *llmosPolicy {
	l := &llmosPolicy{lengthInfo: k, policy: policy, state: map[*job]*jobState{}}
	for n := range clusterNodes {
		l.nodes = append(l.nodes, elastic.Node{ID: fmt.Sprintf("%02d", n), GPUs: nodeGPUs})
	}
	return l
}

func (l *llmosPolicy) stateOf(j *job) *jobState {
	v := l.state[j]
	if v == nil {
		v = &jobState{id: fmt.Sprintf("%06d", j.row), changed: j.submit, limits: elastic.JobLimits{MinGPUs: 1},
			batchLimits: batchLimits{MinBatch: j.app.minBatch, MaxBatch: j.app.maxBatch,
				MinLocalBatch: j.app.minLocal, MaxLocalBatch: j.app.maxLocal}}
		if !j.elastic() {
			v.limits.MaxGPUs = 1
		}
		l.state[j] = v
		j.adapt = l.adapt
	}
	v.updateProfile(j)
	if v.curve == nil || v.epoch != j.epoch {
		v.curve = newGoodputCurve(v, gradientNoise(j))
		v.epoch = j.epoch
	}
	return v
}

// elastic reports whether the job can be resized. As in Pollux, ncf always runs on one GPU with its
// tuned batch size.
func (j *job) elastic() bool { return j.app.name != "ncf" }

// updateProfile adds the job's new observations to the profile.
func (js *jobState) updateProfile(j *job) {
	for ; js.used < len(j.observations); js.used++ {
		s := j.observations[js.used]
		js.profile = js.profile.Observe(elastic.Observation{Nodes: s.nodes, GPUs: s.gpus, Local: s.split.local, StepS: s.step, SyncS: s.sync})
		js.curve = nil
	}
}

// gradientNoise returns the gradient statistics at the job's current or most recent batch size.
func gradientNoise(j *job) noiseEstimate {
	if j.lastBatch == 0 {
		return noiseEstimate{}
	}
	sqr, variance := j.app.gradient(float64(j.lastBatch), j.epoch)
	return noiseEstimate{Sqr: sqr, Var: variance}
}

// adapt chooses a new batch size, as the job itself would between steps.
func (l *llmosPolicy) adapt(j *job) {
	v := l.state[j]
	v.updateProfile(j)
	v.epochStart = j.app.prog[j.epoch] // the job can measure this progress itself
	l.chooseSplit(j)
}

func (l *llmosPolicy) start(j *job) { l.chooseSplit(j) }

func (l *llmosPolicy) chooseSplit(j *job) {
	if !j.elastic() {
		j.split = j.app.splitBatch(j.batch, len(j.nodes))
		return
	}
	v := l.state[j]
	if s, _, ok := bestBatchSplit(&v.profile, gradientNoise(j), v.batchLimits, len(j.place), len(j.nodes)); ok {
		j.split = split{local: s.Local, accumulate: s.Accumulate}
	}
}

// remainingSteps estimates the job's remaining steps from the information that the job reports. It
// returns -1 if there is no estimate.
func (l *llmosPolicy) remainingSteps(j *job, v *jobState) float64 {
	switch {
	case l.lengthInfo == epochsDeclared && j.lastBatch > 0:
		return estimateRemainingSteps(j.progress, 0, v.epochStart, j.epoch, j.app.epochs)
	case l.lengthInfo == stepsDeclared && j.lastBatch > 0:
		return estimateRemainingSteps(j.progress, j.app.prog[j.app.epochs], 0, 0, 0)
	}
	return -1
}

func (l *llmosPolicy) decide(now int, active []*job) [][]int {
	jobs := make([]elastic.Job, len(active))
	for i, j := range active {
		v := l.stateOf(j)
		jobs[i] = elastic.Job{ID: v.id, Limits: v.limits, Curve: v.curve, DoneSteps: j.progress, RemainingSteps: l.remainingSteps(j, v),
			PeakGPUs: v.peakGPUs, RestartS: rescaleS, SinceS: float64(now - v.changed), Rescued: v.rescued}
		for at, n := range j.nodes {
			if at == 0 || j.nodes[at-1] != n {
				jobs[i].Held = append(jobs[i].Held, elastic.NodeGPUs{Node: l.nodes[n].ID})
			}
			jobs[i].Held[len(jobs[i].Held)-1].GPUs++
		}
	}
	decision := make([][]int, len(active))
	for i, a := range elastic.AllocateGPUs(jobs, l.nodes, l.policy) {
		v := l.state[active[i]]
		for _, p := range a.Parts {
			n, err := strconv.Atoi(p.Node)
			if err != nil {
				panic("elastic: a node that was not given: " + p.Node)
			}
			for range p.GPUs {
				decision[i] = append(decision[i], n)
			}
		}
		if a.Changed {
			v.changed = now
		}
		v.peakGPUs = max(v.peakGPUs, len(decision[i]))
		v.rescued = a.Rescued
	}
	return decision
}

// estimateRemainingSteps estimates a job's remaining steps, or returns a negative value if the
// length is unknown. Steps are normalized to the initial batch size.
//
// total is the declared number of steps, or 0. Without a total, the estimate uses the completed
// epochs (epoch), the declared epochs (epochs) and the step count at the start of the current epoch
// (epochBegan).
func estimateRemainingSteps(done, total, epochBegan float64, epoch, epochs int) float64 {
	switch {
	case total > 0:
		return max(0, total-done)
	case epochs > 0 && epoch > 0:
		return max(0, epochBegan/float64(epoch)*float64(epochs)-done)
	case epochs > 0:
		// Assume that the first epoch is half done.
		return done * float64(2*epochs-1)
	}
	return -1
}
