//go:build linux

package fsm

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	pb "llmos/proto/llmos/v1"
)

// gangBenchmark measures the phases of a gang's life, and reports the CPU time that each takes per rank.
type gangBenchmark struct {
	*testGang
	layout   string
	perEntry int // commands in one log entry
	random   *rand.Rand
	elapsed  map[string]time.Duration // by phase
	longest  map[string]time.Duration // of one Apply, by phase
}

// BenchmarkShardedSave measures the saves, copies, losses and restart of a gang with 8 ranks per node. In the
// layout "trees", every rank stores a part. In "shared", one rank stores a part for all ranks of its node. In
// "entries", every rank stores a single entry.
func BenchmarkShardedSave(b *testing.B) {
	for _, layout := range []string{"trees", "shared", "entries"} {
		for _, perEntry := range []int{8, 64, 512} {
			for _, ranks := range []int32{200, 2000, 4096} {
				b.Run(fmt.Sprintf("%s/entry=%d/ranks=%d", layout, perEntry, ranks), func(b *testing.B) {
					m := &gangBenchmark{layout: layout, perEntry: perEntry, random: rand.New(rand.NewPCG(1, 1))}
					m.elapsed = map[string]time.Duration{}
					m.longest = map[string]time.Duration{}
					for b.Loop() {
						m.testGang = newTestGang(b, StateVersion, ranks, 8, &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Path: "ckpt", Keep: 2}})
						m.run()
					}
					for phase, elapsed := range m.elapsed { // unordered: the testing package sorts the metrics
						b.ReportMetric(elapsed.Seconds()*1e6/float64(b.N)/float64(ranks), phase+"-µs/rank")
						b.ReportMetric(m.longest[phase].Seconds()*1e3, phase+"-max-ms")
					}
				})
			}
		}
	}
}

func (m *gangBenchmark) run() {
	m.measure("first", m.save(1, 1, false))
	m.measure("leader-first", m.save(2, 2, true))
	last := m.save(3, 3, false)
	m.measure("leader-last", last)
	var copies, losses []*pb.Command
	for _, c := range last {
		part := c.GetRegisterCheckpoint().Checkpoint
		copies = append(copies, registerCommand(m.node(part.Rank+m.ranksPerNode), part))
		losses = append(losses, loseCommand(m.node(part.Rank), part), loseCommand(m.node(part.Rank+m.ranksPerNode), part))
	}
	m.measure("copy", copies)
	m.measure("prune", []*pb.Command{m.prune()})
	m.measure("fail", m.taskReports(pb.TaskState_TASK_STATE_FAILED))
	m.measure("place", []*pb.Command{m.placement()})
	m.measure("start", m.taskReports(pb.TaskState_TASK_STATE_RUNNING))
	m.measure("resumed", m.save(4, 1, false))
	m.measure("lose", losses)
	if got := m.job().SavedStep; got != 4 {
		m.tb.Fatalf("SavedStep = %d, want 4", got)
	}
}

// save returns the reports of one save in random order, with rank 0 first or last.
func (m *gangBenchmark) save(step int64, revision uint32, isLeaderFirst bool) (commands []*pb.Command) {
	for rank := range m.ranks {
		c := m.part(rank, step, revision)
		switch {
		case m.layout == "entries":
			c.Tree = nil
			c.Revision = 0
		case m.layout == "shared" && rank%m.ranksPerNode > 0:
			continue
		case m.layout == "shared":
			for other := rank + 1; other < rank+m.ranksPerNode; other++ {
				c.Tree.CoveredRanks = append(c.Tree.CoveredRanks, other)
			}
		}
		commands = append(commands, registerCommand(m.node(rank), c))
	}
	others := commands[1:]
	m.random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	if !isLeaderFirst {
		slices.Reverse(commands)
	}
	return commands
}

func (m *gangBenchmark) measure(phase string, commands []*pb.Command) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for entry := range slices.Chunk(commands, m.perEntry) {
		start := m.threadCPUTime()
		m.mustApply(entry...)
		elapsed := m.threadCPUTime() - start
		m.elapsed[phase] += elapsed
		m.longest[phase] = max(m.longest[phase], elapsed)
	}
}

func (m *gangBenchmark) threadCPUTime() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now); err != nil {
		m.tb.Fatal(err)
	}
	return time.Duration(now.Nano())
}

// BenchmarkSavedSteps reads three saves of 2,000 ranks.
func BenchmarkSavedSteps(b *testing.B) {
	m := &gangBenchmark{layout: "trees", random: rand.New(rand.NewPCG(1, 1))}
	m.testGang = newTestGang(b, StateVersion, 2000, 8, &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Path: "ckpt"}})
	for step := range uint32(3) {
		m.mustApply(m.save(int64(step+1), step+1, false)...)
	}
	s := m.fsm.State()
	b.Run("all", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			s.SavedSteps(m.jobID)
		}
	})
	b.Run("one", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			s.SavedStep(m.jobID, &pb.ResumePoint{Epoch: 1, Step: 3, Revision: 3})
		}
	})
}
