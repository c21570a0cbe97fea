package state

import (
	"cmp"
	"maps"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// healthIndex lists the content that has fewer copies on ready nodes than requested. In a healthy
// cluster it is empty.
type healthIndex struct {
	versions  map[string]*pb.ArtifactVersion // by key
	parts     map[string][]storedContent     // by job ID
	staleJobs map[string]bool                // jobs whose entries in parts are outdated
}

func newHealthIndex(st *State) *healthIndex {
	h := &healthIndex{versions: map[string]*pb.ArtifactVersion{}, parts: map[string][]storedContent{}, staleJobs: map[string]bool{}}
	isReady := map[string]bool{} // faster than a lookup in the state for each copy
	for n := range st.Nodes() {
		isReady[n.Id] = isNodeReady(n)
	}
	isAtRisk := func(id string) bool { return !isReady[id] }
	for v := range st.ArtifactVersions("") {
		if len(v.NodeIds) < wantedCopies(v.Copies) || slices.ContainsFunc(v.NodeIds, isAtRisk) {
			h.updateVersion(st, v)
		}
	}
	for id := range st.CheckpointedJobs() {
		h.staleJobs[id] = true
	}
	return h
}

func wantedCopies(requested int32) int { return cmp.Or(int(requested), DefaultReplicaCount) }

func (s *State) countReadyNodes(ids []string) (ready int) {
	for _, id := range ids {
		if isNodeReady(s.Node(id)) {
			ready++
		}
	}
	return ready
}

func (h *healthIndex) update(st *State, changes ContentChanges) {
	for _, c := range changes.Versions {
		if c.New == nil {
			delete(h.versions, string(artifactVersionKey(c.Old.Artifact, c.Old.Version)))
		} else {
			h.updateVersion(st, c.New)
		}
	}
	for _, id := range changes.Jobs {
		if st.hasJobCheckpoints(id) {
			h.staleJobs[id] = true
		} else {
			delete(h.staleJobs, id)
			delete(h.parts, id)
		}
	}
	for _, c := range changes.Nodes {
		if isNodeReady(c.Old) == isNodeReady(c.New) {
			continue
		}
		id := cmp.Or(c.New, c.Old).Id
		for v := range st.NodeArtifacts(id) {
			h.updateVersion(st, v)
		}
		for part := range st.NodeCheckpoints(id) {
			h.staleJobs[part.JobId] = true
		}
	}
}

func (h *healthIndex) updateVersion(st *State, v *pb.ArtifactVersion) {
	key := string(artifactVersionKey(v.Artifact, v.Version))
	if v.Image == nil && st.countReadyNodes(v.NodeIds) < max(wantedCopies(v.Copies), 1) { // llmos imports a lost image again
		h.versions[key] = v
	} else {
		delete(h.versions, key)
	}
}

func (h *healthIndex) updateJob(st *State, id string, j *jobContent) {
	wanted := max(wantedCopies(j.job.GetSpec().GetCheckpoint().GetCopies()), 1)
	var lacking []storedContent
	for _, c := range j.resumableParts() {
		if st.countReadyNodes(c.holders()) < wanted {
			lacking = append(lacking, c)
		}
	}
	if len(lacking) > 0 {
		h.parts[id] = lacking
	} else {
		delete(h.parts, id)
	}
}

// contentLackingCopies returns the content of the health index, artifact versions first.
func (x *ContentIndex) contentLackingCopies() (all []storedContent) {
	if x.health == nil {
		x.health = newHealthIndex(x.st)
	}
	h := x.health
	for id := range h.staleJobs { // unordered: each job has a separate entry
		h.updateJob(x.st, id, x.job(id))
	}
	clear(h.staleJobs)
	for _, key := range slices.Sorted(maps.Keys(h.versions)) {
		all = append(all, versionContent(x.st, h.versions[key]))
	}
	for _, id := range slices.Sorted(maps.Keys(h.parts)) {
		all = append(all, h.parts[id]...)
	}
	return all
}

// Health summarizes the content that has fewer copies than requested. A cluster that has fewer nodes in
// service than the requested number of copies needs only one copy per node.
func (x *ContentIndex) Health() *pb.ContentHealth {
	s := x.st
	h := &pb.ContentHealth{CheckpointsLost: s.Cluster().GetCheckpointsLost()}
	lacking := x.contentLackingCopies()
	if len(lacking) == 0 {
		return h
	}
	targets := newTargetCounter(s)
	for _, c := range lacking {
		ready := s.countReadyNodes(c.holders())
		switch {
		case len(c.holders()) == 0 && c.isStored:
		case len(c.holders()) == 0:
			h.Lost = c.addTo(h.Lost)
		case ready == 0:
			h.Unavailable = c.addTo(h.Unavailable)
		case c.part != nil && !isOnDisk(c.part): // by design, only some steps in memory are replicated
		case ready < targets.countFor(c): // the index lists only content with fewer copies than requested
			h.UnderReplicated = c.addTo(h.UnderReplicated)
		}
	}
	return h
}

// targetCounter counts the nodes that are not drained and may store some content.
type targetCounter struct {
	st        *State
	unlimited int
	limited   []*pb.Node // the nodes that are limited to queues
}

func newTargetCounter(st *State) *targetCounter {
	t := &targetCounter{st: st}
	for n := range st.Nodes() {
		switch {
		case n.Drain != nil:
		case len(n.Queues) > 0:
			t.limited = append(t.limited, n)
		default:
			t.unlimited++
		}
	}
	return t
}

func (t *targetCounter) countFor(c storedContent) int {
	if len(t.limited) == 0 {
		return t.unlimited
	}
	queue := t.st.Artifact(c.version.GetArtifact()).GetQueue()
	if c.part != nil {
		queue = JobQueue(t.st.Job(c.part.JobId).GetSpec())
	}
	count := t.unlimited + len(t.limited) - CountNodesExcluding(t.limited, queue)
	if count > 0 || c.part != nil {
		return count
	}
	for _, n := range t.limited {
		if NodeCanReadArtifactsOf(n, queue) {
			count++
		}
	}
	return count
}
