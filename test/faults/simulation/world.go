// Package simulation runs the real state machine and controller of a small cluster in one process, on a
// fake clock. It replaces Raft and the agents' sessions. A seed determines the workload, every delay
// and every fault, and faults overlap.
//
// Two tests use the package. The test in this directory runs the whole control plane against models
// of agents, engines, prologs, a store and a cloud. The test in agent/content runs the real content
// stores. `make simulate` runs both with random seeds.
package simulation

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"
)

var (
	onlySeed       = flag.Int64("simulation.seed", -1, "run only this seed, and print its trace")
	seedCount      = flag.Int64("simulation.seeds", 0, "run this many seeds, starting at 0")
	randomDuration = flag.Duration("simulation.duration", 0, "run random seeds for this long")
)

const (
	// TickInterval is the time between two steps of a simulation.
	TickInterval = 250 * time.Millisecond

	shortSeeds     = 2
	reproduceEvery = 8 // every eighth seed runs twice
	linesInFailure = 30
)

// A Suite is a simulation with its seeds.
type Suite struct {
	Name       string // the value of SIM for `make simulate`
	FixedSeeds int64  // number of seeds without a flag
	Run        func(*World)
}

// RunSeeds runs the seeds that the flags select, and returns the number of trace lines of each kind.
// The result is nil if too few seeds ran to judge their coverage.
func (s Suite) RunSeeds(t *testing.T) map[string]int {
	// A simulation has a small heap and allocates quickly, so fewer collections save CPU time.
	previousPercent := debug.SetGCPercent(400)
	defer debug.SetGCPercent(previousPercent)

	if *onlySeed >= 0 {
		t.Log("\n" + strings.Join(s.runSeed(t, *onlySeed).trace, "\n"))
		return nil
	}
	first := int64(0)
	continues := func(seed int64) bool { return seed < s.FixedSeeds }
	switch start := time.Now(); {
	case *randomDuration > 0:
		first = rand.Int64N(1e9)
		continues = func(int64) bool { return time.Since(start) < *randomDuration }
	case *seedCount > 0:
		continues = func(seed int64) bool { return seed < *seedCount }
	case testing.Short():
		continues = func(seed int64) bool { return seed < shortSeeds }
	}
	totals := map[string]int{}
	var simulated time.Duration
	seed := first
	for ; continues(seed) && !(t.Failed() && failsFast()); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := s.runSeed(t, seed)
			simulated += w.duration
			for _, line := range w.trace {
				totals[strings.Fields(line)[1]]++
			}
			if seed%reproduceEvery == 0 {
				checkSameTrace(t, w.trace, s.runSeed(t, seed).trace)
			}
		})
	}
	t.Logf("%d seeds from %d simulated %.1f cluster-days", seed-first, first, simulated.Hours()/24)
	if seed-first < s.FixedSeeds || t.Failed() {
		return nil
	}
	return totals
}

func failsFast() bool { return flag.Lookup("test.failfast").Value.String() == "true" }

func checkSameTrace(t *testing.T, first, second []string) {
	if slices.Equal(first, second) {
		return
	}
	i := 0
	for i < min(len(first), len(second))-1 && first[i] == second[i] {
		i++
	}
	t.Errorf("two runs of the seed differ at line %d:\n%s\n%s", i, first[i], second[i])
}

func (s Suite) runSeed(t *testing.T, seed int64) *World {
	cryptotest.SetGlobalRandom(t, uint64(seed))
	w := &World{Seed: seed, Rand: rand.New(rand.NewPCG(uint64(seed), 0)), suite: s.Name}
	synctest.Test(t, func(t *testing.T) {
		w.T = t
		w.Start = time.Now()
		s.Run(w)
		w.duration = w.Now()
	})
	return w
}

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

	suite    string
	trace    []string
	duration time.Duration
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
	line := fmt.Sprintf("%.2f ", w.Now().Seconds()) + fmt.Sprintf(format, args...)
	w.trace = append(w.trace, strings.ReplaceAll(line, w.TempDir, ""))
}

// Failf ends the seed with the last lines of the trace.
func (w *World) Failf(format string, args ...any) {
	w.T.Helper()
	if w.BeforeFailure != nil {
		w.BeforeFailure()
	}
	lines := w.trace
	if *onlySeed < 0 {
		lines = lines[max(0, len(lines)-linesInFailure):]
	}
	w.T.Fatalf("%s\nviolation at %.2f: %s\nreproduce with: make simulate SIM=%s ONLY=%d", strings.Join(lines, "\n"), w.Now().Seconds(), fmt.Sprintf(format, args...), w.suite, w.Seed)
}

// FailOnError ends the seed if err is not nil.
func (w *World) FailOnError(err error) {
	w.T.Helper()
	if err != nil {
		w.Failf("unexpected error: %v", err)
	}
}
