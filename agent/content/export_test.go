package content

import (
	"context"

	"llmos/agent/checkpoint"
	"llmos/transport/swarm"
)

const MaxQuarantinedSteps = maxQuarantinedSteps

// The simulation runs the Manager's loops one pass at a time, so that their order is reproducible.

func (v *Manager) FetchPass(ctx context.Context) { v.fetchMissingHoldings(ctx) }

func (v *Manager) MaintenancePass(ctx context.Context) {
	v.flushWantedToDisk(ctx)
	v.collectMemoryGarbage(ctx)
	v.memory.CollectGarbage()
	v.expireQuarantine()
	_ = v.Store.VerifySuspects(ctx) // the error describes the damage
	v.reportDamagedRefs()
}

func (v *Manager) Close() { v.memory.Close() }

// Tiers returns the store as other nodes see it.
func (v *Manager) Tiers() swarm.Store { return v.tiers }

// AddFinishedSave stores and reports a save as the CheckpointSaver does.
func (v *Manager) AddFinishedSave(ctx context.Context, src checkpoint.Source, key checkpoint.Key, inMemory bool) (checkpoint.Ref, error) {
	store := v.Store
	if inMemory {
		jobStore, release, err := v.memory.AcquireStore(key.Job)
		if err != nil {
			return checkpoint.Ref{}, err
		}
		defer release()
		store = jobStore
	}
	ref, err := store.AddCheckpoint(ctx, src, key, v.now().UnixMilli())
	if err == nil {
		v.reportStored(ref)
	}
	return ref, err
}
