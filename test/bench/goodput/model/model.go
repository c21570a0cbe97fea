// Package model estimates the goodput of a training job that is too large and too long to run
// locally. It simulates weeks of failures in virtual time. The cost of a failure is the sum of the
// recovery phases.
//
// The phases that llmos controls are measured and read from a file. Values that could only be
// measured on thousands of devices are assumed, and the output labels them as assumptions.
//
// The package is pure. Command goodput uses it.
package model

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
)

// Kind is the symptom of a failure.
type Kind int

// Failure kinds.
const (
	Process     Kind = iota // a process exits and its device becomes unusable
	Unreachable             // a host becomes unreachable and its peers block
	Hang                    // all processes are alive but no step completes
	numKinds
)

// System describes how a training system recovers from failures. Times are in seconds.
type System struct {
	Downtime           [numKinds]float64 // from a failure until all ranks are placed on hosts again
	Restore            float64           // then until the ranks have loaded their state
	Start              float64           // then until the first step begins
	CheckpointInterval float64           // work between checkpoints; 0 means that no work is repeated
	ReplicationDelay   float64           // work done before a checkpoint can survive the loss of its host
	CheckpointOverhead float64           // fraction of working time spent on checkpoints
	Degraded           float64           // work lost after recovery, while part of the job is still down
	Spares             int               // standby devices
}

// Scenario is the size, duration and failure count of a simulated training job.
type Scenario struct {
	Devices  int
	Seconds  float64
	Failures int
}

// Failure is one failure in a Scenario.
type Failure struct {
	At   float64
	Kind Kind
}

// SampleFailures returns failures at random times, sorted by time. The number of failures of each
// kind is fixed by that kind's share.
func (s Scenario) SampleFailures(seed uint64) []Failure {
	random := rand.New(rand.NewPCG(seed, uint64(s.Devices)))
	var all []Failure
	sum := 0.0
	for kind, share := range failureShares {
		for sum += share; len(all) < int(math.Round(sum*float64(s.Failures))); {
			all = append(all, Failure{random.Float64() * s.Seconds, Kind(kind)})
		}
	}
	slices.SortFunc(all, func(a, b Failure) int { return cmp.Compare(a.At, b.At) })
	return all
}

// Breakdown divides the duration of a Scenario into categories, in seconds. The fields sum to the
// duration.
type Breakdown struct {
	Useful, Checkpointing, Downtime, Restore, Start, Repeated, Degraded float64
}

// Lost returns the seconds lost to failures.
func (b Breakdown) Lost() float64 { return b.Downtime + b.Restore + b.Start + b.Repeated + b.Degraded }

// Goodput returns the percentage of time spent on useful steps.
func (b Breakdown) Goodput() float64 { return 100 * b.Useful / (b.Useful + b.Checkpointing + b.Lost()) }

// Simulate runs the system through the failures for the given number of seconds. A failure that
// occurs during a recovery is delayed until the recovery ends, and has the full cost.
func (s System) Simulate(failures []Failure, seconds float64) (a Breakdown) {
	now := 0.0
	spend := func(part *float64, long float64) float64 {
		long = max(0, min(long, seconds-now))
		*part, now = *part+long, now+long
		return long
	}
	worked := 0.0
	for _, f := range failures {
		again := s.unsavedWork(spend(&worked, f.At-now))
		worked, a.Repeated = worked-again, a.Repeated+again
		spend(&a.Downtime, s.Downtime[f.Kind])
		spend(&a.Restore, s.Restore)
		spend(&a.Start, s.Start)
		spend(&a.Degraded, s.Degraded)
	}
	spend(&worked, seconds)
	a.Useful, a.Checkpointing = worked*(1-s.CheckpointOverhead), worked*s.CheckpointOverhead
	return a
}

// unsavedWork returns how much of the work done since the last start is not covered by a checkpoint
// that survives the loss of a host.
func (s System) unsavedWork(worked float64) float64 {
	if s.CheckpointInterval == 0 {
		return 0
	}
	return worked - math.Floor(max(0, worked-s.ReplicationDelay)/s.CheckpointInterval)*s.CheckpointInterval
}

// numSamples is the number of random failure lists over which Median takes the median.
const numSamples = 21

// Median simulates numSamples failure lists and returns the breakdown with the median useful time.
func (s System) Median(scene Scenario) Breakdown {
	var all []Breakdown
	for seed := range uint64(numSamples) {
		all = append(all, s.Simulate(scene.SampleFailures(seed), scene.Seconds))
	}
	slices.SortFunc(all, func(a, b Breakdown) int { return cmp.Compare(a.Useful, b.Useful) })
	return all[numSamples/2]
}

// WithSpares adjusts goodput to count standby devices as allocated.
func (s System) WithSpares(goodput float64, scene Scenario) float64 {
	return goodput * float64(scene.Devices) / float64(scene.Devices+s.Spares)
}
