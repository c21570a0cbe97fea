package main

import (
	"bytes"
	"encoding/json"
	"math"
	"slices"
	"strings"
	"testing"

	"llmos/server/scheduler/packing"
)

// TestArrivalOrderIsDeterministicPerSeed checks that each seed gives its own reproducible order.
// Every pod of the trace arrives first, followed by extra pods up to the target load.
func TestArrivalOrderIsDeterministicPerSeed(t *testing.T) {
	tr, l := loadTestTrace(t, "sample")
	first, _ := arrivalOrder(l.pods, tr.capacity(), 42)
	again, _ := arrivalOrder(l.pods, tr.capacity(), 42)
	other, _ := arrivalOrder(l.pods, tr.capacity(), 43)
	if !slices.Equal(first, again) || slices.Equal(first[:20], other[:20]) {
		t.Error("arrivalOrder() does not depend only on the seed, want equal orders for seed 42 and another order for seed 43")
	}
	demand := func(pods []pod) (sum int64) {
		for i := range pods {
			sum += pods[i].shape.TotalShare()
		}
		return sum
	}
	target := int64(tuneRatio * float64(tr.capacity()))
	if got := demand(first); len(first) <= len(l.pods) || got > target+7*packing.WholeDeviceShare || got < target-packing.WholeDeviceShare {
		t.Errorf("arrivalOrder() returned %d pods with a demand of %d, want extra pods up to about %d", len(first), got, target)
	}
	names := map[string]bool{}
	for _, p := range first[:len(l.pods)] {
		names[p.name] = true
	}
	if len(names) != len(l.pods) {
		t.Errorf("arrivalOrder() starts with %d of the trace's %d pods, want all of them", len(names), len(l.pods))
	}
	fewer, _ := arrivalOrder(l.pods, tr.capacity()/4, 42)
	if got := demand(fewer); got > target/4 || len(fewer) >= len(l.pods) {
		t.Errorf("arrivalOrder() for a quarter of the capacity returned %d pods with a demand of %d, want fewer than %d pods and at most %d", len(fewer), got, len(l.pods), target/4)
	}
}

// TestEveryPolicyMakesValidPlacements runs every policy and checks each placement against the free
// capacity of the cluster.
func TestEveryPolicyMakesValidPlacements(t *testing.T) {
	tr, l := loadTestTrace(t, "sample")
	arrivals, source := arrivalOrder(l.pods, tr.capacity(), 42)
	for _, name := range policies {
		p := newPlacer(name, tr, l, source)
		c := newCluster(tr)
		for i := range arrivals {
			s := &arrivals[i].shape
			node, device := p.place(c, s)
			if node < 0 {
				for at := range c.nodes {
					if c.nodes[at].fits(s) {
						t.Fatalf("policy %s rejected the pod %+v, want it placed because it fits on node %d", name, s, at)
					}
				}
				continue
			}
			n := &c.nodes[node]
			if !n.fits(s) || (s.GPUs > 0 && s.Share < packing.WholeDeviceShare && n.free[device] < s.Share) {
				t.Fatalf("policy %s placed the pod %+v on node %d, device %d, want a placement that fits", name, s, node, device)
			}
			c.allocate(node, device, s)
		}
	}
}

// TestNoPolicyExceedsAllocationUpperBound compares each policy with upperBound while the total
// demand is still within the cluster's capacity.
func TestNoPolicyExceedsAllocationUpperBound(t *testing.T) {
	tr, l := loadTestTrace(t, "sample")
	for seed := int64(42); seed < 45; seed++ {
		arrivals, source := arrivalOrder(l.pods, tr.capacity(), seed)
		most, err := upperBound(tr, arrivals)
		if err != nil {
			t.Fatal(err)
		}
		arrived := int64(0)
		end := slices.IndexFunc(arrivals, func(p pod) bool { arrived += p.shape.TotalShare(); return arrived > tr.capacity() })
		for _, name := range policies {
			got := fill(tr, arrivals[:end], newPlacer(name, tr, l, source))
			if reached := slices.Max(got[:]); reached > most+1e-6 || most > 100+1e-6 {
				t.Errorf("seed %d: policy %s allocates %.2f%%, want at most the upper bound of %.2f%%, and a bound of at most 100%%", seed, name, reached, most)
			}
		}
	}
}

