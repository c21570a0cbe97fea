package elastic

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func uniformNodes(nodes, gpus int) []Node {
	var out []Node
	for n := range nodes {
		out = append(out, Node{ID: fmt.Sprintf("n%02d", n), GPUs: gpus})
	}
	return out
}

// drawJobs generates up to upper jobs with random speed curves.
func drawJobs(t *rapid.T, nodes []Node, upper int) []Job {
	gpusPerNode := MaxGPUsPerNode(nodes)
	jobs := make([]Job, rapid.IntRange(1, upper).Draw(t, "jobs"))
	for i := range jobs {
		lim := JobLimits{MinGPUs: rapid.SampledFrom([]int{1, 1, 1, 2, 4, 6}).Draw(t, "least")}
		power := rapid.Float64Range(0.2, 1).Draw(t, "power")
		across := rapid.Float64Range(0.5, 1).Draw(t, "across")
		c := &SpeedCurve{Unmeasured: rapid.IntRange(0, 4).Draw(t, "fresh") == 0}
		for _, k := range candidateGPUCounts(gpusPerNode, len(nodes), lim) {
			s := CurvePoint{GPUs: k, Nodes: (k + gpusPerNode - 1) / gpusPerNode, Speed: math.Pow(float64(k), power)}
			if s.Nodes > 1 {
				s.Speed *= across
			}
			c.Sizes = append(c.Sizes, s)
		}
		jobs[i] = Job{ID: fmt.Sprintf("j%02d", i), Limits: lim, Curve: c, RemainingSteps: math.Exp(rapid.Float64Range(3, 12).Draw(t, "left")),
			RestartS: 30, SinceS: rapid.Float64Range(0, 20000).Draw(t, "since")}
		if !c.Unmeasured {
			jobs[i].PeakGPUs = rapid.IntRange(1, 64).Draw(t, "widest")
		}
	}
	return jobs
}

func applyAllocations(jobs []Job, allocations []Allocation, since float64) []Job {
	out := slices.Clone(jobs)
	for i, a := range allocations {
		out[i].Held, out[i].Rescued = a.Parts, a.Rescued
		if a.Changed {
			out[i].SinceS = since
		}
	}
	return out
}

// checkAllocationsMeetConstraints returns an error if the allocations violate a constraint.
func checkAllocationsMeetConstraints(jobs []Job, nodes []Node, got []Allocation) error {
	free, wide := map[string]int{}, map[string]int{}
	for _, n := range nodes {
		free[n.ID] = n.GPUs
	}
	for i, a := range got {
		sum := 0
		for _, p := range a.Parts {
			sum += p.GPUs
			if free[p.Node] -= p.GPUs; free[p.Node] < 0 || p.GPUs < 1 {
				return fmt.Errorf("job %s has %d GPUs on node %s, want a positive count within the node's free GPUs", a.JobID, p.GPUs, p.Node)
			}
			if len(a.Parts) > 1 {
				wide[p.Node]++
			}
		}
		if a.JobID != jobs[i].ID || sum > 0 && jobs[i].Curve.pointForGPUs(sum) == nil {
			return fmt.Errorf("job %s has %d GPUs, want one of its allowed sizes", a.JobID, sum)
		}
		if a.Changed != !slices.Equal(a.Parts, jobs[i].Held) {
			return fmt.Errorf("job %s has Changed = %v, want true only if its GPUs changed", a.JobID, a.Changed)
		}
	}
	for n, k := range wide {
		if k > 1 {
			return fmt.Errorf("%d multi-node jobs share node %s, want at most 1", k, n)
		}
	}
	return nil
}

