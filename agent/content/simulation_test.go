//go:build !race

package content_test

// This simulation adds the real content stores to package test/faults/simulation. It replaces the network and
// the tasks' processes. Only one goroutine runs at a time, so the race detector skips these files.

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	sim "llmos/test/faults/simulation"
)

const (
	faultPhaseDuration = 8 * time.Minute
	recoveryTimeout    = 2 * time.Hour // the cluster must finish all jobs within this time after the faults
)

func TestContentSurvivesSimulatedClusterFaults(t *testing.T) {
	totals := sim.Suite{Name: "content", FixedSeeds: 16, Run: runSimulation}.RunSeeds(t)
	if totals == nil {
		return
	}
	t.Logf("%d resumes, %d restores, %d destroyed hosts", totals["resume"], totals["restored"], totals["destroy-host"])
	for _, kind := range append(faultNames(), "resume", "replicated", "publish") {
		if totals[kind] == 0 {
			t.Errorf("no simulation seed produced an event of kind %s, want at least 1", kind)
		}
	}
}

// simulation is one run of the simulation. Only one of its goroutines runs at a time.
type simulation struct {
	*sim.World

	servers          *sim.Servers
	nodes            []*simNode
	agentsPerMachine int
	oracle           *durabilityOracle
	faults           faultState
	jobs             int              // number of submitted jobs
	saves            map[string][]int // number of saves of each rank, by attempt
}

func runSimulation(world *sim.World) {
	dir, err := os.MkdirTemp("/dev/shm", "llmos-simulation-") // syncs are free on a tmpfs
	if err != nil {
		dir = world.T.TempDir()
	}
	defer os.RemoveAll(dir)
	w := &simulation{World: world, saves: map[string][]int{}}
	w.TempDir = dir
	w.agentsPerMachine = pickRandom(w, 1, 2)
	w.oracle = newDurabilityOracle(w)
	w.BeforeFailure = w.oracle.traceCopies
	w.servers = sim.NewServers(world, sim.ServerOptions{
		// The low limit on finished jobs makes the short jobs compete with the training jobs.
		Controller:   controller.Config{LeaderID: "s-1", MaxRetainedJobs: 3},
		FaultsUntil:  faultPhaseDuration,
		HasOldAgents: true,
		VerifyEvery:  4,
		AfterEntry: func(before *state.State, _ []*pb.Command, _ []*pb.Result) {
			w.oracle.checkLogEntryPreservesDurability(before, w.servers.State())
		},
	})
	defer func() {
		for _, n := range w.nodes {
			n.stopAgent()
		}
	}()
	for range 3 + w.Rand.IntN(3) {
		w.addNode()
	}
	w.run()
}

func (w *simulation) run() {
	w.chooseFaults()
	for w.Now() < faultPhaseDuration {
		w.generateLoad()
		w.injectFaults()
		w.tick()
	}
	w.faults.active.HealAll(w.World)
	for idleSince := w.Now(); w.Now()-idleSince < 2*time.Minute; w.tick() { // replication retries every minute
		if w.runAdminActions(); w.hasUnfinishedWork() || w.oracle.findUnprotectedJob() != "" {
			idleSince = w.Now()
		}
		if w.Now() > faultPhaseDuration+recoveryTimeout {
			w.Failf("the cluster has unfinished jobs or the unprotected job %q after the recovery timeout, want none:\n%s", w.oracle.findUnprotectedJob(), w.servers.DescribeJobs())
		}
	}
	before := w.servers.State().Index()
	for end := w.Now() + 10*time.Second; w.Now() < end; {
		w.tick()
	}
	if entries := w.servers.State().Index() - before; entries > 2 { // housekeeping
		w.Failf("the idle cluster wrote %d log entries in 10 seconds, want at most 2", entries)
	}
	w.oracle.checkIdleClusterHasConverged()
}

// tick advances the clock and lets each component act.
func (w *simulation) tick() {
	w.AdvanceClock()
	w.servers.Tick()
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

func pickRandom[T any](w *simulation, choices ...T) T { return sim.Pick(w.World, choices...) }
