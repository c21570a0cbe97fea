package content

import (
	"time"

	"llmos/agent/checkpoint"
)

// This file decides when a node deletes content. It performs no I/O.

const (
	// quarantineRetention is how long a node keeps content that the servers have no record of.
	quarantineRetention = 14 * 24 * time.Hour
	// maxQuarantinedSteps is the number of checkpoints that the quarantine keeps for each rank of a
	// job. An orphaned task keeps saving, and would otherwise fill the disk.
	maxQuarantinedSteps = 5
)

// Disposition is what a node does with stored content.
type Disposition int

// The results of Evidence.Disposition.
const (
	Keep       Disposition = iota
	Drop                   // the servers know the content and no longer want it on this node
	Quarantine             // the servers have no record of the content
)

// Evidence is what a node knows about one stored checkpoint or artifact version.
type Evidence struct {
	Listed   bool // the latest holdings list includes the content
	InUse    bool // the content is being staged for a task
	Answered bool // the servers acknowledged the node's last report, and sent a holdings list afterwards
	Unknown  bool // the acknowledgment named the content as unknown
}

// Disposition decides what to do with the content. An omission from the holdings list counts only if
// the servers computed the list after they processed the node's report.
func (e Evidence) Disposition() Disposition {
	switch {
	case e.Listed || e.InUse || !e.Answered:
		return Keep
	case e.Unknown:
		return Quarantine
	}
	return Drop
}

// ExpiredRefs returns the quarantined Refs to delete: those past their expiry, and the checkpoints of
// a rank beyond maxQuarantinedSteps. refs must be sorted newest first.
func ExpiredRefs(refs []checkpoint.QuarantinedRef, nowMS int64) (expired []checkpoint.Ref) {
	type series struct {
		job   string
		rank  int32
		level uint32
	}
	count := map[series]int{}
	for _, r := range refs {
		s := series{r.Job, r.Rank, r.FallbackLevel}
		if r.Artifact == "" {
			count[s]++
		}
		if r.ExpiresMS <= nowMS || r.Artifact == "" && count[s] > maxQuarantinedSteps {
			expired = append(expired, r.Ref)
		}
	}
	return expired
}
