package scheduler_test

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"reflect"
	"slices"
	"strings"
	"testing"

	"llmos/server/scheduler"
)

var (
	reclaimCases = flag.Int("reclaim.cases", 10_000, "number of generated clusters that are compared with the oracle")
	reclaimFirst = flag.Int("reclaim.first", 0, "seed of the first generated cluster")
)

// testReclaimMatchesOracle compares the scheduler with reclaimOracle on generated queue trees.
func testReclaimMatchesOracle(t *testing.T) {
	cases := *reclaimCases
	if testing.Short() {
		cases /= 10
	}
	outcomes := map[string]int{}
	for seed := *reclaimFirst; seed < *reclaimFirst+cases; seed++ {
		w := clusterGenerator{rand.New(rand.NewSource(int64(seed)))}.fullCluster(t)
		s := w.snapshot()
		outcome, problem := w.compareWithOracle()
		if problem == "" && !w.settles(t) {
			outcome, problem = "does not settle", "the evictions continue"
		}
		outcomes[outcome]++
		if problem != "" && outcomes[outcome] <= 2 {
			t.Errorf("seed %d: %s: %s\n%s", seed, outcome, problem, describeSnapshot(s))
		}
	}
	t.Logf("outcomes of %d cases: %v", cases, outcomes)
	if outcomes["reclaims"] < cases/10 {
		t.Errorf("%d of %d cases reclaim quota, want at least a tenth", outcomes["reclaims"], cases)
	}
}

// compareWithOracle runs one pass. problem is empty if the oracle accepts the plan.
func (w *simulatedCluster) compareWithOracle() (outcome, problem string) {
	o := newReclaimOracle(w.snapshot())
	plan := scheduler.Schedule(o.Snapshot, w.policy)
	if len(plan.Placements) > 0 {
		return "fits", ""
	}
	set, claim := victimsOfPlan(o, plan)
	role, tasks := o.job.Roles[0], len(claim.Slots)
	if next := max(tasks+1, int(cmp.Or(role.Min, role.Count))); next <= int(role.Count) {
		if allowed, found := o.findReclaim(next); found {
			return "misses its quota", fmt.Sprintf("the job gets %d tasks, but evicting %b makes room for %d", tasks, allowed, next)
		}
	}
	if tasks == 0 {
		return "waits", ""
	}
	charge := o.useOfRanks(&claim, allRanks(&claim))
	if !o.respectsVictims(set) || !o.justifies(charge, set, true) || !o.canStart(tasks, set, true) {
		return "breaks a rule", fmt.Sprintf("the plan evicts %b for %v", set, charge)
	}
	for i, ranks := range set {
		fewer := slices.Clone(set)
		fewer[i] = 0
		if ranks != 0 && o.canStart(tasks, fewer, false) {
			return "has an unnecessary victim", fmt.Sprintf("the plan evicts %b, but %b is enough", set, fewer)
		}
	}
	if o.justifies(charge, set, false) {
		return "reclaims", ""
	}
	return "preempts by priority", ""
}

// victimsOfPlan returns the victims of a plan, and an attempt with the slots that the job claims.
func victimsOfPlan(o *reclaimOracle, plan *scheduler.Plan) (victimSet, scheduler.RunningAttempt) {
	claimed := map[string][]scheduler.Slot{}
	for _, c := range plan.Claims {
		claimed[c.JobID] = c.Claim.Slots
	}
	set := make(victimSet, len(o.Running))
	for _, e := range plan.Evictions {
		i := slices.IndexFunc(o.Running, func(run scheduler.RunningAttempt) bool { return run.JobID == e.JobID })
		kept := claimed[e.JobID]
		for rank, slot := range o.Running[i].Slots {
			if len(kept) > 0 && reflect.DeepEqual(slot, kept[0]) {
				kept = kept[1:]
			} else {
				set[i] |= 1 << rank
			}
		}
	}
	return set, scheduler.RunningAttempt{Slots: claimed[o.job.ID]}
}

