package content

import (
	"testing"
	"time"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// rejectAsUnknown simulates servers that reject ref as unknown and then omit ref from the holdings
// list.
func (r *managerHarness) rejectAsUnknown(ref checkpoint.Ref) {
	r.manager.ReportStored(ref)
	r.manager.MarkAcked(r.sent, refToProto(ref))
	r.sent = nil
	r.manager.SetWantedHoldings(&pb.Holdings{})
}

func TestQuarantinedContentIsKeptAcrossRestartUntilItExpires(t *testing.T) {
	r := newManagerHarness(t)
	ref := addCheckpointToStore(t, r.manager.Store, testCheckpointKey, "weights")
	r.rejectAsUnknown(ref)
	v, err := NewManager(ManagerOptions{Dir: r.manager.dir, Report: func(*pb.CheckpointReport) {}, Log: discardLogger})
	if err != nil {
		t.Fatal(err)
	}
	if v.expireQuarantine(); len(v.Store.Refs()) != 0 || len(v.quarantine.Refs()) != 1 || !v.Store.Has(ref.Digest) {
		t.Fatalf("the store has %v and the quarantine has %v after a restart, want 1 reference, only in the quarantine",
			v.Store.Refs(), v.quarantine.Refs())
	}
	v.now = func() time.Time { return time.Now().Add(quarantineRetention) }
	if v.expireQuarantine(); len(v.quarantine.Refs()) != 0 || v.Store.Has(ref.Digest) {
		t.Error("expireQuarantine() kept expired content, want it deleted")
	}
}

func TestInMemoryCheckpointUnknownToServersIsQuarantinedOnDisk(t *testing.T) {
	r := newManagerHarness(t)
	v := r.manager
	store, release, err := v.memory.AcquireStore(testCheckpointKey.Job)
	if err != nil {
		t.Skip("this host has no memory tier: ", err)
	}
	store.Reserve = 0
	ref := addCheckpointToStore(t, store, testCheckpointKey, "weights")
	release()
	r.rejectAsUnknown(ref)
	v.collectMemoryGarbage(t.Context())
	v.collectGarbage()
	if len(v.memory.Refs())+len(v.Store.Refs()) != 0 || len(v.quarantine.Refs()) != 1 || !v.Store.Has(ref.Digest) {
		t.Errorf("memory has %v, the disk has %v and the quarantine has %v; want 1 reference, only in the quarantine",
			v.memory.Refs(), v.Store.Refs(), v.quarantine.Refs())
	}
	v.memory.CollectGarbage()
}

func TestContentLeavesQuarantineOnceServersRecordIt(t *testing.T) {
	r := newManagerHarness(t)
	ref := addCheckpointToStore(t, r.manager.Store, testCheckpointKey, "weights")
	r.rejectAsUnknown(ref)
	r.manager.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Held: true, Checkpoint: &pb.Checkpoint{Artifact: "model", Epoch: 1, ManifestSha256: ref.Digest[:]}}}})
	if len(r.manager.quarantine.Refs()) != 0 || !r.manager.Store.Has(ref.Digest) {
		t.Errorf("the quarantine has %v after the servers recorded the content, want it moved to the store", r.manager.quarantine.Refs())
	}
}

func TestReconnectedAgentReportsUnknownContentBeforeDeletingIt(t *testing.T) {
	r := newManagerHarness(t)
	ref := addCheckpointToStore(t, r.manager.Store, testCheckpointKey, "weights")
	r.manager.ReportStored(ref)
	r.takeReports()
	r.manager.ReportUnlisted(&pb.Holdings{})
	r.manager.SetWantedHoldings(&pb.Holdings{})
	if len(r.sent) != 1 || !r.manager.Store.Has(ref.Digest) {
		t.Errorf("the node reported %v and stores %v, want 1 report and the content kept", r.sent, r.manager.Store.Refs())
	}
}

func TestQuarantineKeepsNewestCheckpointsOfEachRank(t *testing.T) {
	r := newManagerHarness(t)
	for step := range int64(maxQuarantinedSteps + 2) {
		r.rejectAsUnknown(addCheckpointToStore(t, r.manager.Store, checkpoint.Key{Job: "j-1", Epoch: 1, Step: step}, "weights"))
	}
	r.manager.expireQuarantine()
	if refs := r.manager.quarantine.Refs(); len(refs) != maxQuarantinedSteps || refs[0].Step != maxQuarantinedSteps+1 {
		t.Errorf("the quarantine has %v, want the newest %d steps", refs, maxQuarantinedSteps)
	}
}

func TestReconnectedAgentReportsQuarantinedContent(t *testing.T) {
	r := newManagerHarness(t)
	ref := addCheckpointToStore(t, r.manager.Store, testCheckpointKey, "weights")
	r.rejectAsUnknown(ref)
	r.manager.ReportUnlisted(&pb.Holdings{})
	if sent := r.takeReports(); len(sent) != 1 || KeyFromProto(sent[0].Checkpoint) != testCheckpointKey {
		t.Fatalf("the node reported %v, want the quarantined checkpoint", sent)
	}
	r.manager.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Held: true, Checkpoint: refToProto(ref)}}})
	if len(r.manager.quarantine.Refs()) != 0 || !r.manager.isOnDisk(ref) {
		t.Errorf("the store has %v and the quarantine has %v after adoption, want the checkpoint only in the store",
			r.manager.Store.Refs(), r.manager.quarantine.Refs())
	}
}
