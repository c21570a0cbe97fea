package state

import (
	"bytes"
)

// maxDeltaIDs is the maximum number of changed job and node IDs recorded for one log entry. A
// reader that missed a larger entry, or more than minHistoryLen entries, may have to scan the
// tables.
const maxDeltaIDs = 4096

// entryDelta lists the jobs and nodes that one log entry may have changed. An ID can appear a few
// times.
type entryDelta struct {
	index uint64 // log index of the state before the entry
	// hash is the hash of the state before the entry. After a snapshot restore, the index alone
	// could refer to a different state.
	hash  hashSum
	jobs  []string
	nodes []string
	all   bool // too many records changed to list
}

// ChangeSet lists the records that may differ between two states.
type ChangeSet struct {
	Jobs  []string // IDs of jobs whose record, attempts or probe results changed; may contain duplicates
	Nodes []string // IDs of nodes whose record or account changed; may contain duplicates
}

// ChangesSince returns the records that may have changed since the state old. If ok is false, old
// is too old or is not an ancestor of s, and the caller must assume that everything changed.
func (s *State) ChangesSince(old *State) (c ChangeSet, ok bool) {
	if old.index == s.index && old.hash == s.hash {
		return c, true
	}
	for d := range s.history.newestFirst() {
		if d.all {
			return ChangeSet{}, false
		}
		c.Jobs, c.Nodes = append(c.Jobs, d.jobs...), append(c.Nodes, d.nodes...)
		if d.index == old.index && d.hash == old.hash {
			return c, true
		}
	}
	return ChangeSet{}, false
}

// nextHistory returns the base state's change history with this transaction's changes added.
func (t *Txn) nextHistory() history[entryDelta] {
	if t.base == nil { // restoring a snapshot
		return history[entryDelta]{}
	}
	d := entryDelta{index: t.base.index, hash: t.base.hash}
	if len(t.probedJobs)+len(t.jobs.dirty)+len(t.attempts.dirty)+len(t.nodes.dirty)+len(t.accounts.dirty) > maxDeltaIDs {
		d.all = true
		return history[entryDelta]{}.add(d) // ChangesSince never reads past this delta
	}
	d.jobs = t.probedJobs
	for _, key := range t.jobs.dirty {
		d.jobs = append(d.jobs, string(key))
	}
	for _, key := range t.attempts.dirty {
		id, _, _ := bytes.Cut(key, []byte{0}) // see nulTerminatedKey
		d.jobs = append(d.jobs, string(id))
	}
	for _, keys := range [][][]byte{t.nodes.dirty, t.accounts.dirty} {
		for _, key := range keys {
			d.nodes = append(d.nodes, string(key))
		}
	}
	return t.base.history.add(d)
}
