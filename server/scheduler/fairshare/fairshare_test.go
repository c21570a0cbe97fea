package fairshare_test

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/fairshare"
)

func gpuDemand(n int64) fairshare.Demand { return fairshare.Demand{Share: n * 1000} }

func gpuQuota(nominal, borrow, lend int64) []fairshare.QuotaLimit {
	return []fairshare.QuotaLimit{{Resource: "gpu", Nominal: nominal * 1000, Borrow: borrow * 1000, Lend: lend * 1000}}
}

// newTwoTeamTree returns a queue tree for a cluster of 20 GPUs, in which two teams share their
// organization's quota of 16.
func newTwoTeamTree() *fairshare.QueueTree {
	return fairshare.NewQueueTree([]fairshare.Queue{
		{Name: "org/a", Parent: "org", Weight: 1, Limits: gpuQuota(8, -1, -1)},
		{Name: "org/b", Parent: "org", Weight: 1, Limits: gpuQuota(8, 4, 6)},
		{Name: "org", Weight: 1, Limits: gpuQuota(16, 0, -1)},
		{Name: "free", Weight: 2},
	}, nil, gpuDemand(20))
}

func TestCheckQuotaEnforcesBorrowAndLendLimits(t *testing.T) {
	tree := newTwoTeamTree()
	a, b, free := tree.LeafIndex("org/a"), tree.LeafIndex("org/b"), tree.LeafIndex("free")
	for _, step := range []struct {
		leaf      int
		gpus      int64
		noPreempt bool
		why       fairshare.RejectCause
		queue     string
		reclaim   bool
		start     bool
	}{
		{leaf: a, gpus: 8, noPreempt: true, reclaim: true, start: true},
		{leaf: a, gpus: 1, noPreempt: true, why: fairshare.CauseGuarantee, queue: "org/a", reclaim: true}, // The organization is within its quota.
		{leaf: a, gpus: 6, reclaim: true, start: true},                                                    // Queue a borrows what b lends.
		{leaf: a, gpus: 1, why: fairshare.CauseQuota, queue: "org", reclaim: true},                        // Queue b never lends 2 of its GPUs.
		{leaf: b, gpus: 2, reclaim: true, start: true},
		{leaf: b, gpus: 1, why: fairshare.CauseLent, queue: "org", reclaim: true},
		{leaf: b, gpus: 11, why: fairshare.CauseQuota, queue: "org/b"},
		{leaf: free, gpus: 4, start: true},
		{leaf: free, gpus: 1}, // The quota check does not consider free capacity.
	} {
		v := tree.CheckQuota(step.leaf, "u", gpuDemand(step.gpus), step.noPreempt)
		if v.OK != (step.why == fairshare.CauseNone) || v.Cause != step.why || v.Queue != step.queue || v.WithinGuarantee != step.reclaim {
			t.Errorf("CheckQuota() = %+v, want the cause, queue and guarantee of step %+v", v, step)
		}
		if step.start {
			tree.AddAttempt(step.leaf, "u", gpuDemand(step.gpus))
		}
	}
	if got, want := tree.GuaranteedAt(b, gpuDemand(4)), tree.ReclaimLevel(b, a); got != want {
		t.Errorf("GuaranteedAt(b) = %b, want only %b: b has unused quota, but its organization has none", got, want)
	}
	for _, leaf := range []int{a, free} {
		if got := tree.GuaranteedAt(leaf, gpuDemand(1)); got != 0 {
			t.Errorf("GuaranteedAt(%d) = %b for a queue without unused quota, want 0", leaf, got)
		}
	}
}

func TestCheckQuotaEnforcesRunningAndPerUserLimits(t *testing.T) {
	tree := fairshare.NewQueueTree([]fairshare.Queue{{Name: "q", Weight: 1, MaxRunning: 3, MaxUserRunning: 2, MaxUserShare: 3000}}, nil, gpuDemand(100))
	q := tree.LeafIndex("q")
	tree.AddAttempt(q, "ann", gpuDemand(2))
	if v := tree.CheckQuota(q, "ann", gpuDemand(2), false); v.Cause != fairshare.CauseUserShare || v.Used != 2000 || v.Limit != 3000 {
		t.Errorf("CheckQuota() over the user's GPU limit = %+v, want CauseUserShare with 2000 of 3000 used", v)
	}
	tree.AddAttempt(q, "ann", gpuDemand(1))
	if v := tree.CheckQuota(q, "ann", fairshare.Demand{CPU: 1}, false); v.Cause != fairshare.CauseUserRunning {
		t.Errorf("CheckQuota() over the user's job limit = %+v, want CauseUserRunning", v)
	}
	if v := tree.CheckQuota(q, "bob", gpuDemand(3), false); !v.OK {
		t.Errorf("CheckQuota() for another user = %+v, want OK", v)
	}
	tree.AddAttempt(q, "bob", gpuDemand(1))
	if v := tree.CheckQuota(q, "bob", gpuDemand(1), false); v.Cause != fairshare.CauseRunning || v.Limit != 3 {
		t.Errorf("CheckQuota() over the queue's job limit = %+v, want CauseRunning with limit 3", v)
	}
	tree.RemoveAttempt(q, "ann", gpuDemand(1))
	if v := tree.CheckQuota(q, "bob", gpuDemand(1), false); !v.OK {
		t.Errorf("CheckQuota() after an attempt ended = %+v, want OK", v)
	}
}

