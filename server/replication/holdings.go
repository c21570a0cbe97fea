package replication

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// maxSources limits the other holders that a node learns for one copy. A popular artifact has hundreds,
// and the leader's route names those from which to fetch. The limit does not affect checkpoints.
const maxSources = 16

// Holdings lists the content that one node keeps or fetches. An agent deletes the content that it has
// reported and that its holdings omit.
type Holdings struct {
	versions  []nodeCopy // sorted by key
	parts     []nodeCopy // sorted by key
	retention []*pb.TreeRetention
}

// nodeCopy is a copy that a node has or must fetch. Either part or version is set.
type nodeCopy struct {
	part     *pb.Checkpoint
	version  *pb.ArtifactVersion
	artifact *pb.Artifact // set with version
	sources  []*pb.CheckpointSource
	tier     pb.Tier
	held     bool
	spare    bool
	partial  bool // see pb.Holding.Partial
}

func (c *nodeCopy) key() stored.Key {
	if c.part != nil {
		return stored.PartKey(c.part)
	}
	return stored.VersionKey(c.version)
}

func (c *nodeCopy) holders() []string {
	if c.part != nil {
		return c.part.NodeIds
	}
	return c.version.GetNodeIds()
}

func (c *nodeCopy) digest() []byte {
	if c.part != nil {
		return c.part.ManifestSha256
	}
	return c.version.GetManifestSha256()
}

// equal reports whether an agent would see no difference between two copies with the same key.
func (c *nodeCopy) equal(other *nodeCopy) bool {
	if c.held != other.held || c.spare != other.spare || c.tier != other.tier || c.partial != other.partial {
		return false
	}
	if !slices.Equal(c.sources, other.sources) || !haveSameOwner(c.artifact, other.artifact) {
		return false
	}
	if c.part != nil {
		return c.part == other.part || proto.Equal(withoutMembers(c.part), withoutMembers(other.part))
	}
	a, b := c.version, other.version
	isSameOrigin := a.User == b.User && a.Source == b.Source && a.CreatedMs == b.CreatedMs
	isSameOrigin = isSameOrigin && (a == b || proto.Equal(state.AdoptableVolumeState(a.Volume), state.AdoptableVolumeState(b.Volume)))
	return isSameOrigin && a.Copies == b.Copies && bytes.Equal(a.ManifestSha256, b.ManifestSha256)
}

// Len returns the number of copies.
func (h *Holdings) Len() int { return len(h.versions) + len(h.parts) }

func (h *Holdings) all() []nodeCopy { return slices.Concat(h.versions, h.parts) }

// Holdings returns the current holdings of a node. It takes the node's copies from the state and not
// from the plans, so a plan that is wrong or late cannot make the node delete a copy.
func (p *Planner) Holdings(nodeID string) *Holdings {
	h := &Holdings{versions: p.versionCopies(nodeID)}
	for part := range p.st.NodeCheckpoints(nodeID) {
		h.parts = append(h.parts, nodeCopy{part: part, held: true})
	}
	h.parts = p.addFetchesAndSources(h.parts, nodeID, true)
	for i := range h.parts {
		c := &h.parts[i]
		c.tier = p.jobs[c.part.JobId].tierOf(c.part)
		c.partial = p.jobs[c.part.JobId].isPartial(c.part)
	}
	for _, id := range p.nodes.jobs[nodeID] {
		if plan := p.jobs[id]; containsSorted(plan.retentionNodes, nodeID) {
			h.retention = append(h.retention, plan.retention)
		}
	}
	return h
}

// versionCopies returns the artifact versions of a node's holdings. They are many and rarely change, so the
// node keeps the list until a change marks it.
func (p *Planner) versionCopies(nodeID string) []nodeCopy {
	n := p.nodes.get(nodeID)
	if n.isConnected() && n.versions != nil && p.listsHeldVersions(n.versions, nodeID) {
		return n.versions
	}
	copies := []nodeCopy{}
	for v := range p.st.NodeArtifacts(nodeID) {
		isSpare := p.versions[stored.VersionKey(v)].isSpareOn(nodeID, v)
		copies = append(copies, nodeCopy{version: v, artifact: p.artifacts[v.Artifact], held: true, spare: isSpare})
	}
	copies = p.addFetchesAndSources(copies, nodeID, false)
	if n.isConnected() {
		n.versions = copies
	}
	return copies
}