// settles runs passes in which every elastic job wants its full size, and reports whether jobs
// cease to start and stop.
func (w *simulatedCluster) settles(t *testing.T) bool {
	jobs := slices.Clone(w.pending)
	for run := range maps.Values(w.running) {
		jobs = append(jobs, run.job)
	}
	for _, j := range jobs {
		if j.Roles[0].Min > 0 {
			w.sizes = append(w.sizes, scheduler.DesiredSize{JobID: j.ID, Counts: []int32{j.Roles[0].Count}})
		}
	}
	quiet := 0
	for range 60 {
		plan := scheduler.Schedule(w.snapshot(), w.policy)
		quiet++
		if plan.HasChanges() {
			quiet = 0
		}
		if quiet == 2 {
			return true
		}
		w.history = plan.History
		w.applyPlan(plan)
		w.advanceClock(t, w.nowMS+minute)
	}
	return false
}

// fullCluster returns up to 4 nodes with up to 10 running jobs, and one pending job.
func (d clusterGenerator) fullCluster(t *testing.T) *simulatedCluster {
	w := &simulatedCluster{}
	w.policy.HoldAfterMS = pickOne[int64](d, 0, -1)
	for i := range 1 + d.Intn(4) {
		gpus := fmt.Sprintf("gpus=%dx%s-80GB", pickOne(d, 2, 4, 4), pickOne(d, "H100", "H100", "A100"))
		w.nodes = append(w.nodes, parseNode(t, []string{fmt.Sprint("n", i), gpus, "cpu=32", "mem=64"}))
	}
	var leaves []string
	for i := range 2 + d.Intn(2) {
		below, _ := d.addQueueTree(w, "", fmt.Sprint("q", i))
		leaves = append(leaves, below...)
	}
	own := pickOne(d, leaves...)
	if d.oneIn(5) {
		start := pickOne(d, 1, 5000*minute)
		w.reservations = []scheduler.Reservation{{Name: "r", StartMS: start, EndMS: 9000 * minute, NodeIDs: []string{"n0"}, Queue: pickOne(d, "q0", "q1")}}
	}
	for range 40 {
		if queue := pickOne(d, leaves...); len(w.running) < 10 && (queue != own || d.oneIn(4)) {
			w.nowMS = min(100, d.Int63n(108)) * minute
			d.startAtRandom(w, d.randomTeamJob(w, queue, pickOne[int32](d, 0, 1, 1, 1, 1, 2, 2, 3)))
		}
	}
	w.nowMS = 100 * minute
	job := d.randomTeamJob(w, own, pickOne[int32](d, 1, 1, 2, 2, 4))
	job.NoPreempt, job.WaitedMS = false, minute
	job.Roles[0].Task.Model = pickOne(d, "", "", "", "H100", "H100-80GB")
	if d.oneIn(6) {
		job.Where = &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: "node", Values: []string{pickOne(d, w.nodes...).ID}}}
	}
	w.pending = append(w.pending, job)
	return w
}

// addQueueTree adds a queue after its descendants. It returns the leaves and the subtree's quota.
func (d clusterGenerator) addQueueTree(w *simulatedCluster, parent, name string) (leaves []string, quota quotaUse) {
	if strings.Count(name, "/") < 2 && d.oneIn(4) {
		for i := range 2 {
			below, sum := d.addQueueTree(w, name, fmt.Sprint(name, "/", i))
			leaves, quota = append(leaves, below...), quota.plus(sum, 1)
		}
	} else {
		leaves = []string{name}
	}
	q := scheduler.Queue{Name: name, Parent: parent, Weight: 1}
	const a100, h100 = useMemory + 1, useMemory + 2
	plain := []int{useGPU}
	for _, r := range pickOne(d, nil, plain, plain, plain, plain, []int{h100}, []int{a100, h100}, []int{useGPU, h100}, []int{useGPU, useCPU}) {
		switch {
		case r == useCPU:
			quota[r] += 8000 * (1 + d.Int63n(5))
		case quota[r] == 0 || d.oneIn(3):
			quota[r] += 1000 * (1 + d.Int63n(6))
		}
		borrow := pickOne[int64](d, -1, -1, -1, -1, -1, 0)
		q.Limits = append(q.Limits, scheduler.QuotaLimit{Resource: oracleResources[r], Nominal: quota[r], Borrow: borrow, Lend: -1})
	}
	w.queues = append(w.queues, q)
	return leaves, quota
}

