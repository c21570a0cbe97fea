package logstore

import (
	"os"
	"path/filepath"
)

// This file records whether a task has run without a node that could receive its log.

// unreplicatedFile exists in the agent's data directory while such a log may have no copy.
const unreplicatedFile = "unreplicated-logs"

// HasUnreplicatedLogs reports whether the log of a task may never have had a copy.
func (r *Replicator) HasUnreplicatedLogs() bool { return r.unreplicatedCount() > 0 }

func (r *Replicator) unreplicatedCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unreplicated
}

func (r *Replicator) loadUnreplicated() {
	if pathExists(filepath.Join(r.Dir, unreplicatedFile)) {
		r.unreplicated = 1
	}
}

func (r *Replicator) noteUnreplicated() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unreplicated++; r.unreplicated > 1 {
		return
	}
	if err := os.WriteFile(filepath.Join(r.Dir, unreplicatedFile), nil, 0o600); err != nil {
		r.Log.Warn("failed to record that a task log has no copy", "error", err)
	}
	r.signalChange()
}

// clearUnreplicated records that all logs have a copy, unless the count has changed since it was read.
func (r *Replicator) clearUnreplicated(count int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if count > 0 && r.unreplicated == count {
		r.unreplicated = 0
		_ = os.Remove(filepath.Join(r.Dir, unreplicatedFile))
	}
}
