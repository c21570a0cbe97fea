package content

import (
	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// linkHeldArtifacts adds a Ref for each artifact version that the servers list as held here. Task
// outputs and uploads get their version numbers only on the servers. It must run before unwanted
// content is dropped.
func (mgr *Manager) linkHeldArtifacts(all []*pb.Holding) {
	for _, holding := range all {
		c := holding.GetCheckpoint()
		d, err := checkpoint.ParseDigest(c.GetManifestSha256())
		if err != nil || c.GetArtifact() == "" || !holding.GetHeld() || holding.GetSpare() {
			continue
		}
		if ref, present := mgr.Store.Ref(KeyFromProto(c)); present && ref.Digest == d || !mgr.Store.Has(d) {
			continue
		}
		ref := refFromProto(c, d)
		if err := mgr.putRef(ref); err != nil {
			mgr.log.Warn("failed to record an artifact version in the local store", "artifact", ref.Key, "error", err)
			continue
		}
		mgr.acks.markAcked(ref.Key) // the key came from the servers
	}
}

// makeSpareEvictable unpins a spare replica so that it can be evicted when disk space is needed. An
// eviction is reported when the servers next list the replica.
func (mgr *Manager) makeSpareEvictable(holding *pb.Holding, d checkpoint.Digest) {
	mgr.Store.RemoveRefKeepContent(KeyFromProto(holding.GetCheckpoint()))
	if !mgr.Store.Has(d) {
		mgr.reportMissing(holding.GetCheckpoint(), d, "the replica was evicted to free disk space, because other replicas exist")
	}
}

// updateProvenance stores the provenance that the servers list for an artifact version, if the
// provenance has changed.
func (mgr *Manager) updateProvenance(ref checkpoint.Ref, holding *pb.Holding) {
	listed := provenanceFromProto(holding.GetCheckpoint().GetProvenance())
	if listed.Generation == 0 || listed == ref.Provenance {
		return
	}
	ref.Provenance = listed
	if err := mgr.Store.PutRef(ref); err != nil {
		mgr.log.Warn("failed to record the owner of an artifact version", "artifact", ref.Key, "error", err)
	}
}
