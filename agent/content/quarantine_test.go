package content

import (
	"testing"
	"time"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// refuse simulates servers that reject ref as unknown and then omit ref from the holdings list.
func (r *rig) refuse(ref checkpoint.Ref) {
	r.vault.reportStored(ref)
	r.vault.MarkAcked(r.sent, refToProto(ref))
	r.sent = nil
	r.vault.SetWantedHoldings(&pb.Holdings{})
}

func TestQuarantinedContentIsKeptAcrossRestartUntilItExpires(t *testing.T) {
	r := newRig(t)
	ref := takeInto(t, r.vault.Store, oneKey, "weights")
	r.refuse(ref)
	v, err := NewManager(ManagerOptions{Dir: r.vault.dir, Report: func(*pb.CheckpointReport) {}, Log: quiet})
	if err != nil {
		t.Fatal(err)
	}
	if v.expireQuarantine(); len(v.Store.Refs()) != 0 || len(v.quarantine.Refs()) != 1 || !v.Store.Has(ref.Digest) {
		t.Fatalf("the store has %v, and the quarantine has %v", v.Store.Refs(), v.quarantine.Refs())
	}
	v.now = func() time.Time { return time.Now().Add(quarantineRetention) }
	if v.expireQuarantine(); len(v.quarantine.Refs()) != 0 || v.Store.Has(ref.Digest) {
		t.Error("expired content was not deleted")
	}
}

func TestInMemoryCheckpointUnknownToServersIsQuarantinedOnDisk(t *testing.T) {
	r := newRig(t)
	v := r.vault
	store, release, err := v.memory.AcquireStore(oneKey.Job)
	if err != nil {
		t.Skip("this host has no memory tier: ", err)
	}
	store.Reserve = 0
	ref := takeInto(t, store, oneKey, "weights")
	release()
	r.refuse(ref)
	v.collectMemoryGarbage(t.Context())
	v.collectGarbage()
	if len(v.memory.Refs())+len(v.Store.Refs()) != 0 || len(v.quarantine.Refs()) != 1 || !v.Store.Has(ref.Digest) {
		t.Errorf("memory has %v, the disk has %v, and the quarantine has %v", v.memory.Refs(), v.Store.Refs(), v.quarantine.Refs())
	}
	v.memory.CollectGarbage()
}

func TestContentLeavesQuarantineOnceServersRecordIt(t *testing.T) {
	r := newRig(t)
	ref := takeInto(t, r.vault.Store, oneKey, "weights")
	r.refuse(ref)
	r.vault.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Held: true, Checkpoint: &pb.Checkpoint{Artifact: "model", Epoch: 1, ManifestSha256: ref.Digest[:]}}}})
	if len(r.vault.quarantine.Refs()) != 0 || !r.vault.Store.Has(ref.Digest) {
		t.Errorf("the quarantine has %v", r.vault.quarantine.Refs())
	}
}

func TestReconnectedAgentReportsUnknownContentBeforeDeletingIt(t *testing.T) {
	r := newRig(t)
	ref := takeInto(t, r.vault.Store, oneKey, "weights")
	r.vault.reportStored(ref)
	r.said()
	r.vault.ReportUnlisted(&pb.Holdings{})
	r.vault.SetWantedHoldings(&pb.Holdings{})
	if len(r.sent) != 1 || !r.vault.Store.Has(ref.Digest) {
		t.Errorf("the node reported %v and has %v", r.sent, r.vault.Store.Refs())
	}
}

func TestQuarantineKeepsNewestCheckpointsOfEachRank(t *testing.T) {
	r := newRig(t)
	for step := range int64(maxQuarantinedSteps + 2) {
		r.refuse(takeInto(t, r.vault.Store, checkpoint.Key{Job: "j-1", Epoch: 1, Step: step}, "weights"))
	}
	r.vault.expireQuarantine()
	if refs := r.vault.quarantine.Refs(); len(refs) != maxQuarantinedSteps || refs[0].Step != maxQuarantinedSteps+1 {
		t.Errorf("the quarantine has %v", refs)
	}
}

func TestReconnectedAgentReportsQuarantinedContent(t *testing.T) {
	r := newRig(t)
	ref := takeInto(t, r.vault.Store, oneKey, "weights")
	r.refuse(ref)
	r.vault.ReportUnlisted(&pb.Holdings{})
	if sent := r.said(); len(sent) != 1 || KeyFromProto(sent[0].Checkpoint) != oneKey {
		t.Fatalf("the node reported %v, want the quarantined checkpoint", sent)
	}
	r.vault.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Held: true, Checkpoint: refToProto(ref)}}})
	if len(r.vault.quarantine.Refs()) != 0 || !r.vault.isOnDisk(ref) {
		t.Errorf("after the adoption, the store has %v and the quarantine has %v", r.vault.Store.Refs(), r.vault.quarantine.Refs())
	}
}
