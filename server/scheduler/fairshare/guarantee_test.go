package fairshare_test

import (
	"testing"

	"llmos/server/scheduler/fairshare"
)

// TestGuaranteedCapacityIsProtectedFromBorrowers checks that a queue's guaranteed capacity is
// protected from other queues, and from the queue's own jobs that would need to borrow.
func TestGuaranteedCapacityIsProtectedFromBorrowers(t *testing.T) {
	tree := cohort() // Each of the two teams is guaranteed 8 of the organization's 16 GPUs.
	a, b, free := tree.LeafIndex("org/a"), tree.LeafIndex("org/b"), tree.LeafIndex("free")
	four := gpus(4)
	own := tree.ComputeGuarantees([]fairshare.Attempt{
		{Leaf: a, Priority: 10, Demand: gpus(6)},
		{Leaf: a, Priority: 90, Demand: gpus(9)}, // This attempt exceeds a's guarantee, so it borrows despite its priority.
		{Leaf: b, Priority: 50, Demand: gpus(4), PreemptionCost: 1},
		{Leaf: b, Priority: 50, Demand: gpus(4), PreemptionCost: 2},
		{Leaf: b, Priority: 50, Demand: gpus(4), PreemptionCost: 3},
		{Leaf: free, Priority: 50, Demand: gpus(1)},
		{Priority: 99, Demand: gpus(8)}, // This attempt is being stopped.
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
		{"another queue's job", small, free, 90, gpus(1), true},
		{"a job of the queue that fits beside nothing", small, a, 90, gpus(16), true},
		{"a job of the queue that ranks higher and fits", small, a, 90, gpus(8), false},
		{"what is borrowed from the org is the org's own", wide, free, 90, gpus(1), false},
		{"the cheapest of equals is what is borrowed", cheap, a, 10, gpus(2), false},
		{"the others are not", dearer, a, 99, gpus(2), true},
		{"nor is the dearest", dearest, free, 99, gpus(2), true},
		{"a queue without a quota has no own", guest, a, 10, gpus(2), false},
	} {
		if got := own.ProtectsFrom(c.attempt, false, own.NewPreemptor(c.leaf, c.demand, c.priority, 0)); got != c.want {
			t.Errorf("%s: kept is %v", c.name, got)
		}
	}
	if !own.IsFullyProtected(small, free) || own.IsFullyProtected(wide, b) || own.IsFullyProtected(guest, a) {
		t.Error("secure is who is another queue's own")
	}

	elastic := tree.ComputeGuarantees([]fairshare.Attempt{{Leaf: a, Demand: gpus(12), MinDemand: &four}})
	other := elastic.NewPreemptor(b, gpus(4), 90, 0)
	if !elastic.ProtectsFrom(0, false, other) || elastic.ProtectsFrom(0, true, other) || elastic.IsFullyProtected(0, b) {
		t.Error("an elastic attempt that would fit with fewer tasks gives back the rest, and goes on")
	}
}

// TestResourceWithoutQuotaIsNotCountedAsBorrowed checks that a queue with only a GPU quota does not
// count as borrowing the CPUs that its jobs use.
func TestResourceWithoutQuotaIsNotCountedAsBorrowed(t *testing.T) {
	tree := fairshare.NewQueueTree([]fairshare.Queue{
		{Name: "a", Weight: 1, Limits: limit(4, -1, -1)},
		{Name: "b", Weight: 1, Limits: limit(4, -1, -1)},
	}, nil, fairshare.Demand{Share: 8000, CPU: 64_000})
	a, b := tree.LeafIndex("a"), tree.LeafIndex("b")
	tree.AddAttempt(a, "u", fairshare.Demand{Share: 4000, CPU: 32_000})
	if tree.CanReclaim(b, a, fairshare.Demand{Share: 1000, CPU: 1000}) {
		t.Error("b takes from a, which holds its quota of devices")
	}
	tree.AddAttempt(a, "u", fairshare.Demand{Share: 1000, CPU: 1000})
	if !tree.CanReclaim(b, a, fairshare.Demand{Share: 1000, CPU: 1000}) {
		t.Error("b may not take back what a borrows")
	}
}
