package rounds

import (
	"cmp"
	"iter"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file holds the limits of a run, and the functions that read its record.

const (
	// MaxSites limits the sites of a run. Each site downloads the contributions of all others.
	MaxSites = 64
	// MaxParts limits the processes of a site.
	MaxParts = 4096
	// MaxMissedRounds is the number of missed rounds in a row after which a site is not retried. The SDK has the same limit.
	MaxMissedRounds = 6
	// SnapshotInterval is the number of rounds from one snapshot to the next.
	SnapshotInterval = 10
	// MaxStoredRounds limits the rounds that a run keeps while its snapshots are delayed. At the limit, the
	// open round waits for the next snapshot.
	MaxStoredRounds = 10 * SnapshotInterval
)

// FindSite returns the site with the given index, or nil.
func FindSite(run *pb.SiteRun, index int32) *pb.Site {
	at, found := searchSite(run, index)
	if !found {
		return nil
	}
	return run.Sites[at]
}

func searchSite(run *pb.SiteRun, index int32) (at int, found bool) {
	return slices.BinarySearchFunc(run.GetSites(), index, func(s *pb.Site, index int32) int { return cmp.Compare(s.Index, index) })
}

// IsComplete reports whether all parts of an upload are stored. u may be nil.
func IsComplete(u *pb.SiteUpload) bool { return u != nil && u.MissingParts == 0 }

// NewestSnapshot returns the snapshot from which a new site starts, or nil.
func NewestSnapshot(run *pb.SiteRun) *pb.SiteUpload {
	if len(run.GetSnapshots()) == 0 {
		return nil
	}
	return run.Snapshots[len(run.Snapshots)-1]
}

// LastClosed returns the last closed round. It returns nil before the first close.
func LastClosed(run *pb.SiteRun) *pb.ClosedRound {
	if len(run.GetRounds()) == 0 {
		return nil
	}
	return run.Rounds[len(run.Rounds)-1]
}

// CanClose reports whether the stored rounds allow the open round to close.
func CanClose(run *pb.SiteRun) bool {
	return len(run.Snapshots) > 0 && (len(run.Rounds) < MaxStoredRounds || run.NextSnapshot == nil)
}

// A Span is the range of version numbers that an upload has reserved.
type Span struct {
	First uint64
	Count int32
}

// ContributionSpan returns the versions of a contribution.
func ContributionSpan(run *pb.SiteRun, u *pb.SiteUpload) Span {
	return Span{First: u.FirstVersion, Count: run.Settings.Parts}
}

// SnapshotSpan returns the versions of a snapshot, including its layout.
func SnapshotSpan(run *pb.SiteRun, u *pb.SiteUpload) Span {
	return Span{First: u.FirstVersion, Count: run.Settings.Parts + 1}
}

// Contains reports whether a version is in the span.
func (s Span) Contains(version uint64) bool {
	return version >= s.First && version-s.First < uint64(s.Count)
}

// Versions iterates over the span's version numbers.
func (s Span) Versions() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for i := range uint64(s.Count) {
			if !yield(s.First + i) {
				return
			}
		}
	}
}

// HistorySpans returns the uploads that a new site needs: the newest snapshot and the later contributions.
func HistorySpans(run *pb.SiteRun) []Span {
	snapshot := NewestSnapshot(run)
	if snapshot == nil {
		return nil
	}
	return appendRoundSpans([]Span{SnapshotSpan(run, snapshot)}, run, snapshot.Round)
}

// ClosedSpans returns all snapshots and all contributions to closed rounds.
func ClosedSpans(run *pb.SiteRun) (spans []Span) {
	for _, u := range run.GetSnapshots() {
		spans = append(spans, SnapshotSpan(run, u))
	}
	return appendRoundSpans(spans, run, 0)
}

// AllSpans returns all uploads to which a run refers, complete or not. run may be nil.
func AllSpans(run *pb.SiteRun) []Span {
	spans := ClosedSpans(run)
	if u := run.GetNextSnapshot(); u != nil {
		spans = append(spans, SnapshotSpan(run, u))
	}
	for _, s := range run.GetSites() {
		if s.Contribution != nil {
			spans = append(spans, ContributionSpan(run, s.Contribution))
		}
	}
	return spans
}

func appendRoundSpans(spans []Span, run *pb.SiteRun, afterRound uint64) []Span {
	for _, r := range run.GetRounds() {
		if r.Number <= afterRound {
			continue
		}
		for _, u := range r.Contributions {
			spans = append(spans, ContributionSpan(run, u))
		}
	}
	return spans
}

// DroppedSpans returns the uploads to which old refers and next does not.
func DroppedSpans(old, next *pb.SiteRun) []Span {
	kept := map[Span]bool{}
	for _, s := range AllSpans(next) {
		kept[s] = true
	}
	return slices.DeleteFunc(AllSpans(old), func(s Span) bool { return kept[s] })
}

// DescribeReason explains to users why a round has left out a site. The state machine stores the text in
// events.
func DescribeReason(reason pb.LeftOutReason) string {
	switch reason {
	case pb.LeftOutReason_LEFT_OUT_REASON_NOT_FINITE:
		return "its contribution was not finite"
	case pb.LeftOutReason_LEFT_OUT_REASON_OTHER_WEIGHTS:
		return "it started from other weights"
	}
	return "its contribution did not arrive in time"
}