// TestAllocateGPUsRespectsCapacityAndJobLimits allocates twice on random clusters, with changes in
// between. It checks node capacity, job sizes, that multi-node jobs share no node, and that the
// order of the inputs does not matter.
func TestAllocateGPUsRespectsCapacityAndJobLimits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := uniformNodes(rapid.IntRange(1, 6).Draw(t, "nodes"), rapid.IntRange(1, 8).Draw(t, "per"))
		jobs := drawJobs(t, nodes, 12)
		for range 2 {
			got := AllocateGPUs(jobs, nodes, DefaultPolicy())
			if err := checkAllocationsMeetConstraints(jobs, nodes, got); err != nil {
				t.Fatal(err)
			}
			mixed, turned := slices.Clone(jobs), slices.Clone(nodes)
			slices.Reverse(mixed)
			slices.Reverse(turned)
			again := AllocateGPUs(mixed, turned, DefaultPolicy())
			slices.Reverse(again)
			if !reflect.DeepEqual(got, again) {
				t.Fatalf("AllocateGPUs() with reversed inputs =\n%+v\nwant the same result:\n%+v", again, got)
			}
			jobs = applyAllocations(jobs, got, 0)
			for i := range jobs {
				jobs[i].RemainingSteps *= rapid.Float64Range(0, 1).Draw(t, "done")
			}
		}
	})
}

func TestSoleElasticJobStartsAtAnySizeThatFits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := uniformNodes(rapid.IntRange(1, 4).Draw(t, "nodes"), rapid.IntRange(1, 8).Draw(t, "per"))
		jobs := drawJobs(t, nodes, 1)
		if got := AllocateGPUs(jobs, nodes, DefaultPolicy()); len(jobs[0].Curve.Sizes) > 0 && got[0].Parts == nil {
			t.Fatalf("AllocateGPUs() allocated nothing to the only job %+v, want it running", jobs[0])
		}
	})
}

// TestAllocateGPUsHandlesUnequalAndRemovedNodes checks capacity when nodes offer different numbers
// of GPUs, and that jobs leave a node that is removed.
func TestAllocateGPUsHandlesUnequalAndRemovedNodes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := uniformNodes(5, 0)
		for i := range nodes {
			nodes[i].GPUs = rapid.IntRange(0, 8).Draw(t, "gpus")
		}
		nodes[0].GPUs = 8
		jobs := drawJobs(t, nodes, 10)
		got := AllocateGPUs(jobs, nodes, DefaultPolicy())
		if err := checkAllocationsMeetConstraints(jobs, nodes, got); err != nil {
			t.Fatal(err)
		}
		jobs = applyAllocations(jobs, got, 0)
		if err := checkAllocationsMeetConstraints(jobs, nodes[:4], AllocateGPUs(jobs, nodes[:4], DefaultPolicy())); err != nil {
			t.Fatal(err)
		}
	})
}

// TestRepeatedAllocationConverges repeats the allocation while only time advances. The result must
// stop changing.
func TestRepeatedAllocationConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := uniformNodes(4, 4)
		jobs := drawJobs(t, nodes, 10)
		for i := range jobs {
			jobs[i].Curve.Unmeasured, jobs[i].PeakGPUs, jobs[i].SinceS = false, 64, 0
			jobs[i].Limits.MinGPUs = 1
		}
		changed := 0
		for round := range 6 {
			got := AllocateGPUs(jobs, nodes, DefaultPolicy())
			changed = 0
			for _, a := range got {
				if a.Changed {
					changed++
				}
			}
			if round > 0 && changed == 0 {
				return
			}
			jobs = applyAllocations(jobs, got, 0)
		}
		t.Fatalf("AllocateGPUs() still changes %d jobs after 6 rounds, want 0", changed)
	})
}

// TestShortJobsDoNotStarveLongJob keeps the cluster full of new short jobs while one long job is
// pending.
func TestShortJobsDoNotStarveLongJob(t *testing.T) {
	nodes, policy := uniformNodes(1, 4), DefaultPolicy()
	curve := func(lower int) *SpeedCurve {
		return &SpeedCurve{Sizes: []CurvePoint{{GPUs: lower, Nodes: 1, Speed: float64(lower)}}}
	}
	long := Job{ID: "long", Curve: curve(4), RemainingSteps: 1e7, PeakGPUs: 4, RestartS: 30, Limits: JobLimits{MinGPUs: 4, MaxGPUs: 4}}
	short := func(i int) Job {
		return Job{ID: fmt.Sprint("short", i), Curve: curve(1), RemainingSteps: 100, PeakGPUs: 1, RestartS: 30, Limits: JobLimits{MinGPUs: 1, MaxGPUs: 1}}
	}
	ran, longest, waited := 0.0, 0.0, 0.0
	for now := 0.0; now < 6*3600; now += 60 {
		jobs := []Job{long, short(1), short(2), short(3), short(4)} // Each round has new short jobs.
		a := AllocateGPUs(jobs, nodes, policy)[0]
		if a.Changed {
			long.SinceS = 0
		}
		long.Held, long.Rescued, long.SinceS = a.Parts, a.Rescued, long.SinceS+60
		if a.Parts != nil {
			ran, waited = ran+60, 0
		} else {
			waited += 60
			longest = max(longest, waited)
		}
	}
	if longest > policy.StarvedS+60 || ran < 2*policy.TurnS-120 || ran > 2*3600 {
		t.Errorf("the long job ran %.0f s in 6 h and was pending for up to %.0f s, want %.0f to 7200 s of run time and at most %.0f s pending", ran, longest, 2*policy.TurnS-120, policy.StarvedS+60)
	}
}

