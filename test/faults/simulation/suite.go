package simulation

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"
)

var (
	onlySeed       = flag.Int64("simulation.seed", -1, "run only this seed, and print its trace")
	onlySteps      = flag.String("simulation.steps", "", "with a seed, run only these comma-separated features and events")
	seedCount      = flag.Int64("simulation.seeds", 0, "run this many seeds, starting at 0")
	randomDuration = flag.Duration("simulation.duration", 0, "run random seeds for this long")
	shrinkRuns     = flag.Int("simulation.shrink", 300, "use at most this many runs to shrink the first failure")
)

const (
	shortSeeds     = 2
	linesInFailure = 30
	// One in this many seeds runs twice, to check that a seed determines its trace.
	repeatFixedEvery  = 8
	repeatSearchEvery = 64
)

// A Suite is a simulation with its seeds.
type Suite struct {
	Name       string // the value of SIM for `make simulate`
	FixedSeeds int64  // number of seeds without a flag
	Run        func(*World)
}

// RunSeeds runs the seeds that the flags select. If the fixed seeds have run and passed, it returns
// their number of trace lines of each kind. Otherwise the result is nil.
func (s Suite) RunSeeds(t *testing.T) map[string]int {
	// A simulation has a small heap and allocates quickly, so fewer collections save CPU time.
	previousPercent := debug.SetGCPercent(800)
	defer debug.SetGCPercent(previousPercent)
	// The goroutines take turns, and a second thread makes each turn more expensive.
	previousProcs := runtime.GOMAXPROCS(1)
	defer runtime.GOMAXPROCS(previousProcs)

	switch start := time.Now(); {
	case *onlySeed >= 0:
		s.printSeed(t)
	case *randomDuration > 0:
		s.runRange(t, rand.Int64N(1e9), nil, func(int64) bool { return time.Since(start) < *randomDuration })
	case *seedCount > 0:
		s.runRange(t, 0, nil, func(seed int64) bool { return seed < *seedCount })
	case testing.Short():
		s.runRange(t, 0, nil, func(seed int64) bool { return seed < shortSeeds })
	default:
		totals := map[string]int{}
		s.runRange(t, 0, totals, func(seed int64) bool { return seed < s.FixedSeeds })
		if !t.Failed() {
			return totals
		}
	}
	return nil
}

// runRange runs consecutive seeds. It counts their trace lines in totals, unless totals is nil.
func (s Suite) runRange(t *testing.T, first int64, totals map[string]int, continues func(seed int64) bool) {
	repeatEvery := int64(repeatSearchEvery)
	if totals != nil {
		repeatEvery = repeatFixedEvery
	}
	var simulated time.Duration
	commands := 0
	closedRounds := 0
	cpuAtStart := cpuTime(t)
	maxShrinkRuns := *shrinkRuns
	seed := first
	for ; continues(seed) && !(t.Failed() && failsFast()); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			repeats := seed%repeatEvery == 0
			w := s.run(t, &World{Seed: seed, isTraced: repeats || totals != nil})
			simulated += w.duration
			commands += w.commands
			closedRounds += w.closedRounds
			if w.violation != nil {
				s.reportFailure(t, w, maxShrinkRuns, linesInFailure)
				maxShrinkRuns = 0
				return
			}
			if totals != nil {
				countKinds(totals, w.trace)
			}
			if repeats {
				checkSameTrace(t, w.trace, s.run(t, &World{Seed: seed, isTraced: true}).trace)
			}
		})
	}
	rate := float64(commands) / (cpuTime(t) - cpuAtStart).Seconds()
	t.Logf("%d seeds from %d simulated %.1f cluster-days and %d Raft commands, %.0f for each CPU second",
		seed-first, first, simulated.Hours()/24, commands, rate)
	if closedRounds > 0 {
		t.Logf("jobs that train across sites closed %d rounds", closedRounds)
	}
}

func countKinds(totals map[string]int, trace []string) {
	for _, line := range trace {
		totals[strings.Fields(line)[1]]++
	}
}

func cpuTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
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

// printSeed prints the whole trace of the seed that the flags select.
func (s Suite) printSeed(t *testing.T) {
	w := &World{Seed: *onlySeed, isTraced: true}
	maxShrinkRuns := *shrinkRuns
	if *onlySteps != "" {
		w.onlySteps = setOf(strings.Split(*onlySteps, ","))
		maxShrinkRuns = 0
	}
	s.run(t, w)
	if w.violation != nil {
		s.reportFailure(t, w, maxShrinkRuns, len(w.trace))
		return
	}
	t.Log("\n" + strings.Join(w.trace, "\n"))
}

// reportFailure shrinks a failed run, and prints the last lines of the shrunk run's trace.
func (s Suite) reportFailure(t *testing.T, failed *World, maxShrinkRuns, lines int) {
	w := s.shrinkFailure(t, failed, maxShrinkRuns)
	if w.violation == nil {
		t.Errorf("%s\nthe seed passed when it ran again", failed.violation.message)
		return
	}
	command := fmt.Sprintf("make simulate SIM=%s ONLY=%d", s.Name, w.Seed)
	if len(w.steps) < len(failed.steps) || failed.onlySteps != nil {
		command += " STEPS=" + strings.Join(w.steps, ",")
	}
	trace := strings.Join(w.trace[max(0, len(w.trace)-lines):], "\n")
	t.Errorf("with %d of %d features and events:\n%s\n%s\nreproduce with: %s", len(w.steps), len(failed.steps), trace, w.violation.message, command)
}

// shrinkFailure returns a traced run that fails the same check with as few steps as it could find.
func (s Suite) shrinkFailure(t *testing.T, failed *World, maxRuns int) *World {
	steps := shrink(failed.steps, maxRuns, func(steps []string) bool {
		w := s.run(t, &World{Seed: failed.Seed, onlySteps: setOf(steps)})
		return w.violation != nil && w.violation.check == failed.violation.check
	})
	return s.run(t, &World{Seed: failed.Seed, onlySteps: setOf(steps), isTraced: true})
}

func setOf(names []string) map[string]bool {
	set := map[string]bool{}
	for _, name := range names {
		set[name] = true
	}
	return set
}

// run simulates the seed of w, and returns w.
func (s Suite) run(t *testing.T, w *World) *World {
	cryptotest.SetGlobalRandom(t, uint64(w.Seed))
	w.source = rand.NewPCG(uint64(w.Seed), 0)
	w.Rand = rand.New(w.source)
	w.features = map[string]bool{}
	synctest.Test(t, func(t *testing.T) {
		w.T = t
		w.Start = time.Now()
		var running sync.WaitGroup
		running.Go(func() { // Failf ends this goroutine
			defer func() {
				if cause := recover(); cause != nil {
					w.recordViolation("panic: %v\n%s", cause, debug.Stack())
				}
			}()
			s.Run(w)
		})
		running.Wait()
		w.duration = w.Now()
	})
	return w
}
