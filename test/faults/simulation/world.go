// Package simulation runs the real state machine and controller of a small cluster in one process, on a
// fake clock. It replaces Raft and the agents' sessions. A seed determines the workload, every delay
// and every fault, and faults overlap.
//
// Each seed enables a random subset of the features, settings and faults, as in swarm testing (Groce
// et al., 2012). A seed that omits most kinds of events reaches states that those kinds would hide.
// After a failure, the package omits as many of the seed's events and features as it can.
//
// Two tests use the package. The test in this directory runs the whole control plane against models
// of agents, engines, prologs, a store and a cloud. The test in agent/content runs the real content
// stores. `make simulate` runs both with random seeds.
package simulation

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TickInterval is the time between two steps of a simulation.
const TickInterval = 250 * time.Millisecond

// World holds the clock, the random numbers and the trace of one seed. Only one goroutine may use it
// at a time.
type World struct {
	T     *testing.T
	Seed  int64
	Rand  *rand.Rand
	Start time.Time

	// TempDir is removed from the trace, because the name differs between runs.
	TempDir string
	// BeforeFailure can add lines to the trace of a failure.
	BeforeFailure func()

	source    *rand.PCG // of Rand
	features  map[string]bool
	steps     []string        // the enabled features and the executed events, in order
	onlySteps map[string]bool // if not nil, all other steps are omitted

	isTraced  bool
	trace     []string
	violation *violation
	duration  time.Duration
	commands  int // number of applied Raft commands

	closedRounds int // of all jobs that train across sites
}

// violation is a failed check.
type violation struct {
	check   string // equal for all failures of one check
	message string
}

// Now returns the simulated time since the start.
func (w *World) Now() time.Duration { return time.Since(w.Start) }

// AdvanceClock lets one tick pass, and waits until all other goroutines are blocked.
func (w *World) AdvanceClock() {
	time.Sleep(TickInterval)
	synctest.Wait()
}

// OneIn returns true with a probability of 1/n.
func (w *World) OneIn(n int) bool { return w.Rand.IntN(n) == 0 }

// HappensAboutEvery returns true at random, on average once per mean interval if it is called in every tick.
func (w *World) HappensAboutEvery(mean time.Duration) bool { return w.OneIn(int(mean / TickInterval)) }

// Pick returns a random choice.
func Pick[T any](w *World, choices ...T) T { return choices[w.Rand.IntN(len(choices))] }

// Logf appends a line to the trace. The first word of the line is the kind of the event.
func (w *World) Logf(format string, args ...any) {
	if !w.isTraced {
		return
	}
	line := fmt.Sprintf("%.2f ", w.Now().Seconds()) + fmt.Sprintf(format, args...)
	w.trace = append(w.trace, strings.ReplaceAll(line, w.TempDir, ""))
}

// Failf records a violation and ends the seed.
func (w *World) Failf(format string, args ...any) {
	if w.BeforeFailure != nil {
		w.BeforeFailure()
	}
	w.recordViolation(format, args...)
	runtime.Goexit()
}

func (w *World) recordViolation(format string, args ...any) {
	if w.violation == nil {
		message := fmt.Sprintf("violation at %.2f: %s", w.Now().Seconds(), fmt.Sprintf(format, args...))
		w.violation = &violation{check: format, message: message}
	}
}

// FailOnError ends the seed if err is not nil.
func (w *World) FailOnError(err error) {
	if err != nil {
		w.Failf("unexpected error: %v", err)
	}
}
