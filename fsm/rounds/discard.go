package rounds

import (
	"slices"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file discards the open uploads that no round can use. A site stores each part only once, and then waits
// for the close. Without its contribution in the record, the site joins the round again.

// A PartFinder looks up the parts of a run.
type PartFinder interface {
	ArtifactVersion(artifact string, version uint64) *pb.ArtifactVersion
}

// HasUnusableUploads reports whether EnterGeneration or DiscardLostContributions would discard an upload. run
// may be nil.
func HasUnusableUploads(run *pb.SiteRun, g compat.Generation, parts PartFinder) bool {
	hasJoined := func(s *pb.Site) bool { return s.Contribution != nil }
	if run != nil && isRestored(run, g) {
		return run.NextSnapshot != nil || slices.ContainsFunc(run.Sites, hasJoined)
	}
	return slices.ContainsFunc(run.GetSites(), func(s *pb.Site) bool { return IsLost(run, s.Contribution, parts) })
}

// isRestored reports whether a run has not reserved versions in generation g yet.
func isRestored(run *pb.SiteRun, g compat.Generation) bool {
	return g.NextNumberAfter(run.NextVersion-1) != run.NextVersion
}

// EnterGeneration discards the open uploads of a restored run, and skips the version numbers of earlier
// generations. The sites may have stored further parts of those uploads after the backup.
func EnterGeneration(run *pb.SiteRun, g compat.Generation) {
	if !isRestored(run, g) {
		return
	}
	run.NextVersion = g.NextNumberAfter(run.NextVersion - 1)
	if run.NextSnapshot != nil {
		dropNextSnapshot(run)
	}
	for _, s := range run.Sites {
		s.Contribution = nil
	}
}

// DiscardLostContributions discards each complete contribution with a part that no node stores.
func DiscardLostContributions(run *pb.SiteRun, parts PartFinder) {
	for _, s := range run.Sites {
		if IsLost(run, s.Contribution, parts) {
			s.Contribution = nil
		}
	}
}

// IsLost reports whether a complete contribution has a part that no node stores. u may be nil.
func IsLost(run *pb.SiteRun, u *pb.SiteUpload, parts PartFinder) bool {
	if !IsComplete(u) {
		return false
	}
	for number := range ContributionSpan(run, u).Versions() {
		if len(parts.ArtifactVersion(run.Artifact, number).GetNodeIds()) == 0 {
			return true
		}
	}
	return false
}
