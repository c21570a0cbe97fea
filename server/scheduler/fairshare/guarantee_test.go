package fairshare_test

import (
	"slices"
	"testing"

	"llmos/server/scheduler/fairshare"
)

// TestGuaranteedCapacityIsProtectedFromBorrowers checks that a queue's guaranteed capacity is
// protected from other queues, and from the queue's own jobs that would need to borrow.
func TestGuaranteedCapacityIsProtectedFromBorrowers(t *testing.T) {
	tree := newTwoTeamTree() // Each of the two teams is guaranteed 8 of the organization's 16 GPUs.
	a, b, free := tree.LeafIndex("org/a"), tree.LeafIndex("org/b"), tree.LeafIndex("free")
	own := tree.ComputeGuarantees([]fairshare.Attempt{
		{Leaf: a, Priority: 10, Demand: gpuDemand(6)},
		{Leaf: a, Priority: 90, Demand: gpuDemand(9)}, // This attempt exceeds a's guarantee, so it borrows despite its priority.
		{Leaf: b, Priority: 50, Demand: gpuDemand(4), PreemptionCost: 1},
		{Leaf: b, Priority: 50, Demand: gpuDemand(4), PreemptionCost: 2},
		{Leaf: b, Priority: 50, Demand: gpuDemand(4), PreemptionCost: 3},
		{Leaf: free, Priority: 50, Demand: gpuDemand(1)},
		{Priority: 99, Demand: gpuDemand(8)}, // This attempt is being stopped.
	})
	const small, wide, cheap, dearer, dearest, guest = 0, 1, 2, 3, 4, 5
	for _, c := range []struct {
		name     string
		attempt  int
		leaf     int
		priority int32
		demand   fairshare.Demand
		want     bool
	}{
		{"another queue's job", small, free, 90, gpuDemand(1), true},
		{"a job of the queue that fits beside nothing", small, a, 90, gpuDemand(16), true},
		{"a job of the queue that ranks higher and fits", small, a, 90, gpuDemand(8), false},
		{"what is borrowed from the org is the org's own", wide, free, 90, gpuDemand(1), false},
		{"the cheapest of equals is what is borrowed", cheap, a, 10, gpuDemand(2), false},
		{"the others are not", dearer, a, 99, gpuDemand(2), true},
		{"nor is the dearest", dearest, free, 99, gpuDemand(2), true},
		{"a queue without a quota has no own", guest, a, 10, gpuDemand(2), false},
	} {
		ownedAt := own.NewPreemptor(c.leaf, c.priority, 0).OwnedAt(c.demand)
		if got := own.Protects(fairshare.Portion{Attempt: c.attempt}, c.leaf, ownedAt); got != c.want {
			t.Errorf("%s: Protects() = %v, want %v", c.name, got, c.want)
		}
	}

	four := gpuDemand(4)
	elastic := tree.ComputeGuarantees([]fairshare.Attempt{{Leaf: a, Demand: four, Spare: []fairshare.Demand{four, four}}})
	for spare, want := range []bool{true, true, false} {
		if got := elastic.Protects(fairshare.Portion{Spare: spare}, b, fairshare.AllLevels); got != want {
			t.Errorf("Protects(task %d of an elastic attempt) = %v, want %v", spare, got, want)
		}
	}
}

func TestQueueLosesAtMostWhatItBorrows(t *testing.T) {
	tree := fairshare.NewQueueTree([]fairshare.Queue{{Name: "a", Limits: gpuQuota(4, -1, -1)}, {Name: "b"}}, nil, gpuDemand(16))
	for _, c := range []struct {
		lost, kept []int64 // GPUs of each job, by descending priority
		want       bool
	}{
		{[]int64{1}, []int64{3}, false},
		{[]int64{1}, []int64{1, 1, 1, 1}, true},
		{[]int64{1, 1}, []int64{1, 1, 1}, false},
		{[]int64{4}, []int64{1}, false},
		{[]int64{3}, []int64{3}, true},
		{[]int64{6}, nil, true},
		{[]int64{1, 1, 3}, []int64{3}, false}, // A victim would fit back in the quota.
	} {
		var attempts []fairshare.Attempt
		for i, gpus := range slices.Concat(c.lost, c.kept) {
			d := fairshare.Demand{Share: 1000 * gpus, CPU: 8000} // CPUs without a quota are not borrowed.
			attempts = append(attempts, fairshare.Attempt{Leaf: tree.LeafIndex("a"), Demand: d, Priority: int32(-i)})
		}
		g := tree.ComputeGuarantees(attempts)
		var losses []fairshare.Loss
		for i := range c.lost {
			losses = append(losses, g.NewLoss(i, attempts[i].Demand))
		}
		if got := g.AllowsLosses(tree.LeafIndex("b"), losses); got != c.want {
			t.Errorf("AllowsLosses(%v, keeping %v) = %v with a quota of 4, want %v", c.lost, c.kept, got, c.want)
		}
	}
}
