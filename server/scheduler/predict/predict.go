// Package predict estimates job run times from finished jobs. RuntimeHistory predicts quantiles
// from similar jobs, conditioned on the job's age, or from its reported progress. GittinsRanker
// orders jobs of unknown length by their Gittins index. Predictions order jobs and place
// reservations; they never end a job.
//
// The package is pure. Ages and run times are arguments, in milliseconds.
package predict

import (
	"math"
	"slices"
	"strings"

	"llmos/proto/util/lru"
)

// Limits and weights of RuntimeHistory.
const (
	maxRunsPerGroup  = 128  // latest run times kept per group
	maxHistoryGroups = 8192 // the least recently observed group is evicted first
	priorWeight      = 2.0  // combined weight of all wider groups, in jobs
)

// JobKey identifies similar jobs. Create a JobKey with NewJobKey.
type JobKey struct {
	User string
	Name string // job name without trailing digits and separators
	GPUs int
}

// NewJobKey returns the key of a job. For example, train-17 and train-18 have the same key if the
// user and GPU count are equal.
func NewJobKey(user, name string, gpus int) JobKey {
	return JobKey{User: user, Name: strings.TrimRight(name, "0123456789-_."), GPUs: gpus}
}

// groupKey identifies a group of jobs at one level. Wider levels leave some fields of key empty.
type groupKey struct {
	level int // 0 is the narrowest
	key   JobKey
}

const numLevels = 4

// fallbackKeys returns the groups of k, narrowest first: the same job, the same user and GPU count,
// the same GPU count, and all jobs.
func (k JobKey) fallbackKeys() [numLevels]groupKey {
	return [numLevels]groupKey{{0, k}, {1, JobKey{User: k.User, GPUs: k.GPUs}}, {2, JobKey{GPUs: k.GPUs}}, {3, JobKey{}}}
}

// levelNames holds the Prediction.Source text of each level.
var levelNames = [numLevels]string{"runs of this job", "the user's jobs of this size", "jobs of this size", "all jobs"}

// RuntimeHistory stores the run times of finished jobs. The zero value is ready to use. A
// RuntimeHistory is not safe for concurrent use.
type RuntimeHistory struct {
	groups lru.Cache[groupKey, *runtimeGroup] // only Observe counts as a use
}

// runtimeGroup holds the latest run times of a group of similar jobs.
type runtimeGroup struct {
	ring   [maxRunsPerGroup]int64
	n      int     // total number of runs observed
	sorted []int64 // contents of ring, sorted
}

// Observe records that a job with key k finished after running for runMS. The caller should omit
// jobs that were stopped before completion. Negative values are ignored.
func (h *RuntimeHistory) Observe(k JobKey, runMS int64) {
	if runMS < 0 {
		return
	}
	chain := k.fallbackKeys()
	for i := numLevels - 1; i >= 0; i-- {
		g, ok := h.groups.Get(chain[i])
		if !ok {
			g = &runtimeGroup{}
			h.groups.Put(chain[i], g, 1)
		}
		g.add(runMS)
	}
	h.groups.Trim(maxHistoryGroups, nil)
}

func (g *runtimeGroup) add(v int64) {
	slot := g.n % maxRunsPerGroup
	if g.n >= maxRunsPerGroup {
		i, _ := slices.BinarySearch(g.sorted, g.ring[slot])
		g.sorted = slices.Delete(g.sorted, i, i+1)
	}
	g.ring[slot] = v
	g.n++
	i, _ := slices.BinarySearch(g.sorted, v)
	g.sorted = slices.Insert(g.sorted, i, v)
}

// Progress is the latest progress that a running job reported. The zero value means no report.
type Progress struct {
	Done, Total float64 // steps
	PerSecond   float64 // recent steps per second
	Error       float64 // relative standard error of PerSecond; 0 means defaultRateError
}

const (
	minStepsForRate  = 10  // steps required before a step rate is used
	defaultRateError = 0.1 // relative error assumed if the job reports none
	minRateError     = 0.01
)

// hasUsableRate reports whether p is sufficient to estimate the remaining time.
func (p Progress) hasUsableRate() bool {
	return p.Done >= minStepsForRate && p.Total > 0 && p.PerSecond > 0 && !math.IsInf(p.Done, 0) && !math.IsInf(p.Total, 0)
}

// Prediction is a job's predicted total run time in milliseconds. The zero value means unknown.
type Prediction struct {
	Q50, Q90 int64
	Mean     int64
	Jobs     int    // number of finished jobs in the source group
	Source   string // basis of the prediction for `llmos why`, such as "runs of this job"
}

// PredictRuntime predicts the total run time of a job with key k that has run for ageMS (0 for a
// pending job). limitMS is the job's time limit, or 0. Predictions are capped at the limit, but are
// never less than the age.
//
// Reported progress takes precedence over history. Without either, the prediction is the time
// limit, or the zero value if there is no limit.
func (h *RuntimeHistory) PredictRuntime(k JobKey, ageMS int64, progress Progress, limitMS int64) Prediction {
	ageMS = max(ageMS, 0)
	bound := func(v float64) int64 {
		if limitMS > 0 {
			v = min(v, float64(limitMS))
		}
		return max(int64(min(v, math.MaxInt64/4)), ageMS)
	}
	if progress.hasUsableRate() {
		left := max(progress.Total-progress.Done, 0) / progress.PerSecond * 1000
		e := max(progress.Error, minRateError)
		if progress.Error <= 0 {
			e = defaultRateError
		}
		age := float64(ageMS)
		return Prediction{Q50: bound(age + left), Q90: bound(age + left*math.Exp(normalQuantile90*e)), Mean: bound(age + left*math.Exp(e*e/2)),
			Source: "the job's reported progress"}
	}
	d := h.DistributionGivenAge(k, ageMS)
	if len(d.values) == 0 {
		if limitMS == 0 {
			return Prediction{}
		}
		return Prediction{Q50: bound(float64(limitMS)), Q90: bound(float64(limitMS)), Mean: bound(float64(limitMS)), Source: "the job's time limit"}
	}
	return Prediction{Q50: bound(d.Quantile(0.5)), Q90: bound(d.Quantile(0.9)), Mean: bound(d.Mean()), Jobs: d.Jobs, Source: d.Source}
}

// normalQuantile90 is the 90% quantile of the standard normal distribution.
const normalQuantile90 = 1.2816

// GroupCount returns the number of groups in the history.
func (h *RuntimeHistory) GroupCount() int { return h.groups.Len() }