// TestBaselineScoresMatchHandComputedValues compares the scores of the baseline policies with
// values computed by hand using the paper's method.
func TestBaselineScoresMatchHandComputedValues(t *testing.T) {
	n := func(cpu int64, free ...int32) *node { return &node{cpu: cpu, free: free} }
	one := &packing.TaskShape{CPU: 8000, GPUs: 1, Share: 1000, Models: packing.AllModels}
	half := &packing.TaskShape{CPU: 4000, GPUs: 1, Share: 500, Models: packing.AllModels}
	pair := &packing.TaskShape{CPU: 8000, GPUs: 2, Share: 1000, Models: packing.AllModels}
	none := &packing.TaskShape{CPU: 8000, Models: packing.AllModels}
	shared := n(96_000, 1000, 500, 1000, 1000)
	shared.classes[0] = 1
	mixed := n(96_000, 1000, 500, 0, 1000)
	mixed.classes[0], mixed.classes[1] = 1, 1
	for _, c := range []struct {
		name  string
		grade grader
		n     *node
		s     *packing.TaskShape
		want  float64
	}{
		{"bestfit: 1 - (24/128 + 1/8)/2 = 0.84375", gradeBestFit, n(32_000, 1000, 1000), one, 84},
		{"dotprod: 1 - (0.25*0.0625 + 0.25*0.125)/2 = 0.9765", gradeDotProd, n(32_000, 1000, 1000), one, 97},
		{"packing: an idle node of 8", gradePacking, n(96_000, 1000, 1000, 1000, 1000, 1000, 1000, 1000, 1000), one, 25},
		{"packing: an idle node of 1", gradePacking, n(8000, 1000), one, 32},
		{"packing: two fresh devices of a node in use", gradePacking, n(96_000, 1000, 1000, 300, 500), pair, 48},
		{"packing: the used device that fits best, 60 % free", gradePacking, n(96_000, 1000, 600, 800, 0), half, 94},
		{"packing: no devices asked", gradePacking, n(96_000, 1000), none, 0},
		{"clustering: only its own class here, 3.5 free", gradeClustering, shared, half, 75 + 14},
		{"clustering: its class among others, 2.5 free", gradeClustering, mixed, half, 50 + 17},
		{"clustering: only other classes", gradeClustering, mixed, pair, 17},
		{"clustering: idle node of 2", gradeClustering, n(96_000, 1000, 1000), pair, 25 + 18},
	} {
		if got := -c.grade(c.n, c.s).loss; got != c.want {
			t.Errorf("%s: the score is %v, want %v", c.name, got, c.want)
		}
	}
	f := &fgd{mix: []weightedShape{{*half, 0.5}, {*pair, 0.3}, {*none, 0.2}}, memo: map[nodeShape]float64{}}
	// Half-GPU tasks cannot use the GPU with 300 thousandths free. Two-GPU tasks lack a second free
	// GPU, and CPU-only tasks use no GPU at all.
	if got, want := f.fragments(0, 96_000, []int32{1000, 300}), 0.5*300+0.3*1300+0.2*1300; math.Abs(got-want) > 1e-9 {
		t.Errorf("fragments() = %v, want %v", got, want)
	}
	if got, want := f.fragments(0, 3000, []int32{1000, 300}), 1300.0; math.Abs(got-want) > 1e-9 {
		t.Errorf("fragments() with too little CPU = %v, want %v", got, want)
	}
}

func TestTraceReplayFreesFinishedPodsAndRejectsPodsWhenFull(t *testing.T) {
	tr := &trace{models: []string{"a"}, hosts: []host{{name: "n", cpu: 100_000, memory: 1000, gpus: 2}}}
	whole := packing.TaskShape{CPU: 1000, GPUs: 1, Share: packing.WholeDeviceShare, Models: packing.AllModels}
	intervals := []podInterval{{whole, 0, 10}, {whole, 0, 20}, {whole, 5, 15}, {whole, 10, 30}}
	got := replay(tr, intervals, 0, 20, &gradePlacer{grade: gradeBestFit})
	// Both GPUs are allocated from 0 s to 20 s. The pods request 10 + 20 + 10 + 10 GPU-seconds, and
	// the capacity is 40.
	if math.Abs(got.allocated-100) > 1e-9 || math.Abs(got.rejected-25) > 1e-9 || math.Abs(got.offered-125) > 1e-9 || math.Abs(got.lost-20) > 1e-9 {
		t.Errorf("replay() = %+v, want 100 allocated, 25 rejected, 125 offered and 20 lost", got)
	}
	if got = replay(tr, intervals, 10, 20, &gradePlacer{grade: gradeBestFit}); math.Abs(got.allocated-100) > 1e-9 || got.rejected != 0 {
		t.Errorf("replay() with a warm-up = %+v, want 100 allocated and 0 rejected", got)
	}
}

