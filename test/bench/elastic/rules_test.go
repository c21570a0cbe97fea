package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"llmos/server/scheduler/elastic"
)

func loadToyApplication(t *testing.T) *application {
	t.Helper()
	a, err := loadApplication("testdata/toy", "toy")
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestApplicationProfileProvidesLimitsAndStepTimes(t *testing.T) {
	a := loadToyApplication(t)
	if a.minBatch != 10 || a.maxBatch != 200 || a.minLocal != 5 || a.maxLocal != 10 || a.epochs != 2 {
		t.Errorf("the toy profile has the batch sizes %d..%d, the local batch sizes %d..%d and %d epochs, want 10..200, 5..10 and 2", a.minBatch, a.maxBatch, a.minLocal, a.maxLocal, a.epochs)
	}
	if want := []float64{0, 100, 200}; !reflect.DeepEqual(a.prog, want) {
		t.Errorf("the toy profile's epochs end at %v, want the minimum over all runs, %v", a.prog, want)
	}
	if sqr, variance := a.gradient(105, 1); sqr != 1 || variance != 19 {
		t.Errorf("gradient(105, 1) = %v, %v; want 1, 19", sqr, variance)
	}
	for _, c := range []struct {
		place []int
		local int
		step  float64
	}{
		{[]int{1}, 8, 0.8}, {[]int{4, 4}, 10, 1.3}, {[]int{4, 4, 4, 4, 4}, 6, 1.2},
	} {
		if step, _ := a.step(c.place, c.local); !near(step, c.step) {
			t.Errorf("step(%v, %d) = %v, want %v", c.place, c.local, step, c.step)
		}
	}
}

func TestPlacementIsNormalizedToSmallestRotation(t *testing.T) {
	for _, c := range []struct {
		place []int
		want  string
	}{{[]int{4, 2}, "24"}, {[]int{1, 2, 1, 2}, "1212"}, {[]int{1, 4, 3, 2}, "1432"}, {[]int{2, 3, 4, 1}, "1234"}} {
		if got := smallestRotation(c.place); got != c.want {
			t.Errorf("smallestRotation(%v) = %s, want %s", c.place, got, c.want)
		}
	}
}

// TestSimulationMatchesHandComputedTimes simulates a workload whose result was computed by hand.
// Job toy-0 is placed at the first tick (60 s) and runs from 90 s at 1 s per step, so its epochs
// end at 190 s and 290 s.
//
// Job toy-1 arrives at 70 s, is placed at 120 s and runs from 150 s at 1.1 s per step. Its gain per
// step is 10/(9/4+1) in the first epoch and 20/(19/4+1) in the second. The epochs take 100/2.797 =
// 36 s and 100/3.162 = 32 s.
func TestSimulationMatchesHandComputedTimes(t *testing.T) {
	apps := map[string]*application{"toy": loadToyApplication(t)}
	requests, err := loadWorkload("testdata", "1.0", 1, apps)
	if err != nil {
		t.Fatal(err)
	}
	for name, p := range map[string]policy{"strict": &fifo{strict: true}, "backfill": &fifo{}, "tiresias": newTiresias()} {
		jobs, err := simulate(requests, p)
		if err != nil {
			t.Fatal(err)
		}
		if jobs[0].completed != 290 || jobs[1].completed != 150+36+32 {
			t.Errorf("policy %s completed the jobs at %d s and %d s, want 290 and 218", name, jobs[0].completed, jobs[1].completed)
		}
		if jobs[0].attained != 230 || jobs[1].attained != 4*98 || jobs[0].restarts != 0 {
			t.Errorf("policy %s gave the jobs %d and %d GPU-seconds with %d restarts, want 230, 392 and 0", name, jobs[0].attained, jobs[1].attained, jobs[0].restarts)
		}
	}
}

// TestLargeJobBlocksSmallJobUnderFIFOButNotUnderBackfill queues a small job behind a large job that
// does not fit. Only backfill may start the small job first.
func TestLargeJobBlocksSmallJobUnderFIFOButNotUnderBackfill(t *testing.T) {
	a := loadToyApplication(t)
	requests := []request{{"big", 0, a, 8, 40}, {"all", 1, a, 20, 100}, {"one", 2, a, 1, 10}}
	requests[1].gpus = 60 // This job needs too many GPUs to run at the same time as job "big".
	requests[1].batch = 60 * a.minLocal
	a.maxBatch = requests[1].batch
	a.counts[[2]int{15, 60}] = a.counts[[2]int{5, 20}]
	a.batches[1] = a.maxBatch
	first := func(strict bool) (int, int) {
		jobs, err := simulate(requests, &fifo{strict: strict})
		if err != nil {
			t.Fatal(err)
		}
		return jobs[1].firstStart, jobs[2].firstStart
	}
	if all, one := first(true); one < all || all == 60 {
		t.Errorf("strict FIFO started the small job at %d s and the large job at %d s, want the large job blocked at 60 s and started first", one, all)
	}
	if _, one := first(false); one != 60 {
		t.Errorf("backfill started the small job at %d s, want 60", one)
	}
}

// TestLlmosPolicyCompletesToyWorkload runs each variant of the llmos policy on 40 jobs that arrive
// at the same time.
func TestLlmosPolicyCompletesToyWorkload(t *testing.T) {
	a := loadToyApplication(t)
	a.placements["34"], a.placements["14"], a.placements["24"] = a.placements["44"], a.placements["44"], a.placements["44"]
	for k := 5; k <= clusterNodes; k++ {
		a.counts[[2]int{k, 4 * k}] = a.counts[[2]int{5, 20}]
	}
	requests := make([]request, 40)
	for i := range requests {
		requests[i] = request{name: "toy", submit: 10 * i, app: a, gpus: 1, batch: 10}
	}
	for k := lengthUnknown; k <= stepsDeclared; k++ {
		jobs, err := simulate(requests, newLlmosPolicy(k, elastic.DefaultPolicy()))
		if err != nil {
			t.Fatal(err)
		}
		for i, j := range jobs {
			if j.jct() > 400 {
				t.Errorf("policy variant %d: job %d took %d s, want at most 400", k, i, j.jct())
			}
		}
	}
}

func TestSimulatorRejectsInvalidPlacement(t *testing.T) {
	a := loadToyApplication(t)
	for _, nodes := range [][]int{{16}, {-1}, {0, 0, 0, 0, 0}} {
		_, err := simulate([]request{{"toy", 0, a, 1, 10}}, &fixedNodesPolicy{nodes: nodes})
		if err == nil || !strings.Contains(err.Error(), "at 60 s") {
			t.Errorf("simulate() with a placement on the nodes %v = %v, want an error at 60 s", nodes, err)
		}
	}
}

// fixedNodesPolicy is a policy that assigns the same nodes to every job.
type fixedNodesPolicy struct {
	fixedBatch
	nodes []int
}

func (s *fixedNodesPolicy) decide(_ int, active []*job) [][]int {
	out := make([][]int, len(active))
	for i := range out {
		out[i] = s.nodes
	}
	return out
}

func TestInvalidWorkloadCSVIsRejected(t *testing.T) {
	apps := map[string]*application{"toy": loadToyApplication(t)}
	for _, c := range []struct{ name, text, want string }{
		{"a column is missing", "name,time,application,num_replicas\n", "column batch_size is missing"},
		{"a negative time", "name,time,application,num_replicas,batch_size\nx,-1,toy,1,10\n", ":2: column time"},
		{"no number", "name,time,application,num_replicas,batch_size\nx,1,toy,one,10\n", ":2: column num_replicas"},
		{"an unknown application", "name,time,application,num_replicas,batch_size\nx,1,tony,1,10\n", `"tony" has no profile`},
		{"too many GPUs", "name,time,application,num_replicas,batch_size\nx,1,toy,65,10\n", "65 GPUs"},
		{"a short line", "name,time,application,num_replicas,batch_size\nx,1\n", "wrong number of fields"},
		{"nothing", "name,time,application,num_replicas,batch_size\n", "no rows"},
	} {
		dir := t.TempDir()
		if err := os.MkdirAll(filepath.Join(dir, "workloads"), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "workloads", "workload-1.csv"), []byte(c.text), 0o644); err != nil {
			t.Fatal(err)
		}
		if _, err := loadWorkload(dir, "1.0", 1, apps); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: loadWorkload() = %v, want an error with %q", c.name, err, c.want)
		}
	}
	if _, err := loadApplications("testdata"); err == nil || !strings.Contains(err.Error(), "hint") {
		t.Errorf("loadApplications() of a directory without profiles = %v, want an error with a hint", err)
	}
}

// TestFinishTimeFairnessComparesJobWithEqualClusterShare lets two equal jobs share the cluster. The
// ratio rho is 1 for a job that takes as long as it would on half of the GPUs, and 2 for a job that
// takes twice as long.
func TestFinishTimeFairnessComparesJobWithEqualClusterShare(t *testing.T) {
	a := loadToyApplication(t)
	a.bestTimeS = make([]float64, clusterGPUs+1)
	for k := range a.bestTimeS {
		a.bestTimeS[k] = 6400 / float64(max(1, k))
	}
	rhos := fairness([]outcome{{app: a, submit: 0, jct: 230}, {app: a, submit: 0, jct: 230}})
	if !near(rhos[0], 1) {
		t.Errorf("fairness() for a completion time of 230 s = %v, want 1", rhos[0])
	}
	if rhos := fairness([]outcome{{app: a, submit: 0, jct: 460}, {app: a, submit: 0, jct: 460}}); !near(rhos[1], 2) {
		t.Errorf("fairness() for a completion time of 460 s = %v, want 2", rhos[1])
	}
}
