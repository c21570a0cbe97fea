package controller

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// replicaRing chooses the peers, which are the nodes that hold the replicas of a job's checkpoints.
// The gang's nodes form a ring ordered by rack and machine, and each node replicates to the node one
// rack or one machine further on. A rank keeps its peer, so the peer already has the files of the
// previous step and receives only the new bytes.
type replicaRing struct {
	targets     replicaTargets
	wanted      int            // desired number of holders per checkpoint
	ring        []string       // IDs of the gang's nodes that can hold a replica
	ringIndex   map[string]int // position in ring by node ID
	shift       int
	startOffset int  // per-job offset into the targets, which spreads jobs across nodes
	multiRack   bool // the targets span more than one rack
	// IDs of the targets that hold any part of a rank, starting with those of the newest part.
	holdersByRank map[int32][]string
}

func newReplicaRing(input tierPlanInput) *replicaRing {
	r := &replicaRing{targets: input.replicaTargets(), wanted: input.ReplicaCount, ringIndex: map[string]int{}, holdersByRank: map[int32][]string{}}
	r.multiRack = slices.ContainsFunc(input.Targets, func(id string) bool { return r.rackOf(id) != r.rackOf(input.Targets[0]) })
	r.startOffset = int(state.RendezvousScore([]byte(input.Job.Id), "") % uint64(max(len(input.Targets), 1)))
	r.ring = r.targets.counted(input.GangNodes)
	slices.SortFunc(r.ring, func(a, b string) int {
		return cmp.Or(cmp.Compare(r.rackOf(a), r.rackOf(b)), cmp.Compare(r.targets.machineOf(a), r.targets.machineOf(b)), cmp.Compare(a, b))
	})
	r.ring = slices.Compact(r.ring)
	for i, id := range r.ring {
		r.ringIndex[id] = i
	}
	r.shift = cmp.Or(largestDomain(r.ring, r.rackOf), largestDomain(r.ring, r.targets.machineOf), 1)
	for _, part := range distinctParts(input.Steps) {
		r.holdersByRank[part.Rank] = append(r.holdersByRank[part.Rank], r.targets.counted(part.NodeIds)...)
	}
	return r
}

func (r *replicaRing) rackOf(id string) string { return r.targets.node(id).GetLabels()["rack"] }

// largestDomain returns the highest number of nodes that share a domain, or 0 if all nodes do.
func largestDomain(nodes []string, domainOf func(id string) string) (largest int) {
	sizes := map[string]int{}
	for _, id := range nodes {
		domain := domainOf(id)
		sizes[domain]++
		largest = max(largest, sizes[domain])
	}
	if len(sizes) < 2 {
		return 0
	}
	return largest
}

// pickTarget returns the node for an additional replica of a checkpoint, or "" if no node is
// available. Among the nodes that pickNewHolder allows, it prefers a node in another rack.
func (r *replicaRing) pickTarget(part *pb.Checkpoint, stalled []string) string {
	isInOtherRack := func(id string) bool {
		return !slices.ContainsFunc(part.NodeIds, func(holder string) bool { return r.rackOf(holder) == r.rackOf(id) })
	}
	return r.targets.pickNewHolder(part.NodeIds, r.wanted, stalled, func(fits func(string) bool) string {
		if r.multiRack {
			if id := r.findPeer(part, func(id string) bool { return isInOtherRack(id) && fits(id) }); id != "" {
				return id
			}
		}
		return r.findPeer(part, fits)
	})
}

// findPeer returns a node that satisfies fits, or "". A node that holds another part of the same
// rank overrides the ring's order, so the peer stays the same when the gang or the cluster changes.
func (r *replicaRing) findPeer(part *pb.Checkpoint, fits func(string) bool) string {
	at := int(part.Rank)
	for _, id := range part.NodeIds {
		if i, inRing := r.ringIndex[id]; inRing {
			at = i
			break
		}
	}
	next := r.nextMatchingNode(at, fits)
	holders := r.holdersByRank[part.Rank]
	if i := slices.IndexFunc(holders, fits); i >= 0 && !slices.Contains(holders, next) {
		return holders[i]
	}
	return next
}

// nextMatchingNode returns the next node that satisfies fits for ring position at. It searches the
// gang's ring first, where a restarted rank can read the replica locally, and then all targets.
func (r *replicaRing) nextMatchingNode(at int, fits func(string) bool) string {
	for i := range r.ring {
		if id := r.ring[(at+r.shift+i)%len(r.ring)]; fits(id) {
			return id
		}
	}
	n := 0
	for _, id := range r.targets.ids {
		if fits(id) {
			n++
		}
	}
	// Spread the replicas from one rack over the nodes of other racks.
	skip := (r.startOffset + at) % max(n, 1)
	for _, id := range r.targets.ids {
		if fits(id) {
			if skip == 0 {
				return id
			}
			skip--
		}
	}
	return ""
}