func (d clusterGenerator) randomTeamJob(w *simulatedCluster, queue string, gpus int32) scheduler.Job {
	w.submits++
	role := scheduler.Role{Name: "w", Count: pickOne[int32](d, 1, 1, 1, 2)}
	role.Task = scheduler.TaskRequest{GPUs: gpus, CPU: pickOne[int64](d, 1000, 1000, 4000, 12_000), Memory: pickOne[int64](d, 1, 1, 8, 20) << 30}
	if gpus == 0 {
		role.Task.CPU, role.Task.Memory = pickOne[int64](d, 4000, 24_000), pickOne[int64](d, 1, 48)<<30
	}
	if gpus == 1 && d.oneIn(4) {
		role.Min, role.Count = 1+d.Int31n(2), 3+d.Int31n(2)
	}
	return scheduler.Job{ID: fmt.Sprintf("j%02d", w.submits), Submit: w.submits, Attempt: 1, Queue: queue, User: "ann",
		Priority: pickOne[int32](d, 10, 50, 50, 50, 90), NoPreempt: d.oneIn(14), Roles: []scheduler.Role{role}}
}

// startAtRandom starts the job on random nodes if it fits there, regardless of quotas.
func (d clusterGenerator) startAtRandom(w *simulatedCluster, job scheduler.Job) {
	role := job.Roles[0]
	p := scheduler.Placement{JobID: job.ID, Counts: []int32{role.Count}}
	taken, tasksOn := map[string]bool{}, map[string]int64{}
	for range role.Count {
		n := pickOne(d, w.nodes...)
		task := scheduler.TaskPlacement{NodeID: n.ID}
		for _, dev := range n.Devices {
			if dev.ShareFree == 1000 && !taken[dev.ID] && len(task.Devices) < int(role.Task.GPUs) {
				taken[dev.ID] = true
				task.Devices = append(task.Devices, scheduler.DeviceGrant{DeviceID: dev.ID, Share: 1000, Memory: dev.Memory, Model: dev.Model})
			}
		}
		tasksOn[n.ID]++
		reserved := slices.ContainsFunc(w.reservations, func(r scheduler.Reservation) bool {
			return r.StartMS == 1 && r.NodeIDs[0] == n.ID && !isInQueue(job.Queue, r.Queue)
		})
		full := tasksOn[n.ID]*role.Task.CPU > n.CPUFree || tasksOn[n.ID]*role.Task.Memory > n.MemFree
		if reserved || full || len(task.Devices) < int(role.Task.GPUs) {
			return
		}
		p.Tasks = append(p.Tasks, task)
	}
	w.pending = append(w.pending, job)
	w.startAttempt(p)
}

func describeSnapshot(s scheduler.Snapshot) string {
	var b strings.Builder
	for _, n := range s.Nodes {
		fmt.Fprintf(&b, "node %s: %d %s\n", n.ID, len(n.Devices), n.Devices[0].Model)
	}
	for _, q := range s.Queues {
		fmt.Fprintf(&b, "queue %s: %v\n", q.Name, q.Limits)
	}
	describe := func(j *scheduler.Job) {
		r := j.Roles[0]
		fmt.Fprintf(&b, "%s queue=%s prio=%d nopreempt=%v w:%d..%d,gpus=%d,cpu=%d,mem=%d,model=%s",
			j.ID, j.Queue, j.Priority, j.NoPreempt, r.Min, r.Count, r.Task.GPUs, r.Task.CPU/1000, r.Task.Memory>>30, r.Task.Model)
	}
	for _, run := range s.Running {
		describe(run.Job)
		for _, slot := range run.Slots {
			fmt.Fprintf(&b, " @%s", slot.NodeID)
		}
		fmt.Fprintf(&b, " for %d min\n", (s.NowMS-run.StartedMS)/minute)
	}
	for _, j := range s.Pending {
		describe(&j)
		fmt.Fprintf(&b, " where=%v claim=%s\n", j.Where, formatClaim(j.Claim))
	}
	fmt.Fprintf(&b, "reservations: %v", s.Reservations)
	return b.String()
}
