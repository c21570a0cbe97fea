package content

import (
	"context"
	"errors"
	"slices"
	"time"

	"llmos/agent/checkpoint"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
)

const (
	scrubBytesPerSecond = 16 << 20    // limit on the average read rate of the scrub
	scrubIdleDelay      = time.Minute // pause while no content is due for a scrub
)

// runScrubLoop scrubs the disk store until ctx is canceled. runRepairLoop reports the damage.
func (mgr *Manager) runScrubLoop(ctx context.Context) {
	scrubber := chunk.NewScrubber(mgr.Store.Store)
	for ctx.Err() == nil {
		cost, err := scrubber.Step(ctx, time.Now())
		if err != nil && ctx.Err() == nil {
			mgr.log.Warn("background integrity check of stored content failed", "error", err)
		}
		pause := scrubIdleDelay
		if cost > 0 {
			pause = time.Duration(cost) * time.Second / scrubBytesPerSecond
		}
		_ = ctxtime.Sleep(ctx, pause)
	}
}

// runRepairLoop reports the damage that any reader of the disk store finds, until ctx is canceled.
// The servers then assign a new replica.
func (mgr *Manager) runRepairLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-mgr.Store.SuspectsChanged():
			if err := mgr.Store.VerifySuspects(ctx); err != nil && ctx.Err() == nil {
				mgr.log.Warn("failed to verify stored content", "error", err)
			}
			mgr.reportDamagedRefs()
		}
	}
}

// reportDamagedRefs reports every Ref whose content on disk is no longer complete.
func (mgr *Manager) reportDamagedRefs() {
	mgr.repairMu.Lock()
	defer mgr.repairMu.Unlock()
	for _, ref := range mgr.Store.Refs() {
		if mgr.Store.Has(ref.Digest) {
			continue
		}
		// DropRef removes the Ref before the content, so a remaining Ref means damage.
		if mgr.isOnDisk(ref) {
			mgr.ReportCorrupt(ref.Digest, "the copy on disk does not match its digest")
		}
	}
	select {
	case mgr.wakeFetch <- struct{}{}: // the fetch loop reports surplus replicas, which have no Ref
	default:
	}
}

// repairFromUpload verifies the node's copy of d and calls receive, which must complete the
// content. The Refs to a corrupt copy are reported as lost, and as stored again after the repair.
func (mgr *Manager) repairFromUpload(ctx context.Context, d checkpoint.Digest, receive func() error) error {
	refs := slices.DeleteFunc(mgr.Store.Refs(), func(r checkpoint.Ref) bool { return r.Digest != d })
	if err := mgr.Store.Verify(ctx, d); err != nil && !errors.Is(err, chunk.ErrCorrupt) && !errors.Is(err, chunk.ErrNotFound) {
		return err
	}
	if len(refs) == 0 || mgr.Store.Has(d) {
		return receive()
	}
	mgr.reportDamagedRefs()
	if err := receive(); err != nil {
		return err
	}
	mgr.repairMu.Lock()
	defer mgr.repairMu.Unlock()
	for _, ref := range refs {
		if err := mgr.Store.PutRef(ref); err != nil {
			mgr.log.Warn("failed to record repaired content", "content", ref.Key, "error", err)
			continue
		}
		mgr.ReportStored(ref)
	}
	return nil
}
