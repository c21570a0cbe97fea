package replication

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file finds the plans and the nodes that a change affects.

// SetState advances the planner to a newer state. Its cost is proportional to the changes.
func (p *Planner) SetState(st *state.State) {
	old := p.st
	if st == old {
		return
	}
	p.st = st
	changes := p.content.Advance(st)
	for _, c := range changes.Nodes {
		p.updateNode(cmp.Or(c.New, c.Old).Id)
	}
	if len(p.nodes.departing) > 0 {
		for id := range st.NodesWithChangedTasks(old) {
			if p.nodes.departing[id] {
				p.updateNode(id)
			}
		}
	}
	if len(p.nodes.departing) > 0 && !st.SameVolumes(old) {
		for id := range st.NodesWithChangedVolumes(old) {
			p.nodes.markDeparture(id)
		}
	}
	for _, c := range changes.Parts {
		key := stored.PartKey(cmp.Or(c.New, c.Old))
		p.markHolders(key, c.Old.GetNodeIds())
		p.markHolders(key, c.New.GetNodeIds())
	}
	for _, c := range changes.Versions {
		key := stored.VersionKey(cmp.Or(c.New, c.Old))
		p.staleVersions.push(key)
		p.countLostSiteCopy(c.Old, c.New)
		p.markHolders(key, c.Old.GetNodeIds())
		p.markHolders(key, c.New.GetNodeIds())
	}
	for _, c := range changes.Artifacts {
		if c.New == nil {
			delete(p.artifacts, c.Old.Name)
		} else if c.Old == nil || !haveSameOwner(c.Old, c.New) {
			p.artifacts[c.New.Name] = c.New
			p.invalidateArtifact(c.New.Name)
		}
	}
	for _, id := range changes.Jobs {
		p.staleJobs.push(id)
	}
	for v := range st.VersionsWithChangedUsers(old) {
		if v.Image != nil {
			p.staleVersions.push(stored.VersionKey(v))
		}
	}
	was, is := old.Cluster(), st.Cluster()
	if was.GetPaused() != is.GetPaused() || was.GetStateVersion() != is.GetStateVersion() {
		p.invalidateAll()
	}
}

// SetConnected records whether a node has a live session. A node whose session has ended is awaited for a
// while.
func (p *Planner) SetConnected(nodeID string, connected bool, now time.Duration) {
	if p.nodes.get(nodeID).isConnected() == connected {
		return
	}
	p.nodes.setConnected(nodeID, connected)
	if !connected {
		p.nodes.await(nodeID, now)
	}
	p.invalidateNode(nodeID)
	p.nodes.markDeparture(nodeID)
}

func (p *Planner) updateNode(id string) {
	change := p.nodes.setRecord(id, p.st.Node(id), p.st)
	p.nodes.markDeparture(id)
	if change.affectsPlans {
		p.invalidateNode(id)
	}
	if change.hasMoreSpace {
		p.invalidateOpenPlans()
	}
	if !change.affectsOtherHolders {
		return
	}
	for v := range p.st.NodeArtifacts(id) {
		p.markHolders(stored.VersionKey(v), v.NodeIds)
		if v.SitePart != nil && p.nodes.record(id).GetState() != pb.NodeState_NODE_STATE_READY {
			p.sitePartLosses++
		}
	}
	for part := range p.st.NodeCheckpoints(id) {
		p.markHolders(stored.PartKey(part), part.NodeIds)
		if plan := p.jobs[part.JobId]; plan != nil {
			plan.notBefore = 0 // the copies off a departing node must not wait
		}
	}
}

// markHolders marks the nodes that hold or fetch some content as changed.
func (p *Planner) markHolders(key stored.Key, holders []string) {
	for _, id := range holders {
		p.markCopy(key, id)
		p.nodes.markDeparture(id)
	}
	for _, id := range p.nodes.fetchers[key] {
		p.markCopy(key, id)
	}
}

// markCopy records that one entry of a node's holdings may have changed.
func (p *Planner) markCopy(key stored.Key, nodeID string) {
	if n := p.nodes.get(nodeID); n != nil && !key.IsPart() {
		n.versions = nil
	}
	p.MarkChanged(nodeID)
}

// invalidateNode marks the plans that depend on a node as stale.
func (p *Planner) invalidateNode(id string) {
	p.invalidateOpenPlans()
	for v := range p.st.NodeArtifacts(id) {
		p.staleVersions.push(stored.VersionKey(v))
	}
	for part := range p.st.NodeCheckpoints(id) {
		p.staleJobs.push(part.JobId)
	}
	for _, job := range p.nodes.jobs[id] {
		p.staleJobs.push(job)
	}
}

func (p *Planner) invalidateOpenPlans() {
	if len(p.openJobs)+len(p.openVersions) > 0 {
		p.openAreStale = true
	}
}

func (p *Planner) invalidateArtifact(name string) {
	for v := range p.st.ArtifactVersions(name) {
		key := stored.VersionKey(v)
		p.staleVersions.push(key)
		p.markHolders(key, v.NodeIds)
	}
}

func (p *Planner) invalidateAll() {
	for id := range p.st.CheckpointedJobs() {
		p.staleJobs.push(id)
	}
	p.invalidateArtifact("")
}

// invalidateExpired marks the plans as stale that time or a change of the nodes has outdated.
func (p *Planner) invalidateExpired(now Time) {
	for _, id := range p.nodes.endWaits(now.Elapsed) {
		p.invalidateNode(id)
	}
	for _, series := range p.stalls.check(now.Elapsed) {
		p.invalidateOpenPlans() // every plan with a fetch is open
		if plan := p.jobs[series.jobID]; plan != nil && series.hasStalled {
			plan.copying = nil // the next peer starts with the newest step
		}
	}
	if p.openAreStale {
		p.openAreStale = false
		for _, id := range slices.Sorted(maps.Keys(p.openJobs)) {
			p.staleJobs.push(id)
		}
		for _, key := range slices.SortedFunc(maps.Keys(p.openVersions), compareKeys) {
			p.staleVersions.push(key)
		}
	}
	if p.nextDueMS == 0 || now.UnixMS < p.nextDueMS {
		return
	}
	p.nextDueMS = 0
	var due []string
	for id, plan := range p.jobs { // unordered: sorted below
		if plan.dueMS > now.UnixMS {
			p.nextDueMS = earlier(p.nextDueMS, plan.dueMS)
		} else if plan.dueMS != 0 {
			due = append(due, id)
		}
	}
	slices.Sort(due)
	for _, id := range due {
		p.staleJobs.push(id)
	}
}

func haveSameOwner(a, b *pb.Artifact) bool {
	return a.GetOwner() == b.GetOwner() && a.GetQueue() == b.GetQueue()
}
