package fairshare

import "testing"

func TestUserLimitsCoverChildQueues(t *testing.T) {
	gpus := func(n int64) Demand { return Demand{Share: n * 1000} }
	tree := NewQueueTree([]Queue{{Name: "red", MaxUserShare: 4000, MaxUserRunning: 2}, {Name: "red/a", Parent: "red"},
		{Name: "red/b", Parent: "red", MaxUserShare: 8000}, {Name: "blue"}}, nil, gpus(64))
	a, b := tree.LeafIndex("red/a"), tree.LeafIndex("red/b")
	tree.AddAttempt(tree.LeafIndex("blue"), "rita", gpus(8))
	tree.AddAttempt(a, "rita", gpus(3))
	if got := tree.CheckQuota(b, "rita", gpus(2), false); got.Cause != CauseUserShare || got.Queue != "red" || got.Used != 3000 {
		t.Errorf("CheckQuota() for 2 more GPUs in a sibling queue = %+v, want CauseUserShare in queue red with 3000 used", got)
	}
	if got := tree.CheckQuota(b, "ralf", gpus(4), false); !got.OK {
		t.Errorf("CheckQuota() for another user = %+v, want OK", got)
	}
	tree.AddAttempt(b, "rita", gpus(1))
	if got := tree.CheckQuota(a, "rita", Demand{}, false); got.Cause != CauseUserRunning || got.Used != 2 {
		t.Errorf("CheckQuota() for a third job = %+v, want CauseUserRunning with 2 used", got)
	}
}
