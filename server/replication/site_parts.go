package replication

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file plans the parts of a job's rounds. Such a part needs its second copy outside the site that has
// stored it, because a site's nodes are lost together.

// maxStallsPerRun is the number of nodes that may stall on a run's parts before the rounds stop waiting for
// copies.
const maxStallsPerRun = 3

// diskProblemPrefix starts Node.unfit if the agent's disk is full, is read-only or has too few inodes.
const diskProblemPrefix = "the disk "

// HasFullDisk reports whether the agent of a node has reported that its disk cannot take more data. n may be nil.
func HasFullDisk(n *pb.Node) bool { return strings.HasPrefix(n.GetUnfit(), diskProblemPrefix) }

func (p *Planner) hasSpace(nodeID string) bool { return !HasFullDisk(p.nodes.record(nodeID)) }

func (p *Planner) isOutsideSite(part *pb.SitePart, nodeID string) bool {
	if nodeID == part.NodeId {
		return false
	}
	return part.LabelValue == "" || p.nodes.record(nodeID).GetLabels()[part.Label] != part.LabelValue
}

func (p *Planner) isSource(nodeID string) bool { return p.nodes.get(nodeID).isSource() }

// planSitePart is like planVersion. It marks no copy as spare, because a part is deleted after a few rounds.
func (p *Planner) planSitePart(v *pb.ArtifactVersion, class contentClass) *versionPlan {
	isOutside := func(id string) bool { return p.isOutsideSite(v.SitePart, id) }
	counted := slices.DeleteFunc(slices.Clone(v.NodeIds), func(id string) bool { return !class.canBeStoredOn(p.nodes.get(id)) })
	hasTwoCopies := len(counted) >= 2
	if hasTwoCopies && slices.ContainsFunc(counted, isOutside) {
		return nil
	}
	plan := &versionPlan{holders: v.NodeIds, usesAllNodes: true}
	if !slices.ContainsFunc(v.NodeIds, p.isSource) {
		return plan
	}
	targets := replicaTargets{ids: p.nodes.targetsFor(class).ids, node: p.nodes.record}
	stalled := p.stalls.stalledNodes(stored.VersionKey(v))
	id := p.pickOutsideHolder(v, targets, stalled)
	if id == "" && !hasTwoCopies {
		id = targets.pickNewHolder(v.NodeIds, 2, stalled, p.searchForSitePart(v, targets))
	}
	if id != "" {
		plan.fetches = []fetch{{id, versionRef(v)}}
	}
	return plan
}

// pickOutsideHolder returns the node outside the site that should fetch a part, or "". A node that accepts
// connections comes first, because every other site can read from it without a relay.
func (p *Planner) pickOutsideHolder(v *pb.ArtifactVersion, targets replicaTargets, stalled []string) string {
	fits := func(id string) bool {
		return p.isOutsideSite(v.SitePart, id) && !slices.Contains(v.NodeIds, id) && !slices.Contains(stalled, id) && p.isSource(id)
	}
	search := p.searchForSitePart(v, targets)
	if id := search(func(id string) bool { return fits(id) && p.nodes.record(id).Unreached == "" }); id != "" {
		return id
	}
	return search(fits)
}

// searchForSitePart prefers a fetch that is under way, and then a node that needs the part anyway. It skips
// the nodes with a full disk.
func (p *Planner) searchForSitePart(v *pb.ArtifactVersion, targets replicaTargets) nodeSearch {
	preferred := append(slices.Clone(p.nodes.fetchers[stored.VersionKey(v)]), v.SitePart.ReaderNodeId)
	search := targets.preferNodes(preferred, targets.searchFrom(v.Artifact+" "+v.SitePart.NodeId))
	return func(fits func(id string) bool) string {
		return search(func(id string) bool { return fits(id) && p.hasSpace(id) })
	}
}

// SitePartLosses returns a counter that grows when a part loses a copy, or when a node that stores a part stops
// being ready. While the counter stays the same, a part that had a copy on a ready node still has that copy.
func (p *Planner) SitePartLosses() uint64 { return p.sitePartLosses }

// countLostSiteCopy counts the change of a version if it removes a copy of a part. old or next may be nil.
func (p *Planner) countLostSiteCopy(old, next *pb.ArtifactVersion) {
	isRemoved := func(id string) bool { return !slices.Contains(next.GetNodeIds(), id) }
	if old.GetSitePart() != nil && slices.ContainsFunc(old.NodeIds, isRemoved) {
		p.sitePartLosses++
	}
}

// HasSource reports whether a connected node stores a version. v may be nil.
func (p *Planner) HasSource(v *pb.ArtifactVersion) bool {
	return slices.ContainsFunc(v.GetNodeIds(), p.isSource)
}

// IsSitePartSafe reports whether a round can rely on a part. That is the case if a connected node outside
// the site stores the part, or if the part has a source and no such node can get a copy. v may be nil.
func (p *Planner) IsSitePartSafe(v *pb.ArtifactVersion) bool {
	if !p.HasSource(v) {
		return false
	}
	if slices.ContainsFunc(v.NodeIds, func(id string) bool { return p.isOutsideSite(v.SitePart, id) && p.isSource(id) }) {
		return true
	}
	stalled := p.stalls.stalledNodes(stored.VersionKey(v))
	if len(stalled) >= maxStallsPerRun {
		return true
	}
	// An awaited node counts, so that a leader change does not close a round without copies.
	class := contentClass{isVersion: true, queue: p.artifacts[v.Artifact].GetQueue()}
	canFetch := func(id string) bool {
		return p.isOutsideSite(v.SitePart, id) && !slices.Contains(stalled, id) && (p.hasSpace(id) || slices.Contains(v.NodeIds, id))
	}
	return !slices.ContainsFunc(p.nodes.targetsFor(class).ids, canFetch)
}