// listsHeldVersions reports whether copies has every record of the versions that a node holds. It compares
// only pointers, and keeps a missed change from causing a deletion.
func (p *Planner) listsHeldVersions(copies []nodeCopy, nodeID string) bool {
	for v := range p.st.NodeArtifacts(nodeID) {
		at := slices.IndexFunc(copies, func(c nodeCopy) bool { return c.held })
		if at < 0 || copies[at].version != v {
			return false
		}
		copies = copies[at+1:]
	}
	return true
}

// addFetchesAndSources completes a node's sorted list of held parts or held versions.
func (p *Planner) addFetchesAndSources(copies []nodeCopy, nodeID string, areParts bool) []nodeCopy {
	held := len(copies)
	for _, ref := range p.nodes.fetches[nodeID] { // unordered: sorted below
		if ref.IsPart() != areParts {
			continue
		}
		if c, found := p.findCopy(ref); found && !slices.Contains(c.holders(), nodeID) {
			copies = append(copies, c)
		}
	}
	if len(copies) > held {
		slices.SortFunc(copies, func(a, b nodeCopy) int { return compareKeys(a.key(), b.key()) })
	}
	for i := range copies {
		copies[i].sources = p.sources(copies[i].holders(), nodeID)
	}
	return copies
}

// findCopy returns the records of the content. found is false if the state has no such content.
func (p *Planner) findCopy(ref stored.Ref) (c nodeCopy, found bool) {
	if ref.IsPart() {
		c.part = p.st.CheckpointRecord(ref.Wire())
	} else {
		c.version = p.st.ArtifactVersion(ref.Artifact, ref.Version)
		c.artifact = p.artifacts[ref.Artifact]
	}
	return c, (c.part != nil || c.version != nil) && string(c.digest()) == ref.Digest
}

// sources returns the ready holders other than a node. If there are more than maxSources, it returns
// those that follow the node, which spreads the nodes over the holders.
func (p *Planner) sources(holders []string, except string) []*pb.CheckpointSource {
	first := 0
	if len(holders) > maxSources {
		first, _ = slices.BinarySearch(holders, except)
	}
	var sources []*pb.CheckpointSource
	for i := 0; i < len(holders) && len(sources) < maxSources; i++ {
		id := holders[(first+i)%len(holders)]
		if n := p.nodes.get(id); id != except && n != nil && n.source != nil {
			sources = append(sources, n.source)
		}
	}
	return sources
}

// ReadyHolders returns the IDs of all ready nodes that store the content, other than the node except.
func (p *Planner) ReadyHolders(ref stored.Ref, except string) (ids []string) {
	c, found := p.findCopy(ref)
	if !found {
		return nil
	}
	for _, id := range c.holders() {
		if n := p.nodes.get(id); id != except && n != nil && n.source != nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// FindFetch returns the content with the given digest of which a node must fetch a replica.
func (p *Planner) FindFetch(nodeID, digest string) (found stored.Ref, ok bool) {
	for _, ref := range p.nodes.fetches[nodeID] { // unordered: the lowest key wins
		if ref.Digest == digest && (!ok || compareKeys(ref.Key, found.Key) < 0) {
			found = ref
			ok = true
		}
	}
	return found, ok
}

// diffHoldings returns the copies of next that old lacks or has in another form, and the keys that only
// old has.
func diffHoldings(old, next *Holdings) (changed []*nodeCopy, removed []stored.Key) {
	changed, removed = diffCopies(old.versions, next.versions)
	changedParts, removedParts := diffCopies(old.parts, next.parts)
	return append(changed, changedParts...), append(removed, removedParts...)
}

func diffCopies(old, next []nodeCopy) (changed []*nodeCopy, removed []stored.Key) {
	if isSameList := len(old) > 0 && len(old) == len(next) && &old[0] == &next[0]; isSameList {
		return nil, nil
	}
	rest := old
	for i := range next {
		c := &next[i]
		key := c.key()
		for len(rest) > 0 && rest[0].key() != key && compareKeys(rest[0].key(), key) < 0 {
			removed = append(removed, rest[0].key())
			rest = rest[1:]
		}
		isKnown := len(rest) > 0 && rest[0].key() == key
		if !isKnown || !rest[0].equal(c) {
			changed = append(changed, c)
		}
		if isKnown {
			rest = rest[1:]
		}
	}
	for i := range rest {
		removed = append(removed, rest[i].key())
	}
	return changed, removed
}

// Equal reports whether an agent would see no difference between h and other.
func (h *Holdings) Equal(other *Holdings) bool {
	changed, removed := diffHoldings(h, other)
	isSame := func(a, b *pb.TreeRetention) bool { return a == b || proto.Equal(a, b) }
	return len(changed)+len(removed) == 0 && slices.EqualFunc(h.retention, other.retention, isSame)
}
