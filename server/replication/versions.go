package replication

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// versionsPerPeer is the number of consecutive versions from different jobs that share their second node.
// That node receives only the differences, and the limit keeps it from receiving the outputs of all jobs.
const versionsPerPeer = 32

// versionPlan is the plan for one artifact version.
type versionPlan struct {
	fetches []fetch // at most one
	// The holders in excess of the wanted count. Such a node fetched the version for a task, and may
	// delete its copy to free disk space.
	spare        []string
	holders      []string // the holders from which spare was chosen
	usesAllNodes bool
}

// isSpareOn reports whether a node may delete its copy of v. An outdated plan allows no deletion.
func (plan *versionPlan) isSpareOn(nodeID string, v *pb.ArtifactVersion) bool {
	if plan == nil || !slices.Contains(plan.spare, nodeID) {
		return false
	}
	for _, id := range plan.holders {
		if !containsSorted(v.NodeIds, id) && !slices.Contains(plan.spare, id) {
			return false
		}
	}
	return true
}

// planVersion returns the plan for an artifact version, or nil if the version needs none. It changes no
// plan.
func (p *Planner) planVersion(key stored.Key, now Time) *versionPlan {
	v := p.st.ArtifactVersion(key.Artifact, key.Version)
	if len(v.GetNodeIds()) == 0 {
		return nil
	}
	wanted := cmp.Or(int(v.Copies), state.DefaultReplicaCount)
	class := contentClass{isVersion: true, queue: p.artifacts[v.Artifact].GetQueue()}
	if v.SitePart != nil {
		return p.planSitePart(v, class)
	}
	if v.Image != nil && v.Pin == nil && !p.st.IsVersionInUse(v) { // an unused image is a cache of its registry
		return &versionPlan{spare: v.NodeIds}
	}
	if p.moves[key] != "" { // no copy is spare, so that the new copy stays until the leader has deleted the old one
		return &versionPlan{fetches: p.moveFetches(versionRef(v), v.NodeIds)}
	}
	if len(v.NodeIds) == wanted && p.nodes.hasCopiesInService(class, v.NodeIds, wanted) {
		return nil
	}

	// A node that excludes the queue is a target only if all other nodes exclude it too.
	isExcluded := func(id string) bool { return !state.NodeAllowsQueue(p.nodes.record(id), class.queue) }
	plan := &versionPlan{holders: v.NodeIds, usesAllNodes: slices.ContainsFunc(v.NodeIds, isExcluded)}
	targets := replicaTargets{ids: p.nodes.targetsFor(class).ids, node: p.nodes.record, usedAll: &plan.usesAllNodes}
	hasEnough := targets.hasEnoughReplicas(v.NodeIds, wanted)
	if !hasEnough && p.HasSource(v) && !v.Volume.GetDeferred() {
		ref := versionRef(v)
		search := targets.preferNodes(p.preferredHolders(v), p.searchNearPrevious(v, targets))
		if p.isOldResult(v, now.UnixMS) {
			search = targets.withSpace(search, v.NodeIds, p.nodes.fetchers[key], v.SizeBytes)
		}
		if id := targets.pickNewHolder(v.NodeIds, wanted, p.stalls.stalledNodes(ref.Key), search); id != "" {
			plan.fetches = []fetch{{id, ref}}
		}
	}
	// The copy of an awaited node may be gone, so it must not make another copy spare.
	if slices.ContainsFunc(v.NodeIds, func(id string) bool { return p.nodes.get(id).isAwaited() }) {
		return plan
	}
	plan.spare = surplusReplicaNodes(v, targets, wanted)
	if !hasEnough || len(targets.ids) == 0 {
		return plan
	}
	for _, id := range v.NodeIds {
		// A limited node that is not a target stores an artifact only because one of its queues used it.
		if isExcluded(id) && !targets.contains(id) && p.nodes.get(id).isSource() {
			plan.spare = append(plan.spare, id)
		}
	}
	return plan
}

func versionRef(v *pb.ArtifactVersion) stored.Ref { return stored.FromWire(versionToWire(v)) }