func orderJobs(tree *fairshare.QueueTree, items []fairshare.PendingJob, place func(i int) bool) []int {
	var got []int
	o := tree.NewJobOrder(items)
	for {
		i, ok := o.Next()
		if !ok {
			return got
		}
		got = append(got, i)
		if place(i) {
			o.RecordPlacement(i, items[i].Demand)
		}
	}
}

func alwaysPlace(int) bool { return true }

func TestJobsAreOrderedByPriorityThenFairShare(t *testing.T) {
	tree := fairshare.NewQueueTree([]fairshare.Queue{{Name: "a", Weight: 1}, {Name: "b", Weight: 2}}, nil, gpuDemand(60))
	a, b := tree.LeafIndex("a"), tree.LeafIndex("b")
	var items []fairshare.PendingJob
	for range 4 {
		items = append(items, fairshare.PendingJob{Leaf: a, User: "ann", Priority: 50, Demand: gpuDemand(2)})
	}
	for range 6 {
		items = append(items, fairshare.PendingJob{Leaf: b, User: "bob", Priority: 50, Demand: gpuDemand(2)})
	}
	items = append(items, fairshare.PendingJob{Leaf: a, User: "zoe", Priority: 90, Demand: gpuDemand(30)}) // This job has index 10 in items.
	items = append(items, fairshare.PendingJob{Leaf: b, User: "eve", Priority: 50, Demand: gpuDemand(1)})  // This job has index 11 in items.
	got := orderJobs(tree, items, alwaysPlace)
	// The high-priority job goes first. Then only queue b runs, eve before bob, until its weighted
	// share reaches queue a's 30 GPUs.
	if want := []int{10, 11, 4, 5, 6, 7, 8, 9, 0, 1, 2, 3}; !slices.Equal(got, want) {
		t.Errorf("job order by priority and fair share = %v, want %v", got, want)
	}
}

func TestJobsWithinGuaranteedQuotaAreOrderedFirst(t *testing.T) {
	tree := fairshare.NewQueueTree([]fairshare.Queue{{Name: "a", Weight: 100}, {Name: "b", Weight: 1, Limits: gpuQuota(8, -1, -1)}}, nil, gpuDemand(16))
	a, b := tree.LeafIndex("a"), tree.LeafIndex("b")
	items := []fairshare.PendingJob{{Leaf: a, Demand: gpuDemand(4)}, {Leaf: b, Demand: gpuDemand(4)}, {Leaf: b, Demand: gpuDemand(4)}, {Leaf: b, Demand: gpuDemand(4)}}
	if got, want := orderJobs(tree, items, alwaysPlace), []int{1, 2, 0, 3}; !slices.Equal(got, want) {
		t.Errorf("job order with a guaranteed quota = %v, want %v", got, want)
	}
}

func TestPastUsageMovesUsersJobsBackInQueue(t *testing.T) {
	tree := fairshare.NewQueueTree([]fairshare.Queue{{Name: "q", Weight: 1}}, []fairshare.PastUsage{{Queue: "q", User: "ann", Fraction: 0.5}}, gpuDemand(10))
	q := tree.LeafIndex("q")
	items := []fairshare.PendingJob{{Leaf: q, User: "ann", Demand: gpuDemand(1)}, {Leaf: q, User: "bob", Demand: gpuDemand(1)}, {Leaf: q, User: "bob", Demand: gpuDemand(1)}}
	if got, want := orderJobs(tree, items, alwaysPlace), []int{1, 2, 0}; !slices.Equal(got, want) {
		t.Errorf("job order with past usage = %v, want %v", got, want)
	}
}

