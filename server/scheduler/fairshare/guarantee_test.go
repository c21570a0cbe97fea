package fairshare_test

import (
	"testing"

	"llmos/server/scheduler/fairshare"
)

// TestGuaranteedCapacityIsProtectedFromBorrowers checks that a queue's guaranteed capacity is
// protected from other queues, and from the queue's own jobs that would need to borrow.
func TestGuaranteedCapacityIsProtectedFromBorrowers(t *testing.T) {
	tree := newTwoTeamTree() // Each of the two teams is guaranteed 8 of the organization's 16 GPUs.
	a, b, free := tree.LeafIndex("org/a"), tree.LeafIndex("org/b"), tree.LeafIndex("free")
	four := gpuDemand(4)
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
		if got := own.ProtectsFrom(c.attempt, false, own.NewPreemptor(c.leaf, c.demand, c.priority, 0)); got != c.want {
			t.Errorf("%s: ProtectsFrom() = %v, want %v", c.name, got, c.want)
		}
	}
	if !own.IsFullyProtected(small, free) || own.IsFullyProtected(wide, b) || own.IsFullyProtected(guest, a) {
		t.Error("IsFullyProtected() is wrong, want true only for an attempt within another queue's guarantee")
	}

	elastic := tree.ComputeGuarantees([]fairshare.Attempt{{Leaf: a, Demand: gpuDemand(12), MinDemand: &four}})
	other := elastic.NewPreemptor(b, gpuDemand(4), 90, 0)
	if !elastic.ProtectsFrom(0, false, other) || elastic.ProtectsFrom(0, true, other) || elastic.IsFullyProtected(0, b) {
		t.Error("the elastic attempt over its guarantee has the wrong protection, want it shrinkable but not stoppable")
	}
}

// TestResourceWithoutQuotaIsNotCountedAsBorrowed checks that a queue with only a GPU quota does not
// count as borrowing the CPUs that its jobs use.
func TestResourceWithoutQuotaIsNotCountedAsBorrowed(t *testing.T) {
	tree := fairshare.NewQueueTree([]fairshare.Queue{
		{Name: "a", Weight: 1, Limits: gpuQuota(4, -1, -1)},
		{Name: "b", Weight: 1, Limits: gpuQuota(4, -1, -1)},
	}, nil, fairshare.Demand{Share: 8000, CPU: 64_000})
	a, b := tree.LeafIndex("a"), tree.LeafIndex("b")
	tree.AddAttempt(a, "u", fairshare.Demand{Share: 4000, CPU: 32_000})
	if tree.CanReclaim(b, a, fairshare.Demand{Share: 1000, CPU: 1000}) {
		t.Error("CanReclaim(b, a) = true although a is within its GPU quota, want false")
	}
	tree.AddAttempt(a, "u", fairshare.Demand{Share: 1000, CPU: 1000})
	if !tree.CanReclaim(b, a, fairshare.Demand{Share: 1000, CPU: 1000}) {
		t.Error("CanReclaim(b, a) = false although a borrows a GPU, want true")
	}
}