// TestGeneratedWorkloadsReachTargetLoad checks that the steady-state workload offers steadyLoad on
// average, and that the workload with trace timestamps peaks at the cluster's capacity.
func TestGeneratedWorkloadsReachTargetLoad(t *testing.T) {
	tr, l := loadTestTrace(t, "sample")
	intervals, begin, end := steadyStateWorkload(l.pods, tr.capacity(), 42)
	demand := 0.0
	for i := range intervals {
		demand += float64(intervals[i].shape.TotalShare()) * max(0, min(end, intervals[i].until)-max(begin, intervals[i].from))
	}
	if load := demand / float64(tr.capacity()) / (end - begin); math.Abs(load-steadyLoad) > 0.03 {
		t.Errorf("steadyStateWorkload() offers a load of %.3f, want %.3f", load, steadyLoad)
	}
	intervals, _, _ = traceTimeWorkload(l.pods, tr.capacity(), 42)
	if got := float64(peakDemand(intervals)) / float64(tr.capacity()); got < 0.5 || got > 1.3 {
		t.Errorf("traceTimeWorkload() peaks at %.2f of the capacity, want 0.5 to 1.3", got)
	}
}

// TestReportPrintsTablesAndJSONSummary checks that the tables list the experiments that ran, and
// that the last line is a JSON object with all metrics.
func TestReportPrintsTablesAndJSONSummary(t *testing.T) {
	o := options{dir: "testdata", lists: []string{"sample", "five"}, seeds: []int64{42}, departures: 2}
	tr, err := readNodes(o.dir)
	if err != nil {
		t.Fatal(err)
	}
	lists := map[string]*podList{}
	for _, name := range o.lists {
		if lists[name], err = tr.readList(o.dir, name); err != nil {
			t.Fatal(err)
		}
	}
	all := planExperiments(o, lists)
	for i := range all {
		if e := &all[i]; e.protocol == protocolFill {
			if e.run(tr, lists[e.list]); e.err != nil {
				t.Fatalf("the fill experiment for the list %s failed with %v, want success", e.list, e.err)
			}
		} else if e.list != "sample" {
			t.Errorf("planExperiments() planned departures for the list %s, which has no timestamps; want only fill experiments", e.list)
		}
	}
	var out bytes.Buffer
	if err := report(&out, o, all); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	var figures struct {
		Lists      map[string]map[string]float64
		Departures map[string]map[string]map[string]map[string]float64
	}
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &figures); err != nil {
		t.Fatal(err)
	}
	for _, p := range append(slices.Clone(policies), boundPolicy) {
		if v := figures.Lists["sample"][p]; v < 30 || v > 100 {
			t.Errorf("the JSON summary for policy %s has the allocation %v, want 30 to 100", p, v)
		}
	}
	for _, field := range []string{"demand", "allocated", "refused", "lost", "allocated_difference", "refused_error"} {
		if _, ok := figures.Departures[protocolSteady]["sample"]["llmos"][field]; !ok {
			t.Errorf("the JSON summary lacks the field %s, want it in the departure results: %s", field, lines[len(lines)-1])
		}
	}
}

// TestLlmosIsComparedWithBestBaselinePerSeed checks that, for each metric, the report picks the
// best baseline and compares llmos with it seed by seed.
func TestLlmosIsComparedWithBestBaselinePerSeed(t *testing.T) {
	var all []experiment
	for i, v := range []struct{ bestfit, fgd, llmos float64 }{{80, 84, 85}, {90, 91, 94}} {
		for p, allocated := range map[string]float64{"bestfit": v.bestfit, "fgd": v.fgd, "llmos": v.llmos} {
			all = append(all, experiment{protocol: protocolTraceTimes, list: "l", policy: p, seed: int64(i),
				churn: churnResult{allocated: allocated, rejected: 100 - allocated}})
		}
	}
	for measure, want := range []pairedDifference{{"fgd", 2, 1}, {"fgd", -2, 1}} {
		if got := compareWithBestBaseline(all, protocolTraceTimes, "l", measure); got != want {
			t.Errorf("compareWithBestBaseline(%s) = %+v, want %+v", churnMetrics[measure].name, got, want)
		}
	}
}

// TestAllocatedPlusRejectedLoadEqualsOfferedLoad checks that the accounting balances, including
// pods that were already running when the measurement began.
func TestAllocatedPlusRejectedLoadEqualsOfferedLoad(t *testing.T) {
	tr, l := loadTestTrace(t, "sample")
	for _, draw := range []func([]pod, int64, int64) ([]podInterval, float64, float64){steadyStateWorkload, traceTimeWorkload} {
		intervals, begin, end := draw(l.pods, tr.capacity(), 42)
		got := replay(tr, intervals, begin, end, &gradePlacer{grade: gradeBestFit})
		if sum := got.allocated + got.offered*got.lost/100; math.Abs(sum-got.offered) > 1e-6 || got.offered <= 0 {
			t.Errorf("replay() = %+v, whose allocated and lost load sum to %v; want the offered load, above 0", got, sum)
		}
	}
}
