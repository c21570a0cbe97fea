package replication

import (
	"cmp"
	"math"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

const (
	// maxPeerShare limits the replicas that a node receives because it is in another rack, as a multiple
	// of an even share. Without the limit, a small rack would receive all replicas of a large one.
	maxPeerShare = 4
	// maxPeerCandidates is the number of nodes among which a search picks the least loaded one.
	maxPeerCandidates = 16
)

// replicaRing chooses the peers, which are the nodes that hold the replicas of a job's checkpoints.
// The gang's nodes form a ring ordered by rack and machine, and each node replicates to the node one
// rack or one machine further on. If that node does not qualify, the least loaded other node takes its
// place. A rank keeps its peer, so the peer already has the files of the previous step and receives only
// the new bytes.
type replicaRing struct {
	targets   replicaTargets
	wanted    int            // desired number of holders per checkpoint
	ring      []string       // IDs of the gang's nodes that can hold a replica
	ringIndex map[string]int // position in ring by node ID
	shift     int
	multiRack bool     // the targets span more than one rack
	gangNodes []string // by rank
	isOld     bool     // see state.HasOldResults

	fetchers map[stored.Key]string // the node that the previous plan chose for a part
	// IDs of the targets that hold or fetch any part of a rank, starting with those of the newest part.
	holdersByRank map[int32][]string
	load          map[string]int    // number of other nodes' ranks of which a node holds or fetches a part
	maxLoad       int               // see maxPeerShare
	peerOfNode    map[string]string // the latest result of leastLoaded, by holder
	order         probeOrder        // continues from one search to the next
	fullRacks     map[string]bool   // the racks for which all nodes of other racks have reached maxLoad
}

func newReplicaRing(input tierPlanInput) *replicaRing {
	r := &replicaRing{
		targets:       input.replicaTargets(),
		wanted:        input.ReplicaCount,
		ringIndex:     map[string]int{},
		multiRack:     input.MultiRack,
		gangNodes:     input.GangNodes,
		isOld:         state.HasOldResults(input.Job, input.NowMS),
		fetchers:      map[stored.Key]string{},
		holdersByRank: map[int32][]string{},
		load:          map[string]int{},
		peerOfNode:    map[string]string{},
		order:         newProbeOrder(input.Job.Id, len(input.Targets)),
		fullRacks:     map[string]bool{},
	}
	gang := sortedSet(slices.Clone(input.GangNodes))
	ranksPerNode := max((len(input.GangNodes)+len(gang)-1)/max(len(gang), 1), 1)
	r.maxLoad = maxPeerShare * ranksPerNode * max(r.wanted-1, 1)
	r.buildRing(r.targets.counted(gang))
	for i := range input.Steps {
		for _, part := range input.Steps[i].Ranks {
			for _, id := range part.NodeIds {
				r.addHolder(part.Rank, id)
			}
		}
	}
	for _, f := range input.Fetches {
		r.fetchers[f.ref.Key] = f.node
		r.addHolder(f.ref.Rank, f.node)
	}
	return r
}

func (r *replicaRing) buildRing(ids []string) {
	type place struct{ rack, machine, id string }
	places := make([]place, len(ids))
	for i, id := range ids {
		places[i] = place{r.rackOf(id), r.targets.machineOf(id), id}
	}
	slices.SortFunc(places, func(a, b place) int {
		return cmp.Or(cmp.Compare(a.rack, b.rack), cmp.Compare(a.machine, b.machine), cmp.Compare(a.id, b.id))
	})
	for i, p := range places {
		r.ring = append(r.ring, p.id)
		r.ringIndex[p.id] = i
	}
	r.shift = cmp.Or(largestDomain(r.ring, r.rackOf), largestDomain(r.ring, r.targets.machineOf), 1)
}

func (r *replicaRing) rackOf(id string) string { return rackOf(r.targets.node(id)) }

// addHolder records that a node holds or fetches a part of a rank.
func (r *replicaRing) addHolder(rank int32, id string) {
	if slices.Contains(r.holdersByRank[rank], id) || !r.targets.contains(id) {
		return
	}
	r.holdersByRank[rank] = append(r.holdersByRank[rank], id)
	if int(rank) >= len(r.gangNodes) || r.gangNodes[rank] != id {
		r.load[id]++
	}
}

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
// available. Among the nodes that pickNewHolder allows, it prefers the node that is already fetching the
// checkpoint, and then a node in another rack.
func (r *replicaRing) pickTarget(part *pb.Checkpoint, stalled []string) string {
	isInOtherRack := func(id string) bool {
		return !slices.ContainsFunc(part.NodeIds, func(holder string) bool { return r.rackOf(holder) == r.rackOf(id) })
	}
	search := func(fits func(string) bool) string {
		if r.multiRack {
			fitsInOtherRack := func(id string) bool { return isInOtherRack(id) && fits(id) }
			if id := r.findPeer(part, fitsInOtherRack, r.maxLoad); id != "" {
				return id
			}
		}
		return r.findPeer(part, fits, math.MaxInt)
	}
	fetcher := r.fetchers[stored.PartKey(part)]
	if r.isOld {
		search = r.targets.withSpace(search, part.NodeIds, nil, part.SizeBytes)
	}
	id := r.targets.pickNewHolder(part.NodeIds, r.wanted, stalled, r.targets.preferNodes([]string{fetcher}, search))
	r.addHolder(part.Rank, id)
	return id
}

// findPeer returns a node that satisfies fits, or "". A node that holds another part of the same
// rank overrides the ring's order, so the peer stays the same when the gang or the cluster changes. Any
// other node must have a load below maxLoad.
func (r *replicaRing) findPeer(part *pb.Checkpoint, fits func(string) bool, maxLoad int) string {
	next := r.nextInRing(part)
	holders := r.holdersByRank[part.Rank]
	if slices.Contains(holders, next) && fits(next) {
		return next
	}
	if i := slices.IndexFunc(holders, fits); i >= 0 {
		return holders[i]
	}
	hasCapacity := func(id string) bool { return id != "" && r.load[id] < maxLoad && fits(id) }
	if hasCapacity(next) {
		return next
	}
	// The ranks of a node share their peer, so that fewer pairs of failed nodes lose a step.
	holder := part.NodeIds[0]
	if peer := r.peerOfNode[holder]; r.load[peer] < r.maxLoad/maxPeerShare && hasCapacity(peer) {
		return peer
	}
	isLimited := maxLoad != math.MaxInt
	if isLimited && r.fullRacks[r.rackOf(holder)] {
		return ""
	}
	peer := r.leastLoaded(hasCapacity)
	r.peerOfNode[holder] = peer
	if peer == "" && isLimited && len(part.NodeIds) == 1 {
		r.fullRacks[r.rackOf(holder)] = true
	}
	return peer
}

// nextInRing returns the ring's peer for a part, or "" if the ring is empty. A restarted rank can often
// read a replica in the ring locally.
func (r *replicaRing) nextInRing(part *pb.Checkpoint) string {
	if len(r.ring) == 0 {
		return ""
	}
	at := int(part.Rank)
	for _, id := range part.NodeIds {
		if i, inRing := r.ringIndex[id]; inRing {
			at = i
			break
		}
	}
	return r.ring[(at+r.shift)%len(r.ring)]
}

// leastLoaded returns the least loaded of the next maxPeerCandidates targets that satisfy fits, or "".
func (r *replicaRing) leastLoaded(fits func(string) bool) (best string) {
	candidates := 0
	for range r.targets.ids {
		id := r.targets.ids[r.order.next()]
		if !fits(id) {
			continue
		}
		if best == "" || r.load[id] < r.load[best] {
			best = id
		}
		candidates++
		if r.load[best] == 0 || candidates == maxPeerCandidates {
			break
		}
	}
	return best
}
