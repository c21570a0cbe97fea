package content

import (
	"context"

	"llmos/agent/checkpoint"
	"llmos/transport/swarm"
)

const MaxQuarantinedSteps = maxQuarantinedSteps

// The simulation runs the Manager's loops one pass at a time, so that their order is reproducible.

func (mgr *Manager) FetchPass(ctx context.Context) { mgr.fetchMissingHoldings(ctx) }

func (mgr *Manager) MaintenancePass(ctx context.Context) {
	mgr.flushWantedToDisk(ctx)
	mgr.collectMemoryGarbage(ctx)
	mgr.memory.CollectGarbage()
	mgr.expireQuarantine()
	_ = mgr.Store.VerifySuspects(ctx) // the error describes the damage
	mgr.reportDamagedRefs()
}

func (mgr *Manager) Close() { mgr.memory.Close() }

// Tiers returns the store as other nodes see it.
func (mgr *Manager) Tiers() swarm.Store { return mgr.tiers }

// AddFinishedSave stores and reports a save as a save.Saver does.
func (mgr *Manager) AddFinishedSave(ctx context.Context, src checkpoint.Source, key checkpoint.Key, inMemory bool) (checkpoint.Ref, error) {
	store := mgr.Store
	if inMemory {
		jobStore, release, err := mgr.memory.AcquireStore(key.Job)
		if err != nil {
			return checkpoint.Ref{}, err
		}
		defer release()
		store = jobStore
	}
	ref, err := store.AddCheckpoint(ctx, src, key, mgr.now().UnixMilli())
	if err == nil {
		mgr.ReportStored(ref)
	}
	return ref, err
}
