package content

import (
	"context"
	"errors"
	"time"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// This file flushes checkpoints from memory to disk and frees memory, as directed by the servers.

const (
	memoryFlushInterval = 2 * time.Second  // time between flush and garbage collection passes
	flushRetryDelay     = 30 * time.Second // delay before the next flush after a failed write
)

// flushMemoryTier flushes checkpoints to disk and frees memory until ctx is canceled. It is
// separate from the fetch loop so that a slow disk does not delay replication.
func (mgr *Manager) flushMemoryTier(ctx context.Context) {
	tick := time.NewTicker(memoryFlushInterval)
	defer tick.Stop()
	var retryAt time.Time // earliest time to flush again after a failed write
	for {
		select {
		case <-ctx.Done():
			return
		case <-mgr.wakeFlush:
		case <-tick.C:
		}
		if mgr.now().After(retryAt) && !mgr.flushWantedToDisk(ctx) {
			retryAt = mgr.now().Add(flushRetryDelay)
		}
		mgr.collectMemoryGarbage(ctx)
		mgr.memory.CollectGarbage()
	}
}

// flushWantedToDisk flushes the checkpoints that the servers want on disk, or all wanted
// checkpoints if the host is low on memory. It reports whether every write succeeded.
func (mgr *Manager) flushWantedToDisk(ctx context.Context) (ok bool) {
	ok = true
	for _, ref := range mgr.memory.Refs() {
		mgr.mu.Lock()
		holding := mgr.wanted[ref.Key]
		mgr.mu.Unlock()
		lowMemory := mgr.memory.IsHostLowOnMemory()
		if !holdingHasDigest(holding, ref.Digest) || holding.GetTier() == pb.Tier_TIER_MEMORY && !lowMemory {
			continue
		}
		if err := mgr.FlushToDisk(ctx, ref); err != nil && ctx.Err() == nil {
			mgr.log.Warn("failed to write checkpoint from memory to disk", "checkpoint", ref.Key, "error", err)
			ok = false
		} else if err == nil && (lowMemory || holding.GetTier() == pb.Tier_TIER_UNSPECIFIED) {
			mgr.memory.DropRef(ref.Key)
		}
	}
	return ok
}

// FlushToDisk copies a checkpoint from memory to disk and reports it to the servers.
func (mgr *Manager) FlushToDisk(ctx context.Context, ref checkpoint.Ref) error {
	if mgr.isOnDisk(ref) {
		return nil
	}
	from, start := mgr.memory.FindStoreWith(ref.Digest), mgr.now()
	if from == nil {
		return checkpoint.ErrNotFound
	}
	if err := mgr.Store.CopyFrom(ctx, from, ref); err != nil {
		if errors.Is(err, checkpoint.ErrCorrupt) {
			mgr.ReportCorrupt(ref.Digest, err.Error())
		} else if errors.Is(err, checkpoint.ErrNoSpace) && ref.Artifact == "" {
			mgr.ReportRejected(ref.Key, ref.Name, "the checkpoint is stored only in memory, because node "+mgr.site.NodeName+" does not have enough disk space")
		}
		return err
	}
	mgr.log.Info("checkpoint written to disk", "checkpoint", ref.Key, "bytes", ref.Size, "took", mgr.now().Sub(start))
	mgr.ReportStored(ref)
	return nil
}

// linkInWantedTier adds a Ref for local content, in the requested tier if possible, and reports it
// to the servers.
func (mgr *Manager) linkInWantedTier(ctx context.Context, holding *pb.Holding, d checkpoint.Digest) error {
	ref := refFromProto(holding.GetCheckpoint(), d)
	if held := mgr.memory.JobStore(ref.Job); held != nil && held.Has(d) && holding.GetTier() != pb.Tier_TIER_UNSPECIFIED {
		if err := held.PutRef(ref); err != nil {
			return err
		}
		mgr.ReportStored(ref)
		return nil
	}
	if mgr.Store.Has(d) {
		return mgr.linkAndReport(holding, d)
	}
	// The content is in another job's memory store, whose files cannot be shared.
	return mgr.FlushToDisk(ctx, ref)
}

// collectMemoryGarbage drops or quarantines the in-memory checkpoints that the servers do not
// want here, unless the content is still needed for another key.
func (mgr *Manager) collectMemoryGarbage(ctx context.Context) {
	for _, ref := range mgr.memory.Refs() {
		mgr.mu.Lock()
		_, inBothTiers := mgr.Store.Ref(ref.Key)
		needed := mgr.isNeededByOtherKey(ref)
		mgr.mu.Unlock()
		if !needed && mgr.releaseIfUnwanted(ctx, ref, inBothTiers) {
			mgr.memory.DropRef(ref.Key)
		}
	}
}

// isNeededByOtherKey reports whether ref's content is wanted under a key that has no Ref yet. mgr.mu
// must be held.
func (mgr *Manager) isNeededByOtherKey(ref checkpoint.Ref) bool {
	for key, holding := range mgr.wanted {
		if holdingHasDigest(holding, ref.Digest) && !holding.GetSpare() {
			if _, named := mgr.FindRef(key, ref.Digest); !named {
				return true
			}
		}
	}
	return false
}

// maxDiskOnlyJobs limits the size of Manager.diskOnlyJobs.
const maxDiskOnlyJobs = 1024

// MarkJobDiskOnly makes the job's later tasks on this node save to disk, until the agent restarts.
func (mgr *Manager) MarkJobDiskOnly(job string) {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	if len(mgr.diskOnlyJobs) >= maxDiskOnlyJobs {
		clear(mgr.diskOnlyJobs)
	}
	mgr.diskOnlyJobs[job] = true
}

// IsJobDiskOnly reports whether MarkJobDiskOnly was called for the job.
func (mgr *Manager) IsJobDiskOnly(job string) bool {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	return mgr.diskOnlyJobs[job]
}
