package scheduler_test

import (
	"fmt"
	"math/rand"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// drawQueues generates a two-level queue tree with GPU quotas, and returns the leaf queues.
func (w *simulatedCluster) drawQueues(t *rapid.T) (leafQueues []string) {
	var leaves []string
	for o := range rapid.IntRange(1, 2).Draw(t, "orgs") {
		org := scheduler.Queue{Name: fmt.Sprintf("org%d", o), Weight: 1}
		sum := int64(0)
		for q := range rapid.IntRange(1, 3).Draw(t, "teams") {
			nominal := 1000 * rapid.Int64Range(0, 4).Draw(t, "nominal")
			sum += nominal
			leaf := scheduler.Queue{Name: fmt.Sprintf("%s/t%d", org.Name, q), Parent: org.Name, Weight: float64(rapid.IntRange(1, 3).Draw(t, "weight"))}
			if rapid.IntRange(0, 3).Draw(t, "limited") > 0 {
				leaf.Limits = []scheduler.QuotaLimit{{Resource: "gpu", Nominal: nominal, Borrow: 1000 * rapid.Int64Range(-1, 3).Draw(t, "borrow"),
					Lend: 1000 * rapid.Int64Range(-1, 3).Draw(t, "lend")}}
			}
			w.queues = append(w.queues, leaf)
			leaves = append(leaves, leaf.Name)
		}
		if rapid.Bool().Draw(t, "org limited") {
			org.Limits = []scheduler.QuotaLimit{{Resource: "gpu", Nominal: sum, Borrow: 1000 * rapid.Int64Range(-1, 4).Draw(t, "org borrow"), Lend: -1}}
		}
		w.queues = append(w.queues, org)
	}
	return leaves
}

// drawSubmission generates a job with a random queue, user and priority.
func (w *simulatedCluster) drawSubmission(t *rapid.T, leaves []string) scheduler.Job {
	j := w.drawGang(t, true)
	j.Queue = rapid.SampledFrom(leaves).Draw(t, "queue")
	j.User = rapid.SampledFrom([]string{"ann", "bob"}).Draw(t, "user")
	j.Priority = rapid.SampledFrom([]int32{10, 50, 50, 90}).Draw(t, "priority")
	j.NoPreempt = rapid.IntRange(0, 7).Draw(t, "fixed") == 0
	j.Index = float64(rapid.IntRange(1, 100).Draw(t, "index"))
	if rapid.IntRange(0, 3).Draw(t, "elastic") == 0 {
		j.Roles[0].Min, j.Roles[0].Count = 1, 4
	}
	return j
}

// gpuUsageByQueue returns the GPUs that running attempts use, in thousandths, for each queue
// including its descendants.
func (w *simulatedCluster) gpuUsageByQueue() map[string]int64 {
	parents := map[string]string{}
	for _, q := range w.queues {
		parents[q.Name] = q.Parent
	}
	sums := map[string]int64{}
	for _, r := range w.running {
		share := int64(0)
		for _, task := range r.placement.Tasks {
			share += 1000 * int64(len(task.Devices))
		}
		for q := r.job.Queue; q != ""; q = parents[q] {
			sums[q] += share
		}
	}
	return sums
}

func (w *simulatedCluster) checkQuotasAreRespected(t *rapid.T) {
	held := w.gpuUsageByQueue()
	for _, q := range w.queues {
		for _, l := range q.Limits {
			if l.Borrow >= 0 && held[q.Name] > l.Nominal+l.Borrow {
				t.Fatalf("at minute %d, queue %s uses %d, want at most its quota %d plus its borrowing limit %d", w.nowMS/minute, q.Name, held[q.Name], l.Nominal, l.Borrow)
			}
		}
	}
}

// TestQueuesNeverExceedQuotaOverTime submits and finishes random jobs. No queue may exceed its
// quota plus its borrowing limit, and no protected job may be preempted.
func TestQueuesNeverExceedQuotaOverTime(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		leaves := w.drawQueues(rt)
		w.policy.Order = scheduler.OrderPolicy(rapid.IntRange(0, 2).Draw(rt, "order"))
		for range rapid.IntRange(1, 12).Draw(rt, "steps") {
			for range rapid.IntRange(0, 4).Draw(rt, "submitted") {
				w.pending = append(w.pending, w.drawSubmission(rt, leaves))
			}
			plan := w.scheduleAndCheckInvariants(rt)
			for _, e := range plan.Evictions {
				if r := w.running[e.JobID]; r.job.NoPreempt || r.ending {
					rt.Fatalf("Schedule() evicts job %s, want no eviction of a non-preemptible or stopping job", e.JobID)
				}
				if w.nowMS-w.running[e.JobID].atMS < minute {
					rt.Fatalf("Schedule() evicts job %s within a minute of its start, want it to keep running", e.JobID)
				}
			}
			w.applyPlan(plan)
			w.checkQuotasAreRespected(rt)
			w.advanceClock(t, w.nowMS+rapid.Int64Range(1, 5).Draw(rt, "minutes")*minute)
		}
	})
}

