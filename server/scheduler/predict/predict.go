// Package predict estimates job run times from finished jobs. RuntimeHistory predicts quantiles
// from similar jobs, conditioned on the job's age. GittinsRanker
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

// Prediction is a job's predicted total run time in milliseconds. The zero value means unknown.
type Prediction struct {
	Q50, Q90 int64
	Jobs     int // number of finished jobs in the narrowest group with history
}

// PredictRuntime predicts the total run time of a job with key k that has run for ageMS (0 for a
// pending job). limitMS is the job's time limit, or 0. Predictions are capped at the limit, but are
// never less than the age.
//
// Without history, the prediction is the time limit, or the zero value if there is no limit.
func (h *RuntimeHistory) PredictRuntime(k JobKey, ageMS, limitMS int64) Prediction {
	ageMS = max(ageMS, 0)
	bound := func(v float64) int64 {
		if limitMS > 0 {
			v = min(v, float64(limitMS))
		}
		return max(int64(min(v, math.MaxInt64/4)), ageMS)
	}
	d := h.DistributionGivenAge(k, ageMS)
	if len(d.values) == 0 {
		if limitMS == 0 {
			return Prediction{}
		}
		return Prediction{Q50: bound(float64(limitMS)), Q90: bound(float64(limitMS))}
	}
	return Prediction{Q50: bound(d.Quantile(0.5)), Q90: bound(d.Quantile(0.9)), Jobs: d.Jobs}
}