// TestGPUsGoToJobsThatScaleBest simulates three jobs that accept 2 to 8 GPUs and report only their
// step times.
func TestGPUsGoToJobsThatScaleBest(t *testing.T) {
	nodes, lim := uniformNodes(2, 8), FixedBatchLimits(2, 8)
	truth := map[string]float64{"a": 0.9, "b": 0.9, "c": 0.2} // Each job's speed is its GPU count raised to this power.
	profiles := map[string]ThroughputProfile{}
	job := func(id string, left float64) Job {
		p := profiles[id]
		return Job{ID: id, Limits: lim, Curve: NewSpeedCurve(&p, lim, 8, 2), RemainingSteps: left, RestartS: 30}
	}
	jobs := []Job{job("a", -1)}
	for round := range 30 {
		if round == 10 {
			jobs = append(jobs, job("b", -1), job("c", -1))
		}
		for i, a := range AllocateGPUs(jobs, nodes, DefaultPolicy()) {
			gpus, j := 0, &jobs[i]
			for _, p := range a.Parts {
				gpus += p.GPUs
			}
			if a.Changed {
				j.SinceS = 0
			}
			if gpus > 0 {
				speed := math.Pow(float64(gpus), truth[j.ID])
				profiles[j.ID] = profiles[j.ID].Observe(FixedBatchObservation(len(a.Parts), gpus, 1/speed))
				p := profiles[j.ID]
				j.Curve = NewSpeedCurve(&p, lim, 8, 2)
				j.DoneSteps, j.RemainingSteps = j.DoneSteps+60*speed, 50000-j.DoneSteps
			}
			j.Held, j.SinceS, j.PeakGPUs = a.Parts, j.SinceS+60, max(j.PeakGPUs, gpus)
		}
		if round == 9 && jobs[0].heldGPUs() != 8 {
			t.Errorf("the only job has %d GPUs, want 8", jobs[0].heldGPUs())
		}
	}
	a, b, c := jobs[0].heldGPUs(), jobs[1].heldGPUs(), jobs[2].heldGPUs()
	if a < 4 || b < 4 || c < 2 || c > a || c > b {
		t.Errorf("jobs a, b and the poorly scaling c have %d, %d and %d GPUs, want at least 4, 4 and 2, with the fewest for c", a, b, c)
	}
}

func TestJobThatScalesWellGrowsToTheWholeCluster(t *testing.T) {
	nodes, lim := uniformNodes(256, 8), FixedBatchLimits(1, 2048)
	var profile ThroughputProfile
	j := Job{ID: "a", Limits: lim, RemainingSteps: 1e6, RestartS: 30, SinceS: 3600}
	for range 30 {
		j.Curve = NewSpeedCurve(&profile, lim, 8, len(nodes))
		j.Held = AllocateGPUs([]Job{j}, nodes, DefaultPolicy())[0].Parts
		j.PeakGPUs = max(j.PeakGPUs, j.heldGPUs())
		profile = profile.Observe(FixedBatchObservation(len(j.Held), j.heldGPUs(), 1000/float64(j.heldGPUs())))
	}
	if j.heldGPUs() != 2048 {
		t.Errorf("AllocateGPUs() grew the job to %d GPUs, want all 2048", j.heldGPUs())
	}
}