// drawQueueTree generates a two-level queue tree in which the children's guarantees sum to their
// parent's.
func drawQueueTree(t *rapid.T) (_ []fairshare.Queue, leafQueues []string) {
	var queues []fairshare.Queue
	var leaves []string
	for o := range rapid.IntRange(1, 3).Draw(t, "orgs") {
		org := fmt.Sprintf("org%d", o)
		sum := int64(0)
		for q := range rapid.IntRange(1, 3).Draw(t, "teams") {
			nominal := rapid.Int64Range(0, 6).Draw(t, "nominal")
			sum += nominal
			name := fmt.Sprintf("%s/team%d", org, q)
			leaves = append(leaves, name)
			queues = append(queues, fairshare.Queue{Name: name, Parent: org, Weight: float64(rapid.IntRange(1, 3).Draw(t, "weight")),
				Limits: gpuQuota(nominal, rapid.Int64Range(-1, 4).Draw(t, "borrow"), rapid.Int64Range(-1, 4).Draw(t, "lend"))})
		}
		queues = append(queues, fairshare.Queue{Name: org, Weight: 1, Limits: gpuQuota(sum, rapid.Int64Range(-1, 6).Draw(t, "org borrow"), -1)})
	}
	return queues, leaves
}

// TestAdmittedJobsNeverExceedQuotaPlusBorrowing admits random jobs through CheckQuota. No queue may
// exceed its quota plus its borrowing limit, and a queue that lends nothing must always get its
// guarantee.
func TestAdmittedJobsNeverExceedQuotaPlusBorrowing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		queues, leaves := drawQueueTree(t)
		tree := fairshare.NewQueueTree(queues, nil, gpuDemand(1000))
		used := map[string]int64{}
		for range rapid.IntRange(1, 40).Draw(t, "jobs") {
			name := rapid.SampledFrom(leaves).Draw(t, "leaf")
			d := rapid.Int64Range(1, 4).Draw(t, "gpus")
			if tree.CheckQuota(tree.LeafIndex(name), "u", gpuDemand(d), false).OK {
				tree.AddAttempt(tree.LeafIndex(name), "u", gpuDemand(d))
				used[name] += d
				used[name[:4]] += d
			}
		}
		for _, q := range queues {
			l := q.Limits[0]
			if held := used[q.Name] * 1000; l.Borrow >= 0 && held > l.Nominal+l.Borrow {
				t.Fatalf("queue %s uses %d, want at most its quota %d plus its borrowing limit %d", q.Name, held, l.Nominal, l.Borrow)
			}
			if l.Lend == 0 && q.Parent != "" && used[q.Name]*1000 < l.Nominal {
				if v := tree.CheckQuota(tree.LeafIndex(q.Name), "u", gpuDemand(1), false); !v.OK {
					t.Fatalf("queue %s lends nothing and uses %d of %d, but CheckQuota() = %+v, want OK", q.Name, used[q.Name]*1000, l.Nominal, v)
				}
			}
		}
	})
}

// TestQueueSharesAreProportionalToWeights checks that queues without limits get GPUs in proportion
// to their weights, to within one job.
func TestQueueSharesAreProportionalToWeights(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(2, 5).Draw(t, "queues")
		var queues []fairshare.Queue
		for i := range n {
			queues = append(queues, fairshare.Queue{Name: fmt.Sprint("q", i), Weight: float64(rapid.IntRange(1, 4).Draw(t, "weight"))})
		}
		tree := fairshare.NewQueueTree(queues, nil, gpuDemand(100))
		var items []fairshare.PendingJob
		for _, q := range queues {
			for range 100 {
				items = append(items, fairshare.PendingJob{Leaf: tree.LeafIndex(q.Name), Demand: gpuDemand(1)})
			}
		}
		left := 100
		orderJobs(tree, items, func(int) bool { left--; return left >= 0 })
		low, high := 1e9, 0.0
		for i, q := range queues {
			now, _ := tree.CurrentAndPastShare(tree.LeafIndex(q.Name))
			low, high = min(low, (now+0.01)/queues[i].Weight), max(high, now/queues[i].Weight)
		}
		if high > low+1e-9 {
			t.Fatalf("one queue's weighted share with one more job = %.4f, want at least the highest weighted share %.4f", low, high)
		}
	})
}

func BenchmarkOrder10000(b *testing.B) {
	var queues []fairshare.Queue
	for i := range 30 {
		queues = append(queues, fairshare.Queue{Name: fmt.Sprint("q", i), Weight: 1, Limits: gpuQuota(20, 100, -1)})
	}
	for b.Loop() {
		tree := fairshare.NewQueueTree(queues, nil, gpuDemand(600))
		items := make([]fairshare.PendingJob, 10_000)
		for i := range items {
			items[i] = fairshare.PendingJob{Leaf: tree.LeafIndex(fmt.Sprint("q", i%30)), User: fmt.Sprint("u", i%500), Demand: gpuDemand(1)}
		}
		orderJobs(tree, items, func(i int) bool { return tree.CheckQuota(items[i].Leaf, items[i].User, items[i].Demand, false).OK })
	}
}