// evictionsPerJob limits the evictions per job before the cluster must be stable. Most random
// clusters need far fewer.
const evictionsPerJob = 8

// TestPreemptionTerminates uses jobs that never finish, and checks that evictions eventually stop.
// Jobs must not preempt each other in a cycle, whether by priority, quota or Gittins index.
func TestPreemptionTerminates(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		leaves := w.drawQueues(rt)
		w.policy.Order = scheduler.OrderPolicy(rapid.IntRange(0, 2).Draw(rt, "order"))
		jobs := rapid.IntRange(1, 14).Draw(rt, "jobs")
		w.runUntilStable(t, rt, jobs, func() scheduler.Job { return w.drawSubmission(rt, leaves) })
	})
}

// TestPreemptionTerminatesWithScarceGPUs checks that evictions eventually stop when nearly all jobs
// conflict. It uses one or two nodes, jobs that request most of a node, and quotas that may exceed
// the cluster's capacity.
func TestPreemptionTerminatesWithScarceGPUs(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	const worlds = 10 // Try several clusters per draw, because few of them could produce a preemption cycle.
	rapid.Check(t, func(rt *rapid.T) {
		d := drawClusterGenerator(rt)
		for range worlds {
			w := &simulatedCluster{running: map[string]startedAttempt{}}
			w.nowMS, w.policy.HoldAfterMS, w.policy.Order = 100*minute, -1, scheduler.OrderPolicy(d.Intn(3))
			for i := range 1 + d.Intn(5)/4 {
				w.nodes = append(w.nodes, parseNode(t, []string{fmt.Sprint("n", i), fmt.Sprintf("gpus=%dxH100-80", 3+d.Intn(3))}))
			}
			leaves := d.addScarceQueues(w)
			w.runUntilStable(t, rt, 3+d.Intn(8), func() scheduler.Job { return d.randomLargeJob(w, pickOne(d, leaves...)) })
		}
	})
}

// addScarceQueues adds one or two levels of random queues to w, and returns the leaf queues.
func (d clusterGenerator) addScarceQueues(w *simulatedCluster) (leafQueues []string) {
	limits := func() []scheduler.QuotaLimit {
		if d.oneIn(5) {
			return nil
		}
		return []scheduler.QuotaLimit{{Resource: "gpu", Nominal: 1000 * d.Int63n(4), Borrow: pickOne[int64](d, -1, -1, -1, 2000), Lend: pickOne[int64](d, -1, -1, -1, 0)}}
	}
	var leaves []string
	for i := range 1 + d.Intn(3) {
		top := scheduler.Queue{Name: fmt.Sprint("q", i), Weight: 1, Limits: limits()}
		w.queues = append(w.queues, top)
		if d.oneIn(2) {
			leaves = append(leaves, top.Name)
			continue
		}
		for k := range 1 + d.Intn(3) {
			leaf := scheduler.Queue{Name: fmt.Sprint(top.Name, "/", k), Parent: top.Name, Weight: 1, Limits: limits()}
			w.queues = append(w.queues, leaf)
			leaves = append(leaves, leaf.Name)
		}
	}
	return leaves
}

