package jobreport

import (
	"fmt"
	"slices"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/replication"
)

// This file warns about a run that trains with fewer sites or fewer copies than its owner expects.

func (r *runReport) warnings() []string {
	owner := r.st.Job(r.run.JobId)
	warnings := []string{parallelWarning(owner), r.absentSitesWarning(owner)}
	if owner.GetState() != pb.JobState_JOB_STATE_SUCCEEDED {
		warnings = append(warnings, r.lastRoundCopyWarning(), r.snapshotCopyWarning())
	}
	return slices.DeleteFunc(warnings, func(warning string) bool { return warning == "" })
}

// parallelWarning warns about an array whose sites cannot all run at once.
func parallelWarning(owner *pb.Job) string {
	array := owner.GetSpec().GetArray()
	if array.GetParallel() == 0 {
		return ""
	}
	sites := indices.Of(array).Count()
	if int(array.Parallel) >= sites {
		return ""
	}
	return fmt.Sprintf("parallel is %d, but the run has %d sites, so some sites start only after others have finished; "+
		"to train with all sites, submit the array without parallel", array.Parallel, sites)
}

// absentSitesWarning names the sites that have finished without a contribution. The record of a continued run does
// not show who contributed to the earlier job, so the warning covers only the rounds of owner.
func (r *runReport) absentSitesWarning(owner *pb.Job) string {
	array := owner.GetSpec().GetArray()
	if array == nil {
		return ""
	}
	hasMembers := slices.ContainsFunc(r.run.Sites, func(s *pb.Site) bool { return s.MemberRound > 0 })
	isContinued := owner.Spec.Resume.GetJob() != "" && r.run.ClosedRound > 0
	if isContinued && !hasMembers { // the earlier job may have left nothing to train
		return ""
	}
	var absent []int32
	for index := range indices.Of(array).All() {
		if rounds.FindSite(r.run, index).GetMemberRound() > 0 {
			continue
		}
		job := r.st.Job(state.ChildJobID(owner.Id, index))
		hasFinished := job == nil || state.IsJobFinished(job.State) // a finished index can move to the archive
		// A failure before the first round needs no warning, because no weights are trained yet.
		if hasFinished && (hasMembers || job.GetState() == pb.JobState_JOB_STATE_SUCCEEDED) {
			absent = append(absent, index)
		}
	}
	if len(absent) == 0 {
		return ""
	}
	return fmt.Sprintf("%s finished without contributing to a round of %s, so those rounds did not train on %s data",
		nameSites(absent), owner.Id, humanize.PluralForm(len(absent), "its", "their"))
}

func (r *runReport) lastRoundCopyWarning() string {
	var sites []int32
	var parts []*pb.ArtifactVersion
	for _, u := range rounds.LastClosed(r.run).GetContributions() {
		if part := r.findPartOnlyInSite(rounds.ContributionSpan(r.run, u)); part != nil {
			sites = append(sites, u.Site)
			parts = append(parts, part)
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return r.copyWarning(fmt.Sprintf("round %d has data from %s", r.run.ClosedRound, nameSites(sites)), parts)
}

func (r *runReport) snapshotCopyWarning() string {
	snapshot := rounds.NewestSnapshot(r.run)
	if snapshot == nil {
		return ""
	}
	part := r.findPartOnlyInSite(rounds.SnapshotSpan(r.run, snapshot))
	if part == nil {
		return ""
	}
	subject := fmt.Sprintf("the snapshot of round %d has data from site %d", snapshot.Round, snapshot.Site)
	return r.copyWarning(subject, []*pb.ArtifactVersion{part})
}

// findPartOnlyInSite returns the first part of an upload that has copies only in its own site, or nil.
func (r *runReport) findPartOnlyInSite(span rounds.Span) *pb.ArtifactVersion {
	for _, v := range r.partsOf(span) {
		isOutside := func(id string) bool { return r.isOutsideSite(v, id) }
		if len(v.NodeIds) > 0 && !slices.ContainsFunc(v.NodeIds, isOutside) {
			return v
		}
	}
	return nil
}

// copyWarning adds the consequence and the fix to a phrase about parts that lack a copy outside their sites.
func (r *runReport) copyWarning(subject string, parts []*pb.ArtifactVersion) string {
	var full, others []string
	for _, part := range parts {
		for node := range r.outsideTargets(part) {
			if replication.HasFullDisk(node) {
				full = append(full, node.Name)
			} else {
				others = append(others, node.Name)
			}
		}
	}
	fix := "add a node with free disk space outside the site"
	switch {
	case len(full) > 0:
		fix = fmt.Sprintf("free disk space on %s, or %s", nameNodes(full), fix)
	case len(others) > 0:
		fix = fmt.Sprintf("check the disk space and the network of %s, or %s", nameNodes(others), fix)
	}
	const consequence = "the loss of the site can block the other sites or lose the shared weights"
	return fmt.Sprintf("%s without a copy outside the site, so %s; %s", subject, consequence, fix)
}

// nameNodes returns a phrase such as "node hub". It reorders names, which may have duplicates.
func nameNodes(names []string) string {
	slices.Sort(names)
	names = slices.Compact(names)
	return humanize.PluralForm(len(names), "node", "nodes") + " " + humanize.TruncatedList(names, maxNodesInReason)
}