// preferredHolders returns the nodes that already have some or all of v, without a recorded copy.
func (p *Planner) preferredHolders(v *pb.ArtifactVersion) []string {
	// A fetch continues on its node.
	ids := slices.Clone(p.nodes.fetchers[stored.VersionKey(v)])
	// A node that serves the version reports its copy only after a sync, and needs no transfer.
	for id := range p.st.JobsUsingArtifact(v.Artifact, v.Version) {
		replica := p.st.Job(id)
		loaded := replica.GetReplica().GetWeights().GetLoaded().GetContent()
		if !bytes.Equal(loaded.GetManifestSha256(), v.ManifestSha256) {
			continue
		}
		if task := p.st.Task(state.TaskID(id, replica.Epoch, 0)); task.GetState() == pb.TaskState_TASK_STATE_RUNNING {
			ids = append(ids, task.NodeId)
		}
	}
	return ids
}

// searchNearPrevious prefers the targets that hold or fetch the previous version, because they receive only the
// differences. The search probes the holders, so the copies of different artifacts spread over them.
func (p *Planner) searchNearPrevious(v *pb.ArtifactVersion, targets replicaTargets) nodeSearch {
	seed := peerSeed(v)
	previous := p.previousVersion(v)
	isRelated := previous != nil && (v.JobId == "" || previous.JobId == v.JobId || peerSeed(previous) == seed)
	if !isRelated {
		return targets.searchFrom(seed)
	}
	searchHolders := replicaTargets{ids: previous.NodeIds}.searchFrom(seed)
	searchOthers := targets.preferNodes(p.nodes.fetchers[stored.VersionKey(previous)], targets.searchFrom(seed))
	return func(fits func(id string) bool) string {
		if id := searchHolders(func(id string) bool { return targets.contains(id) && fits(id) }); id != "" {
			return id
		}
		return searchOthers(fits)
	}
}

// previousVersion returns the existing version that precedes v, or nil.
func (p *Planner) previousVersion(v *pb.ArtifactVersion) *pb.ArtifactVersion {
	if volume := p.st.Volume(state.PurposeOf(p.st, v.Artifact).VolumeId); volume != nil {
		return p.st.ArtifactVersion(v.Artifact, volume.PreviousVersion)
	}
	for previous := range p.st.ArtifactVersionsBefore(v.Artifact, v.Version) {
		return previous
	}
	return nil
}

// peerSeed returns a name that the versions with the same second node share. The runs of a sweep write
// unrelated files at the same time, so each run has its own name.
func peerSeed(v *pb.ArtifactVersion) string {
	switch {
	case v.JobId == "":
		return v.Artifact
	case v.Array != "":
		return v.Artifact + " " + v.JobId
	}
	return fmt.Sprint(v.Artifact, " ", v.Version/versionsPerPeer)
}

// surplusReplicaNodes returns the holders of a version in excess of the wanted replica count. The
// holders that stay are chosen like new holders, so they are on different machines if possible.
func surplusReplicaNodes(v *pb.ArtifactVersion, targets replicaTargets, wanted int) []string {
	if countInSorted(v.NodeIds, targets.ids) <= wanted {
		return nil
	}
	holders := replicaTargets{ids: targets.counted(v.NodeIds), node: targets.node}
	var kept []string
	for range wanted {
		kept = append(kept, holders.pickNewHolder(kept, wanted, nil, holders.searchByName(peerSeed(v))))
	}
	return slices.DeleteFunc(holders.ids, func(id string) bool { return slices.Contains(kept, id) })
}

// setVersionPlan replaces the plan of a version, and marks the nodes that the difference affects. A nil
// plan removes the version.
func (p *Planner) setVersionPlan(key stored.Key, plan *versionPlan, now Time) {
	old := p.versions[key]
	if old == nil && plan == nil {
		return
	}
	if old == nil {
		old = &versionPlan{}
	}
	if plan == nil {
		delete(p.versions, key)
		plan = &versionPlan{}
	} else {
		p.versions[key] = plan
	}
	p.replaceFetches(old.fetches, plan.fetches, now)
	setMember(p.openVersions, key, plan.usesAllNodes)
	if slices.Equal(old.spare, plan.spare) && slices.Equal(old.holders, plan.holders) {
		return
	}
	for _, id := range slices.Concat(old.spare, plan.spare) {
		p.markCopy(key, id)
	}
}
