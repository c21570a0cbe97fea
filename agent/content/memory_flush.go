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
	// Symlink to the tmpfs directory, in the store's directory and in each task directory.
	memoryLinkName      = "memory"
	memoryFlushInterval = 2 * time.Second // time between flush and garbage collection passes
)

// flushMemoryTier flushes checkpoints to disk and frees memory until ctx is canceled. It is
// separate from the fetch loop so that a slow disk does not delay replication.
func (v *Manager) flushMemoryTier(ctx context.Context) {
	tick := time.NewTicker(memoryFlushInterval)
	defer tick.Stop()
	var retryAt time.Time // earliest time to flush again after a failed write
	for {
		select {
		case <-ctx.Done():
			return
		case <-v.wakeFlush:
		case <-tick.C:
		}
		if v.now().After(retryAt) && !v.flushWantedToDisk(ctx) {
			retryAt = v.now().Add(diskFullRetryDelay)
		}
		v.collectMemoryGarbage(ctx)
		v.memory.CollectGarbage()
	}
}

// flushWantedToDisk flushes the checkpoints that the servers want on disk, or all wanted
// checkpoints if the host is low on memory. It reports whether every write succeeded.
func (v *Manager) flushWantedToDisk(ctx context.Context) (ok bool) {
	ok = true
	for _, ref := range v.memory.Refs() {
		v.mu.Lock()
		holding := v.wanted[ref.Key]
		v.mu.Unlock()
		lowMemory := v.memory.IsHostLowOnMemory()
		if !holdingHasDigest(holding, ref.Digest) || holding.GetTier() == pb.Tier_TIER_MEMORY && !lowMemory {
			continue
		}
		if err := v.flushToDisk(ctx, ref); err != nil && ctx.Err() == nil {
			v.log.Warn("a checkpoint could not be written from memory to the disk", "checkpoint", ref.Key, "error", err)
			ok = false
		} else if err == nil && (lowMemory || holding.GetTier() == pb.Tier_TIER_UNSPECIFIED) {
			v.memory.DropRef(ref.Key)
		}
	}
	return ok
}

// flushToDisk copies a checkpoint from memory to disk and reports it to the servers.
func (v *Manager) flushToDisk(ctx context.Context, ref checkpoint.Ref) error {
	if v.isOnDisk(ref) {
		return nil
	}
	from, start := v.memory.FindStoreWith(ref.Digest), v.now()
	if from == nil {
		return checkpoint.ErrNotFound
	}
	if err := v.Store.CopyFrom(ctx, from, ref); err != nil {
		if errors.Is(err, checkpoint.ErrCorrupt) {
			v.ReportCorrupt(ref.Digest, err.Error())
		} else if errors.Is(err, checkpoint.ErrNoSpace) && ref.Artifact == "" {
			v.reportRejected(ref.Key, ref.Name, "it stays in memory, for the disk of node "+v.site.NodeName+" has no room for it")
		}
		return err
	}
	v.log.Info("a checkpoint is written to the disk", "checkpoint", ref.Key, "bytes", ref.Size, "took", v.now().Sub(start))
	v.reportStored(ref)
	return nil
}

// linkInWantedTier adds a Ref for local content, in the requested tier if possible, and reports it
// to the servers.
func (v *Manager) linkInWantedTier(ctx context.Context, holding *pb.Holding, d checkpoint.Digest) error {
	ref := refFromProto(holding.GetCheckpoint(), d)
	if held := v.memory.JobStore(ref.Job); held != nil && held.Has(d) && holding.GetTier() != pb.Tier_TIER_UNSPECIFIED {
		if err := held.PutRef(ref); err != nil {
			return err
		}
		v.reportStored(ref)
		return nil
	}
	if v.Store.Has(d) {
		return v.linkAndReport(holding, d)
	}
	// The content is in another job's memory store, whose files cannot be shared.
	return v.flushToDisk(ctx, ref)
}

// collectMemoryGarbage drops or quarantines the in-memory checkpoints that the servers do not
// want here, unless the content is still needed for another key.
func (v *Manager) collectMemoryGarbage(ctx context.Context) {
	for _, ref := range v.memory.Refs() {
		v.mu.Lock()
		_, inBothTiers := v.Store.Ref(ref.Key)
		needed := v.isNeededByOtherKey(ref)
		v.mu.Unlock()
		if !needed && v.releaseIfUnwanted(ctx, ref, inBothTiers) {
			v.memory.DropRef(ref.Key)
		}
	}
}

// isNeededByOtherKey reports whether ref's content is wanted under a key that has no Ref yet. v.mu
// must be held.
func (v *Manager) isNeededByOtherKey(ref checkpoint.Ref) bool {
	for key, holding := range v.wanted {
		if holdingHasDigest(holding, ref.Digest) && !holding.GetSpare() {
			if _, named := v.findRef(key, ref.Digest); !named {
				return true
			}
		}
	}
	return false
}
