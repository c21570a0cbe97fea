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

// makeSurplusEvictable unpins a surplus replica so that it can be evicted when disk space is
// needed. An eviction is reported when the servers next list the replica.
func (mgr *Manager) makeSurplusEvictable(holding *pb.Holding, d checkpoint.Digest) {
	mgr.Store.RemoveRefKeepContent(KeyFromProto(holding.GetCheckpoint()))
	if !mgr.Store.Has(d) {
		mgr.reportMissing(holding.GetCheckpoint(), d, "the replica was evicted to free disk space, because other replicas exist")
	}
}

// updateOrigin stores the provenance and the proof that the servers list for a copy on disk, if the
// provenance has changed or the copy has no proof.
func (mgr *Manager) updateOrigin(ref checkpoint.Ref, holding *pb.Holding) {
	c := holding.GetCheckpoint()
	listed := provenanceFromProto(c.GetProvenance())
	hasChanged := listed.Generation != 0 && listed != ref.Provenance
	gainsProof := ref.Proof == "" && len(c.GetProof()) > 0
	if !hasChanged && !gainsProof || !mgr.isOnDisk(ref) {
		return
	}
	if err := mgr.Store.PutRef(refFromProto(c, ref.Digest)); err != nil {
		mgr.log.Warn("failed to record the origin of stored content", "content", ref.Key, "error", err)
	}
}