func (d clusterGenerator) randomLargeJob(w *simulatedCluster, queue string) scheduler.Job {
	w.submits++
	j := scheduler.Job{ID: fmt.Sprintf("j%02d", w.submits), Submit: w.submits, Attempt: 1, Queue: queue, User: "ann",
		Priority: pickOne[int32](d, 10, 30, 50, 70, 90), Index: float64(1 + d.Intn(100)), NoPreempt: d.oneIn(10)}
	role := scheduler.Role{Name: "w", Count: 1 + d.Int31n(4)/3, Task: scheduler.TaskRequest{GPUs: 1 + d.Int31n(4), CPU: pickOne[int64](d, 0, 0, 16_000)}}
	if d.oneIn(6) {
		role.Min, role.Count, role.Task.GPUs = 1, 4, 1
	}
	if d.oneIn(10) {
		role.Task.GPUs = 0
	}
	j.Roles = []scheduler.Role{role}
	return j
}

// runUntilStable submits the given number of jobs one at a time, and runs the cluster until no job
// starts or stops.
func (w *simulatedCluster) runUntilStable(t *testing.T, rt *rapid.T, jobs int, next func() scheduler.Job) {
	evictions, quiet := 0, 0
	for n := 0; quiet < 4; n++ {
		if n < jobs {
			j := next()
			j.Q90 = 0
			w.pending = append(w.pending, j)
		}
		plan := w.scheduleAndCheckInvariants(rt)
		evictions += len(plan.Evictions)
		if quiet++; len(plan.Evictions)+len(plan.Placements) > 0 || n < jobs {
			quiet = 0
		}
		w.applyPlan(plan)
		w.advanceClock(t, w.nowMS+minute)
		w.advanceClock(t, w.nowMS+minute)
		if evictions > evictionsPerJob*jobs {
			rt.Fatalf("Schedule() made %d evictions among %d jobs, want at most %d per job", evictions, jobs, evictionsPerJob)
		}
	}
}

// TestReservedNodesAreVacatedAtReservationStart checks that no preemptible job from outside a
// reservation runs on its nodes once it has started. Run time predictions are either exact or
// absent.
func TestReservedNodesAreVacatedAtReservationStart(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		r := scheduler.Reservation{Name: "r", StartMS: w.nowMS + rapid.Int64Range(3, 40).Draw(rt, "start")*minute, Maintenance: rapid.Bool().Draw(rt, "maintenance")}
		r.EndMS = r.StartMS + 10*minute
		for _, n := range w.nodes {
			if rapid.Bool().Draw(rt, "reserved") {
				r.NodeIDs = append(r.NodeIDs, n.ID)
			}
		}
		if len(r.NodeIDs) == 0 {
			return
		}
		w.reservations = []scheduler.Reservation{r}
		for step := 0; w.nowMS < r.EndMS; step++ {
			if step < 6 {
				j := w.drawGang(rt, true)
				if rapid.IntRange(0, 4).Draw(rt, "member") == 0 {
					j.Reservation = "r"
				}
				w.pending = append(w.pending, j)
			}
			w.applyPlan(w.scheduleAndCheckInvariants(rt))
			if w.nowMS >= r.StartMS {
				for id, run := range w.running {
					for _, task := range run.placement.Tasks {
						if slices.Contains(r.NodeIDs, task.NodeID) && (run.job.Reservation != "r" || r.Maintenance) {
							rt.Fatalf("at minute %d, %d minutes into the reservation, job %s runs on the reserved node %s, want the node vacated", w.nowMS/minute, (w.nowMS-r.StartMS)/minute, id, task.NodeID)
						}
					}
				}
			}
			limit := w.nowMS + minute
			if w.nowMS < r.StartMS {
				limit = min(limit, r.StartMS)
			}
			w.advanceClock(t, limit)
		}
	})
}

