package controller

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// replicaRing chooses the nodes that hold replicas of in-memory checkpoints. The gang's nodes form
// a ring ordered by rack, and each node replicates to the node one rack further on. Each node
// therefore always receives from the same peer, and has that peer's previous step as a delta base.
type replicaRing struct {
	ring        []string       // IDs of the gang's nodes that can hold a replica
	ringIndex   map[string]int // position in ring by node ID
	shift       int
	candidates  []string // IDs of all nodes that can hold a replica
	startOffset int      // per-job offset into candidates, which spreads jobs across nodes
	multiRack   bool     // the candidates span more than one rack
	rackOf      func(id string) string
}

func newReplicaRing(s tierPlanInput) *replicaRing {
	p := &replicaRing{candidates: s.Targets, ringIndex: map[string]int{}, shift: 1, rackOf: func(id string) string { return s.Node(id).GetLabels()["rack"] }}
	p.multiRack = slices.ContainsFunc(s.Targets, func(id string) bool { return p.rackOf(id) != p.rackOf(s.Targets[0]) })
	p.startOffset = int(state.RendezvousScore([]byte(s.Job.Id), "") % uint64(max(len(s.Targets), 1)))
	p.ring = slices.DeleteFunc(slices.Clone(s.GangNodes), func(id string) bool { return countInSorted([]string{id}, s.Targets) == 0 })
	slices.SortFunc(p.ring, func(a, b string) int { return cmp.Or(cmp.Compare(p.rackOf(a), p.rackOf(b)), cmp.Compare(a, b)) })
	p.ring = slices.Compact(p.ring)
	sizes := map[string]int{}
	for i, id := range p.ring {
		p.ringIndex[id] = i
		sizes[p.rackOf(id)]++
		p.shift = max(p.shift, sizes[p.rackOf(id)])
	}
	if len(sizes) < 2 {
		p.shift = 1
	}
	return p
}

// pickTarget returns the node for an additional replica of a checkpoint, or "" if no node is
// available. It prefers a node in another rack, and then a node of the gang, where a restarted rank
// can read the replica locally.
func (r *replicaRing) pickTarget(part *pb.Checkpoint) string {
	at := int(part.Rank)
	for _, id := range part.NodeIds {
		if i, curr := r.ringIndex[id]; curr {
			at = i
			break
		}
	}
	other := func(id string) bool { return !slices.Contains(part.NodeIds, id) }
	apart := func(id string) bool {
		return !slices.ContainsFunc(part.NodeIds, func(holder string) bool { return r.rackOf(holder) == r.rackOf(id) })
	}
	if r.multiRack {
		if id := r.nextMatchingNode(at, apart); id != "" {
			return id
		}
	}
	return r.nextMatchingNode(at, other)
}

// nextMatchingNode returns the next node that satisfies fits for ring position at. It searches the
// gang's ring first and then all candidates.
func (r *replicaRing) nextMatchingNode(at int, fits func(string) bool) string {
	for i := range r.ring {
		if id := r.ring[(at+r.shift+i)%len(r.ring)]; fits(id) {
			return id
		}
	}
	n := 0
	for _, id := range r.candidates {
		if fits(id) {
			n++
		}
	}
	// Spread the replicas from one rack over the nodes of other racks.
	skip := (r.startOffset + at) % max(n, 1)
	for _, id := range r.candidates {
		if fits(id) {
			if skip == 0 {
				return id
			}
			skip--
		}
	}
	return ""
}
