package content

import (
	"context"
	"errors"
	"io/fs"

	"llmos/agent/checkpoint"
	"llmos/agent/weights"
	pb "llmos/proto/llmos/v1"
)

// This file prepares the next weights of a running replica. The engine loads a version before the node
// syncs it, and the servers learn of the node's copy only after the sync.

// weightsSeries identifies the versions that may reuse each other's files.
func weightsSeries(a *pb.Assignment, held *pb.HeldWeights) string {
	return ownerScope(a) + "/" + held.GetContent().GetCheckpoint().GetArtifact()
}

// StageNextWeights stages w.Next for a running task. The error is a *weights.InvalidError if the version
// does not match the one with which the task has started. After a success, the caller must call persist
// once. An error from persist means that the disk may have lost data of the staged files.
func (mgr *Manager) StageNextWeights(ctx context.Context, a *pb.Assignment, w *pb.AssignedWeights) (persist func() error, err error) {
	shapes, err := weights.DirOf(mgr.site.TaskDir(a.GetTask().GetId())).LoadShapes()
	if err != nil {
		return nil, err
	}
	holding := w.Next.GetContent()
	d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256())
	if err != nil {
		return nil, err
	}
	mgr.recoverDeltaBase(ctx, w.Target.GetContent())
	isNew := !mgr.Store.Has(d)
	release := mgr.Store.BeginUpdate(d, weightsSeries(a, w.Next))
	err = mgr.stageWeights(ctx, a, w.Next, true, func(model fs.FS) error { return weights.Check(model, shapes) })
	if err != nil {
		release()
		if _, isInvalid := errors.AsType[*weights.InvalidError](err); isInvalid && isNew {
			mgr.Store.RemoveIfUnpinned(d)
		}
		return nil, err
	}
	return func() error {
		defer release()
		if isNew {
			mgr.persistUpdate(context.WithoutCancel(ctx), holding, d)
		}
		if mgr.Store.HasFailedSync(d) {
			return errors.New("the node's disk failed to write the weights")
		}
		return nil
	}, nil
}

// fetchUpdate is like fetchIfMissing, but neither syncs nor reports the content.
func (mgr *Manager) fetchUpdate(ctx context.Context, holding *pb.Holding, d checkpoint.Digest) error {
	if len(holding.GetSources()) == 0 || mgr.tiers.Has(d) {
		return mgr.fetchIfMissing(ctx, holding, d, nil)
	}
	return mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: contentDisplayName(holding.GetCheckpoint()), FallbackSources: holding.GetSources()})
}

// persistUpdate syncs fetched weights and reports the copy.
func (mgr *Manager) persistUpdate(ctx context.Context, holding *pb.Holding, d checkpoint.Digest) {
	err := mgr.Store.Sync(ctx, d)
	if err == nil && mgr.Store.Has(d) {
		err = mgr.linkAndReport(holding, d)
	}
	if err != nil {
		mgr.log.Warn("failed to store the copy of a replica's weights", "content", d, "error", err)
	}
}

// recoverDeltaBase completes the served version, which is incomplete if the agent was killed before the
// sync. The next version would otherwise travel in full.
func (mgr *Manager) recoverDeltaBase(ctx context.Context, served *pb.Holding) {
	d, err := checkpoint.ParseDigest(served.GetCheckpoint().GetManifestSha256())
	if err == nil && !mgr.Store.Has(d) {
		mgr.persistUpdate(ctx, served, d)
	}
}
