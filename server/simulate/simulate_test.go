package simulate_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"fmt"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"strings"
	"testing"

	"llmos/server/simulate"
)

// parseTraceJobs parses a trace that has one job per line: submit time in seconds, duration in
// seconds, GPU count and user.
func parseTraceJobs(t *testing.T, lines string) []simulate.TraceJob {
	t.Helper()
	var out []simulate.TraceJob
	for line := range strings.Lines(strings.TrimSpace(lines)) {
		var submit, duration int64
		var gpus int
		var user string
		if _, err := fmt.Sscan(line, &submit, &duration, &gpus, &user); err != nil {
			t.Fatalf("trace line %q is malformed: %v", line, err)
		}
		j := simulate.TraceJob{Name: fmt.Sprintf("j%d", len(out)), User: user, Submit: submit * 1000, Duration: duration * 1000, Tasks: 1, GPUs: gpus, GPUMilli: 1000}
		if gpus > 8 {
			j.Tasks, j.GPUs = gpus/8, 8
		}
		out = append(out, j)
	}
	return out
}

func mustRunSimulation(t *testing.T, o simulate.Options) *simulate.Result {
	t.Helper()
	r, err := simulate.Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func mustParseNodes(t *testing.T, shape string) []simulate.Node {
	t.Helper()
	n, err := simulate.ParseClusterShape(shape)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// TestTwoSequentialJobsProduceExpectedMetrics runs two jobs that each need the whole node, so that
// the metrics can be calculated by hand.
func TestTwoSequentialJobsProduceExpectedMetrics(t *testing.T) {
	r := mustRunSimulation(t, simulate.Options{Nodes: mustParseNodes(t, "1x8"), Policy: "fifo", Jobs: parseTraceJobs(t, `
		0 100 8 ann
		50 100 8 bob`)})
	if r.Jobs != 2 || r.Makespan != 200 || r.Utilisation != 1 || r.Goodput != 1 || r.Preemptions != 0 {
		t.Errorf("Run() = %+v, want 2 jobs, makespan 200, full utilization and goodput, and no preemptions", r)
	}
	if r.JCT.Mean != 125 || r.Queue.Mean != 25 || r.Slowdown.Mean != 1.25 {
		t.Errorf("Run() returned completion time %v, queue time %v and slowdown %v, want means of 125, 25 and 1.25", r.JCT, r.Queue, r.Slowdown)
	}
	if len(r.Bars) != 16 || len(r.Rows) != 8 {
		t.Errorf("Run() returned %d Gantt bars in %d rows, want 16 in 8", len(r.Bars), len(r.Rows))
	}
}

// TestEveryPolicyCompletesTraceDeterministically runs every policy on the same small, congested
// trace. Every job must finish, no device may be allocated twice, work must not exceed capacity,
// and a second run must produce the same result.
func TestEveryPolicyCompletesTraceDeterministically(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	lines := ""
	for i := range 60 {
		lines += fmt.Sprintf("%d %d %d user%d\n", 40*i, 30+(i*i*37)%2000, []int{1, 1, 1, 2, 4, 8, 16}[i%7], i%5)
	}
	avgJobs := parseTraceJobs(t, lines)
	for _, p := range simulate.Policies() {
		t.Run(p.Name, func(t *testing.T) {
			o := simulate.Options{Nodes: mustParseNodes(t, "3x8"), Jobs: avgJobs, Policy: p.Name}
			r := mustRunSimulation(t, o)
			if r.Jobs != len(avgJobs) || len(r.Outcomes) != len(avgJobs) {
				t.Fatalf("Run() finished %d jobs, want all %d", r.Jobs, len(avgJobs))
			}
			if r.Utilisation <= 0 || r.Utilisation > 1 || r.Goodput <= 0 || r.Goodput > 1 || r.Jain <= 0 || r.Jain > 1.000001 {
				t.Errorf("Run() returned utilization %v, goodput %v and Jain's index %v, want each above 0 and at most 1", r.Utilisation, r.Goodput, r.Jain)
			}
			for _, e := range r.Outcomes {
				if e.Start < e.Submit || e.Finish < e.Start+e.Work || e.Runs < 1 {
					t.Errorf("Run() returned the job outcome %+v, want a start after submission and enough run time for its work", e)
				}
			}
			checkBarsDoNotOverlap(t, r.Bars)
			if strings.HasPrefix(p.Name, "fifo") && r.Preemptions > 0 {
				t.Errorf("Run() with a FIFO policy made %d preemptions, want 0", r.Preemptions)
			}
			if again := mustRunSimulation(t, o); fmt.Sprint(again.Outcomes) != fmt.Sprint(r.Outcomes) {
				t.Error("a second Run() with the same input returned different outcomes, want identical outcomes")
			}
		})
	}
}

// checkBarsDoNotOverlap fails the test if two Gantt bars in one row overlap, which means that a
// device was allocated twice.
func checkBarsDoNotOverlap(t *testing.T, bars []simulate.GanttBar) {
	t.Helper()
	byRow := map[int][]simulate.GanttBar{}
	for _, b := range bars {
		byRow[b.Row] = append(byRow[b.Row], b)
	}
	for row, in := range byRow {
		slices.SortFunc(in, func(a, b simulate.GanttBar) int { return int(a.From - b.From) })
		for i := 1; i < len(in); i++ {
			if in[i].From < in[i-1].To {
				t.Errorf("Gantt row %d has the overlapping bars %+v and %+v, want one job per device at a time", row, in[i-1], in[i])
			}
		}
	}
}

// TestPreemptionCostsLostWorkAndRestartTime makes a short job preempt a long one. The long job
// loses its work since the last checkpoint, and pays the restart time.
func TestPreemptionCostsLostWorkAndRestartTime(t *testing.T) {
	lines := ""
	for i := range 30 { // These jobs teach the scheduler each user's typical run time.
		lines += fmt.Sprintf("%d 20 8 quick\n%d 3000 8 slow\n", 4000*i, 4000*i+30)
	}
	lines += "200000 9000 8 slow\n202000 20 8 quick\n"
	r := mustRunSimulation(t, simulate.Options{Nodes: mustParseNodes(t, "1x8"), Policy: "las", Jobs: parseTraceJobs(t, lines), Checkpoint: 600 * time.Second, Restart: 30 * time.Second})
	last := r.Outcomes[len(r.Outcomes)-1]
	if r.Preemptions != 1 || last.Runs != 2 || r.Outcomes[len(r.Outcomes)-2].User != "quick" {
		t.Fatalf("Run() made %d preemptions and finished last with %+v, want 1 preemption and a last job with 2 runs", r.Preemptions, last)
	}
	lost := r.LostWork / 8
	if lost < 0 || lost >= 600 || r.Restarts != 8*30 {
		t.Errorf("Run() lost %v s of work and %v device seconds in restarts, want under 600 s and 240 device seconds", lost, r.Restarts)
	}
	if want := last.Work.Seconds() + lost + 30 + 20; last.Finish.Seconds()-last.Submit.Seconds() < want {
		t.Errorf("the preempted job took %v, want at least %v s", last.Finish-last.Submit, want)
	}
}

// TestJobsThatNeverFitAreSkippedAndCounted checks that the simulation omits and counts a job that
// fits on no node, and rejects a trace in which no job fits.
func TestJobsThatNeverFitAreSkippedAndCounted(t *testing.T) {
	r := mustRunSimulation(t, simulate.Options{Nodes: mustParseNodes(t, "2x4"), Policy: "fair", Jobs: parseTraceJobs(t, "0 10 8 ann\n5 10 4 bob")})
	if r.Impossible != 1 || r.Jobs != 1 {
		t.Errorf("Run() counted %d impossible and %d finished jobs, want 1 and 1", r.Impossible, r.Jobs)
	}
	for what, o := range map[string]simulate.Options{
		"none fits":      {Nodes: mustParseNodes(t, "2x4"), Jobs: parseTraceJobs(t, "0 10 8 ann")},
		"no nodes":       {Jobs: parseTraceJobs(t, "0 10 1 ann")},
		"no jobs":        {Nodes: mustParseNodes(t, "2x4")},
		"unknown policy": {Nodes: mustParseNodes(t, "2x4"), Jobs: parseTraceJobs(t, "0 10 1 ann"), Policy: "magic"},
	} {
		_, err := simulate.Run(t.Context(), o)
		if f := fault.From(err); err == nil || f.Fault.Kind != pb.ErrorKind_ERROR_KIND_INVALID || f.Fault.Hint == "" {
			t.Errorf("%s: Run() returned %v, want an INVALID error with a hint", what, err)
		}
	}
}

// TestSimulationStopsWhenContextIsCanceled cancels a simulation during the run, and before its
// first job.
func TestSimulationStopsWhenContextIsCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	last := 0
	o := simulate.Options{Nodes: mustParseNodes(t, "1x8"), Jobs: parseTraceJobs(t, "0 10 8 ann\n20 10 8 ann\n40 10 8 ann"), Progress: func(done, _ int) {
		if last = done; done == 1 {
			cancel()
		}
	}}
	for _, where := range []string{"behind the first job", "at the beginning"} {
		if _, err := simulate.Run(ctx, o); !errors.Is(err, context.Canceled) || last != 1 {
			t.Errorf("canceled %s: Run() returned %v after %d jobs, want context.Canceled after 1 job", where, err, last)
		}
	}
}

func TestSampleTraceOfEveryFormatRunsToCompletion(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for _, name := range []string{"philly.csv", "openb.csv", "pollux.csv", "history.csv"} {
		f, err := os.Open(filepath.Join("testdata", name))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		tr, err := simulate.ReadTrace(name, f)
		if err != nil {
			t.Fatal(err)
		}
		n := mustParseNodes(t, "8x8xH100-80GB")
		n[7].Model = "V100M16"
		r := mustRunSimulation(t, simulate.Options{Nodes: n, Jobs: tr.Jobs})
		if r.Jobs != len(tr.Jobs) {
			t.Errorf("%s: Run() finished %d of %d jobs with %d impossible, want all finished", name, r.Jobs, len(tr.Jobs), r.Impossible)
		}
	}
}
