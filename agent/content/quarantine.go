package content

import (
	"context"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// maxListedQuarantine is the maximum number of entries in a ListQuarantine response.
const maxListedQuarantine = 5000

// addToQuarantine keeps ref's content on disk for quarantineRetention. The caller must keep ref if
// the result is an error.
func (mgr *Manager) addToQuarantine(ctx context.Context, ref checkpoint.Ref) (err error) {
	if from := mgr.memory.FindStoreWith(ref.Digest); from != nil && !mgr.Store.Has(ref.Digest) {
		err = mgr.Store.CopyFrom(ctx, from, ref) // the next collection drops the Ref that CopyFrom adds
	}
	if err == nil {
		err = mgr.quarantine.Add(checkpoint.QuarantinedRef{Ref: ref, ExpiresMS: mgr.now().Add(quarantineRetention).UnixMilli()})
	}
	if err != nil {
		mgr.log.Warn("failed to quarantine content; the content stays in the store", "content", ref.Key, "error", err)
		return err
	}
	mgr.log.Warn("content quarantined because the servers have no record of it; to list quarantined content, run: llmos data quarantine", "content", ref.Key, "bytes", ref.Size)
	return nil
}

// reportQuarantined reports the quarantined checkpoints and artifact versions again, because a
// cluster that was restored from another backup may adopt them. The content stays in the quarantine
// with its expiry until the servers record it.
func (mgr *Manager) reportQuarantined() {
	for _, r := range mgr.quarantine.Refs() {
		_, onDisk := mgr.Store.Ref(r.Key)
		_, inMemory := mgr.memory.Ref(r.Key)
		if !isTaskOutput(r.Key) && !onDisk && !inMemory && mgr.Store.PutRef(r.Ref) == nil {
			mgr.ReportStored(r.Ref)
		}
	}
}

// expireQuarantine deletes the quarantined content that has expired.
func (mgr *Manager) expireQuarantine() {
	for _, ref := range ExpiredRefs(mgr.quarantine.Refs(), mgr.now().UnixMilli()) {
		mgr.log.Info("quarantined content expired", "content", ref.Key, "bytes", ref.Size)
		mgr.quarantine.Remove(ref)
	}
}

// releaseAdopted removes content from the quarantine once the servers have recorded this node's
// copy, as an artifact version or under the original key.
func (mgr *Manager) releaseAdopted(all []*pb.Holding) {
	byDigest := map[string][]checkpoint.Ref{}
	for _, r := range mgr.quarantine.Refs() {
		byDigest[string(r.Digest[:])] = append(byDigest[string(r.Digest[:])], r.Ref)
	}
	for _, holding := range all {
		for _, r := range byDigest[string(holding.GetCheckpoint().GetManifestSha256())] {
			key := KeyFromProto(holding.GetCheckpoint())
			if holding.GetHeld() && (key == r.Key || key.Artifact != "") && mgr.isOnDisk(checkpoint.Ref{Key: key, Digest: r.Digest}) {
				mgr.quarantine.Remove(r)
			}
		}
	}
}

// putRef adds a Ref that the servers have listed. If an earlier generation of the cluster used the
// key for other content, putRef first quarantines that content.
func (mgr *Manager) putRef(ref checkpoint.Ref) error {
	if old, ok := mgr.Store.Ref(ref.Key); ok && old.Digest != ref.Digest && old.Provenance.Generation != ref.Provenance.Generation {
		if err := mgr.addToQuarantine(context.Background(), old); err != nil {
			return err
		}
	}
	return mgr.Store.PutRef(ref)
}

// QuarantineSummary counts the quarantined content. It returns nil if the quarantine is empty.
func (mgr *Manager) QuarantineSummary() *pb.ContentSummary {
	refs := mgr.quarantine.Refs()
	if len(refs) == 0 {
		return nil
	}
	summary := &pb.ContentSummary{}
	for _, r := range refs {
		summary.SizeBytes += r.Size
		if r.Artifact != "" {
			summary.ArtifactVersions++
		} else {
			summary.Checkpoints++
		}
	}
	return summary
}

// ListQuarantine lists the content in the node's quarantine.
func (s *Service) ListQuarantine(ctx context.Context, _ *pb.ListQuarantineRequest) (*pb.ListQuarantineResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	out := &pb.ListQuarantineResponse{}
	for _, r := range s.manager.quarantine.Refs() {
		if len(out.Contents) < maxListedQuarantine && s.manager.Store.Has(r.Digest) {
			out.Contents = append(out.Contents, &pb.QuarantinedContent{Content: refToProto(r.Ref), ExpiresMs: r.ExpiresMS})
		}
	}
	return out, nil
}
