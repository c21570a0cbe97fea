package cluster

import (
	"strings"
	"testing"

	"llmos/test/bench/nodes"
)

// TestGPUsDoNotIdleWhileRunnableJobIsPending simulates one day on small clusters. No GPU may be
// idle for more than a minute while a pending job fits on it and would finish before a reservation
// needs it. One job stays pending all day because pinned services leave too few GPUs for it.
func TestGPUsDoNotIdleWhileRunnableJobIsPending(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for seed := range uint64(2) {
		f, err := Workload{Seed: seed, Days: 1, Nodes: 8, Services: true, Pinned: true}.Simulate()
		if err != nil {
			t.Fatal(err)
		}
		if f.Idle.Longest > idleThresholdMS || f.Idle.Over > 0 {
			t.Errorf("seed %d: GPUs were idle for up to %d s, and %d times for over a minute; want at most a minute", seed, f.Idle.Longest/1000, f.Idle.Over)
		}
		if len(f.Huge) != 1 || f.Huge[0] < 17*3_600_000 {
			t.Errorf("seed %d: the jobs that cannot start were pending for %v ms, want one job pending for at least 17 hours", seed, f.Huge)
		}
	}
}

func TestJobForMostNodesStartsWithinADay(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for _, services := range []bool{false, true} {
		f, err := Workload{Seed: 1, Days: 1.5, Nodes: 16, Services: services}.Simulate()
		if err != nil || len(f.Huge) != 1 || f.Huge[0] > 24*3_600_000 {
			t.Errorf("services %t: the job waited for %v ms (error %v), want at most a day", services, f.Huge, err)
		}
	}
}

// TestIdleGPUsAreFlaggedIfPendingJobCouldUseThem checks the idle detection on cases that can be
// verified by hand. Node 0 is free, node 1 has 4 free GPUs and node 2 has none. Each pending job is
// described by its GPUs per task, its duration in minutes and the nodes reserved for it.
func TestIdleGPUsAreFlaggedIfPendingJobCouldUseThem(t *testing.T) {
	for _, c := range []struct {
		what    string
		busy    int64 // minutes until node 2 is free; 0 means unknown, negative means never
		waiting []*job
		kept    string // reservations, in the form job:nodes
		want    string
	}{
		{"no reservation", 60, []*job{pendingJob("a", 1, 8, 90), pendingJob("b", 1, 8, 90), pendingJob("c", 1, 4, 90)}, "", "a c"},
		{"the job ends before the reservation starts", 60, []*job{pendingJob("a", 2, 8, 90), pendingJob("b", 1, 8, 60)}, "a:02", "b"},
		{"the job ends after the reservation starts", 60, []*job{pendingJob("a", 2, 8, 90), pendingJob("b", 1, 8, 61)}, "a:02", ""},
		{"the job fits on an unreserved node", 60, []*job{pendingJob("a", 2, 8, 90), pendingJob("b", 1, 4, 90)}, "a:02", "b"},
		{"the job is ahead of the reserving job", 60, []*job{pendingJob("b", 1, 8, 90), pendingJob("a", 2, 8, 90)}, "a:02", "b"},
		{"the reserving job may start at any moment", 0, []*job{pendingJob("a", 2, 8, 90), pendingJob("b", 1, 8, 1)}, "a:02", ""},
		{"the reserving job never starts", -1, []*job{pendingJob("a", 2, 8, 90), pendingJob("b", 1, 8, 90)}, "a:02", "b"},
		{"the job fits in the reserved nodes' spare GPUs", 60, []*job{pendingJob("a", 2, 6, 90), pendingJob("b", 3, 2, 90)}, "a:02", "b"},
		{"the job exceeds the reserved nodes' spare GPUs", 60, []*job{pendingJob("a", 2, 6, 90), pendingJob("b", 4, 2, 90)}, "a:02", ""},
		{"the queue is at its limit", 60, []*job{inLimitedQueue(pendingJob("a", 1, 4, 90)), inLimitedQueue(pendingJob("b", 1, 2, 90))}, "", "b"},
	} {
		s := &snapshot{free: fullCapacity(3), pending: c.waiting, reserved: map[string][]int{}, gpuLimits: map[string]int64{studentsQueue: 3}, allocated: map[string]int64{}}
		for _, u := range []placement{{pendingJob("half", 1, 4, 0), []int{1}}, {pendingJob("whole", 1, 8, c.busy), []int{2}}} {
			s.free.add(u, -1)
			s.running = append(s.running, u)
		}
		s.runtime = func(j *job) int64 { return j.runtimeMS }
		s.endTime = func(j *job) int64 {
			switch {
			case j.spec.ID == "half" || j.runtimeMS < 0:
				return never
			case j.runtimeMS == 0:
				return unknownEnd
			}
			return j.runtimeMS
		}
		if id, on, ok := strings.Cut(c.kept, ":"); ok {
			for _, node := range on {
				s.reserved[id] = append(s.reserved[id], int(node-'0'))
			}
		}
		var got []string
		for _, j := range s.avoidablyPending() {
			got = append(got, j.spec.ID)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: avoidablyPending() = %v, want %s", c.what, got, c.want)
		}
	}
}

func pendingJob(id string, tasks, gpus int32, minutes int64) *job {
	j := newJob(long, tasks, gpus, priorityNormal, "research")
	j.spec.ID, j.runtimeMS = id, minutes*60_000
	return j
}

func inLimitedQueue(j *job) *job {
	j.spec.Queue = studentsQueue
	return j
}

// TestIdleStatsMergesAdjacentIntervals checks that consecutive idle intervals count as one period,
// even if the pending jobs differ.
func TestIdleStatsMergesAdjacentIntervals(t *testing.T) {
	i, in, out := IdleStats{since: -1}, []*job{pendingJob("a", 1, nodes.GPUs, 1)}, []*job(nil)
	i.record(0, 40_000, in)
	i.record(40_000, 60_000, in)
	i.record(60_000, 90_000, out)
	i.record(90_000, 130_000, in)
	if i.Over != 0 || i.Longest != 60_000 {
		t.Errorf("IdleStats after exactly one idle minute = %+v, want Over 0 and Longest 60000", i)
	}
	i.record(130_000, 160_000, in)
	i.record(160_000, 170_000, in)
	if i.Over != 1 || i.Longest != 80_000 || i.Lost != 8*140_000 {
		t.Errorf("IdleStats after 80 idle seconds = %+v, want Over 1, Longest 80000 and Lost 1120000", i)
	}
}