// TestOptimizedPreemptionSearchMatchesFullSearch checks that skipping a search for victims never
// changes the evictions. The scheduler skips a search if an earlier one failed, or if all
// candidates together use too few GPUs.
func TestOptimizedPreemptionSearchMatchesFullSearch(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		var leaves []string
		if leaves = []string{"a", "b"}; rapid.Bool().Draw(rt, "queues") {
			leaves = w.drawQueues(rt)
		}
		w.policy.Order = scheduler.OrderPolicy(rapid.IntRange(0, 2).Draw(rt, "order"))
		for range rapid.IntRange(1, 12).Draw(rt, "steps") {
			for range rapid.IntRange(0, 3).Draw(rt, "submitted") {
				w.pending = append(w.pending, w.drawSubmission(rt, leaves))
			}
			plan := w.scheduleAndCheckInvariants(rt)
			thorough := scheduler.Schedule(w.snapshot(), scheduler.WithFullVictimSearch(w.policy))
			if !thorough.PreemptionLimited && !reflect.DeepEqual(plan.Evictions, thorough.Evictions) {
				rt.Fatalf("Schedule() evicts %+v\nwant the result of the full search: %+v\n%s", plan.Evictions, thorough.Evictions, describeSnapshot(w.snapshot()))
			}
			w.applyPlan(plan)
			w.advanceClock(t, w.nowMS+rapid.Int64Range(1, 5).Draw(rt, "minutes")*minute)
		}
	})
}

// TestPlanWithRunningJobsIsDeterministic checks that the order of the parts of a snapshot does not
// affect the plan, and that Schedule does not modify the snapshot.
func TestPlanWithRunningJobsIsDeterministic(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		leaves := w.drawQueues(rt)
		w.policy.Order = scheduler.OrderPolicy(rapid.IntRange(0, 2).Draw(rt, "order"))
		w.policy.Backfill = scheduler.BackfillPolicy(rapid.IntRange(0, 2).Draw(rt, "backfill"))
		for range rapid.IntRange(1, 4).Draw(rt, "steps") {
			for range rapid.IntRange(0, 4).Draw(rt, "submitted") {
				w.pending = append(w.pending, w.drawSubmission(rt, leaves))
			}
			w.applyPlan(w.scheduleAndCheckInvariants(rt))
			w.advanceClock(t, w.nowMS+2*minute)
		}
		s := w.snapshot()
		before := fmt.Sprintf("%+v", s)
		first := scheduler.Schedule(s, w.policy)
		random := rand.New(rand.NewSource(rapid.Int64().Draw(rt, "seed")))
		other := s
		other.Nodes, other.Pending = slices.Clone(s.Nodes), slices.Clone(s.Pending)
		other.Running, other.Queues = slices.Clone(s.Running), slices.Clone(s.Queues)
		random.Shuffle(len(other.Nodes), reflect.Swapper(other.Nodes))
		random.Shuffle(len(other.Pending), reflect.Swapper(other.Pending))
		random.Shuffle(len(other.Running), reflect.Swapper(other.Running))
		random.Shuffle(len(other.Queues), reflect.Swapper(other.Queues))
		second := scheduler.Schedule(other, w.policy)
		for _, part := range [][2]any{{first.Placements, second.Placements}, {first.Pending, second.Pending},
			{first.Evictions, second.Evictions}, {first.Claims, second.Claims}} {
			if !reflect.DeepEqual(part[0], part[1]) {
				rt.Fatalf("Schedule() of the shuffled snapshot returned\n%+v\nwant the same plan:\n%+v", part[1], part[0])
			}
		}
		if after := fmt.Sprintf("%+v", s); after != before {
			rt.Fatal("Schedule() modified the snapshot, want it unchanged")
		}
	})
}
