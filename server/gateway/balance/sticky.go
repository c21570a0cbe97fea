package balance

import "github.com/cespare/xxhash/v2"

// PinForReplica returns the Request.Pin value that selects the replica id.
func PinForReplica(id string) uint64 { return xxhash.Sum64String(id) }

// IsSticky reports whether the request is bound to one replica. A sticky request waits for that
// replica even if other replicas have capacity.
func (r *Request) IsSticky() bool { return r.ClientHash != 0 || r.Pin != 0 }

// stickyReplica returns the replica that a sticky request is bound to, or nil if any replica may be
// used. Replicas that were tried or have an open circuit are skipped. Clients are mapped by
// rendezvous hashing, so all gateways agree and removing a replica does not move the clients of
// other replicas.
func (bl *Balancer) stickyReplica(r Request, tried []string) (best *replicaState) {
	highest := uint64(0)
	for _, m := range bl.members {
		if m.circuit.openFor > 0 || containsID(tried, m.ID) {
			continue
		}
		if r.Pin != 0 && m.idHash == r.Pin {
			return m
		}
		if h := mix64(m.idHash ^ r.ClientHash); r.ClientHash != 0 && (best == nil || h > highest) {
			best, highest = m, h
		}
	}
	return best
}
