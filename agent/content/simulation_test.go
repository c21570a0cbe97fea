//go:build !race

package content_test

// The simulation runs the real state machine, controller, reconciler, outbox and content stores of a
// small cluster in one process, on a fake clock. It replaces Raft, the network and the tasks'
// processes. A seed determines the workload, every delay and every fault, and faults overlap.
// Only one goroutine runs at a time, so the race detector skips these files.

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

var (
	simulationSeed     = flag.Int64("simulation.seed", -1, "run only this seed, and print its trace")
	simulationDuration = flag.Duration("simulation.duration", 0, "run random seeds for this long")
)

const (
	tickInterval       = 250 * time.Millisecond
	faultPhaseDuration = 8 * time.Minute
	recoveryTimeout    = 2 * time.Hour // the cluster must finish all jobs within this time after the faults
	fixedSeeds         = 16
	shortSeeds         = 2
	reproduceEvery     = 8 // every eighth seed runs twice
)

func TestContentSurvivesSimulatedClusterFaults(t *testing.T) {
	totals, seeds := map[string]int{}, 0
	run := func(seed int64) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			trace := runSimulation(t, seed)
			for _, line := range trace {
				totals[strings.Fields(line)[1]]++
			}
			if seed%reproduceEvery == 0 {
				checkSeedReproducesTrace(t, seed, trace)
			}
		})
		seeds++
	}
	switch {
	case *simulationSeed >= 0:
		t.Log("\n" + strings.Join(runSimulation(t, *simulationSeed), "\n"))
		return
	case *simulationDuration > 0:
		for start, seed := time.Now(), rand.Int64N(1e9); time.Since(start) < *simulationDuration; seed++ {
			run(seed)
		}
	case testing.Short():
		for seed := range int64(shortSeeds) {
			run(seed)
		}
		return
	default:
		for seed := range int64(fixedSeeds) {
			run(seed)
		}
	}
	t.Logf("%d seeds: %d resumes, %d restores, %d destroyed hosts", seeds, totals["resume"], totals["restored"], totals["destroy-host"])
	for _, kind := range append(faultNames(), "resume", "replicated", "publish") {
		if totals[kind] == 0 {
			t.Errorf("no simulation seed produced an event of kind %s, want at least 1", kind)
		}
	}
}

// checkSeedReproducesTrace runs a seed again and compares the trace.
func checkSeedReproducesTrace(t *testing.T, seed int64, first []string) {
	if second := runSimulation(t, seed); !slices.Equal(first, second) {
		i := 0
		for i < min(len(first), len(second))-1 && first[i] == second[i] {
			i++
		}
		t.Errorf("two runs of seed %d differ at line %d:\n%s\n%s", seed, i, first[i], second[i])
	}
}

// simulation is one run of the simulation. Only one of its goroutines runs at a time.
type simulation struct {
	t     *testing.T
	seed  int64
	rng   *rand.Rand
	dir   string
	start time.Time
	trace []string

	servers          *simServers
	nodes            []*simNode
	agentsPerMachine int
	oracle           *durabilityOracle
	faults           faultState
	jobs             int              // number of submitted jobs
	saves            map[string][]int // number of saves of each rank, by attempt
}

// runSimulation runs one seed and returns its trace.
func runSimulation(t *testing.T, seed int64) (trace []string) {
	dir, err := os.MkdirTemp("/dev/shm", "llmos-simulation-") // syncs are free on a tmpfs
	if err != nil {
		dir = t.TempDir()
	}
	defer os.RemoveAll(dir)
	w := &simulation{seed: seed, rng: rand.New(rand.NewPCG(uint64(seed), 0)), dir: dir, saves: map[string][]int{}}
	synctest.Test(t, func(t *testing.T) {
		w.t, w.start = t, time.Now()
		w.agentsPerMachine = pickRandom(w, 1, 2)
		w.oracle = newDurabilityOracle(w)
		w.servers = newSimServers(w)
		defer func() {
			for _, n := range w.nodes {
				n.stopAgent()
			}
		}()
		for range 3 + w.rng.IntN(3) {
			w.addNode()
		}
		w.run()
	})
	return w.trace
}

func (w *simulation) run() {
	w.chooseFaults()
	for w.now() < faultPhaseDuration {
		w.generateLoad()
		w.injectFaults()
		w.tick()
	}
	w.healAllFaults()
	for idleSince := w.now(); w.now()-idleSince < 2*time.Minute; w.tick() { // replication retries every minute
		if w.runAdminActions(); w.hasUnfinishedWork() || w.oracle.findUnprotectedJob() != "" {
			idleSince = w.now()
		}
		if w.now() > faultPhaseDuration+recoveryTimeout {
			w.failf("the cluster has unfinished jobs or the unprotected job %q after the recovery timeout, want none:\n%s", w.oracle.findUnprotectedJob(), w.servers.describeJobs())
		}
	}
	before := w.servers.state().Index()
	for end := w.now() + 10*time.Second; w.now() < end; {
		w.tick()
	}
	if entries := w.servers.state().Index() - before; entries > 2 { // housekeeping
		w.failf("the idle cluster wrote %d log entries in 10 seconds, want at most 2", entries)
	}
	w.oracle.checkIdleClusterHasConverged()
}

// tick advances the clock and lets each component act.
func (w *simulation) tick() {
	time.Sleep(tickInterval)
	synctest.Wait()
	w.servers.tick()
	for _, n := range w.nodes {
		n.tick()
	}
	w.oracle.checkRequiredContentIsKept()
}

// runUntilBlocked runs a goroutine that was just started or woken until the goroutine blocks. It
// also advances the clock slightly, so that the timers of two goroutines never expire together.
func runUntilBlocked() {
	time.Sleep(time.Microsecond)
	synctest.Wait()
}

func (w *simulation) now() time.Duration { return time.Since(w.start) }

// oneIn returns true with a probability of 1/n.
func (w *simulation) oneIn(n int) bool { return w.rng.IntN(n) == 0 }

// happensAboutEvery returns true at random, on average once per mean interval of simulated time.
func (w *simulation) happensAboutEvery(mean time.Duration) bool {
	return w.oneIn(int(mean / tickInterval))
}

func pickRandom[T any](w *simulation, choices ...T) T { return choices[w.rng.IntN(len(choices))] }

// logf appends a line to the trace. The first word of the line is the kind of the event.
func (w *simulation) logf(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf("%.2f ", w.now().Seconds())+fmt.Sprintf(format, args...))
}

func (w *simulation) failf(format string, args ...any) {
	w.t.Helper()
	w.oracle.traceCopies()
	lines := w.trace
	if *simulationSeed < 0 {
		lines = lines[max(0, len(lines)-30):]
	}
	w.t.Fatalf("%s\nviolation at %.2f: %s\nreproduce with: make simulate ONLY=%d", strings.Join(lines, "\n"), w.now().Seconds(), fmt.Sprintf(format, args...), w.seed)
}

func (w *simulation) failOnError(err error) {
	w.t.Helper()
	if err != nil {
		w.failf("a simulation setup step failed: %v", err)
	}
}
