package replication

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// replicaTargets holds the nodes that can store a replica of some content. Its methods decide
// whether a checkpoint or an artifact version needs another replica, and which nodes qualify.
type replicaTargets struct {
	ids  []string // sorted; only replicas on these nodes count
	node func(id string) *pb.Node
	// If not nil, usedAll is set when a result depends on other targets than the holders.
	usedAll *bool
}

func (t replicaTargets) noteUseOfAll() {
	if t.usedAll != nil {
		*t.usedAll = true
	}
}

// nodeSearch returns the most preferred node that satisfies fits, or "".
type nodeSearch func(fits func(id string) bool) string

func (t replicaTargets) contains(id string) bool { return containsSorted(t.ids, id) }

func (t replicaTargets) machineOf(id string) string { return state.MachineID(id, t.node(id)) }

// machinesOf returns the distinct machines of the nodes.
func (t replicaTargets) machinesOf(ids []string) (machines []string) {
	for _, id := range ids {
		if machine := t.machineOf(id); !slices.Contains(machines, machine) {
			machines = append(machines, machine)
		}
	}
	return machines
}

// countMachines returns the number of distinct machines, up to limit, of the nodes that satisfy counts.
func countMachines(ids []string, limit int, counts func(id string) bool, node func(id string) *pb.Node) int {
	machines := make([]string, 0, state.DefaultReplicaCount)
	for _, id := range ids {
		if len(machines) >= limit {
			break
		}
		if !counts(id) {
			continue
		}
		if machine := state.MachineID(id, node(id)); !slices.Contains(machines, machine) {
			machines = append(machines, machine)
		}
	}
	return len(machines)
}

// counted returns the holders whose replicas count.
func (t replicaTargets) counted(holders []string) []string {
	return slices.DeleteFunc(slices.Clone(holders), func(id string) bool { return !t.contains(id) })
}

// outside returns a function that reports whether a node is on none of the machines.
func (t replicaTargets) outside(machines []string) func(id string) bool {
	return func(id string) bool { return !slices.Contains(machines, t.machineOf(id)) }
}

// hasEnoughReplicas reports whether the holders include wanted nodes on as many machines. If the
// targets have fewer nodes or machines, the holders must include all of those.
func (t replicaTargets) hasEnoughReplicas(holders []string, wanted int) bool {
	if countMachines(holders, wanted, t.contains, t.node) >= wanted {
		return true
	}
	t.noteUseOfAll()
	if countInSorted(holders, t.ids) < min(wanted, len(t.ids)) {
		return false
	}
	if len(holders) >= state.MaxCheckpointHolders {
		return true
	}
	return !slices.ContainsFunc(t.ids, t.outside(t.machinesOf(t.counted(holders))))
}

// pickNewHolder returns the node for another replica of content that lacks replicas, or "". The
// node shares a holder's machine only if no other machine qualifies. stalled lists the nodes that
// have failed to fetch the content, oldest failure first. Those nodes are the last choice.
func (t replicaTargets) pickNewHolder(holders []string, wanted int, stalled []string, search nodeSearch) string {
	t.noteUseOfAll()
	counted := t.counted(holders)
	rules := []func(id string) bool{
		t.outside(t.machinesOf(holders)),
		t.outside(t.machinesOf(counted)),
	}
	if len(counted) < wanted {
		rules = append(rules, func(string) bool { return true })
	}
	for retried := range len(stalled) + 1 {
		excluded := slices.Concat(holders, stalled[retried:])
		for _, allows := range rules {
			fits := func(id string) bool { return !slices.Contains(excluded, id) && allows(id) }
			if id := search(fits); id != "" {
				return id
			}
		}
	}
	return ""
}

// searchByName prefers the targets with the highest rendezvous scores for a name.
func (t replicaTargets) searchByName(name string) nodeSearch {
	key := []byte(name)
	return func(fits func(id string) bool) (best string) {
		var bestScore uint64
		for _, id := range t.ids {
			score := state.RendezvousScore(key, id)
			if (best == "" || score > bestScore) && fits(id) {
				best = id
				bestScore = score
			}
		}
		return best
	}
}

// searchFrom tries the targets in the probe order of a name. Unlike searchByName, it stops at the first
// target that fits.
func (t replicaTargets) searchFrom(name string) nodeSearch {
	return func(fits func(id string) bool) string {
		order := newProbeOrder(name, len(t.ids))
		for range t.ids {
			if id := t.ids[order.next()]; fits(id) {
				return id
			}
		}
		return ""
	}
}

// probeOrder visits each position of a list once in every round. Its start and its stride come from a
// name, so different names spread over the list, even if a long run of nodes does not fit.
type probeOrder struct{ at, stride, length int }

func newProbeOrder(name string, length int) probeOrder {
	if length == 0 {
		return probeOrder{}
	}
	hash := sha256.Sum256([]byte(name))
	order := probeOrder{length: length}
	order.at = int(binary.BigEndian.Uint64(hash[:]) % uint64(length))
	order.stride = int(binary.BigEndian.Uint64(hash[8:]) % uint64(length))
	for greatestCommonDivisor(order.stride, length) != 1 {
		order.stride++
	}
	return order
}

func (o *probeOrder) next() int {
	o.at = (o.at + o.stride) % o.length
	return o.at
}

func greatestCommonDivisor(a, b int) int {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// preferNodes tries the targets among ids before it calls fallback.
func (t replicaTargets) preferNodes(ids []string, fallback nodeSearch) nodeSearch {
	return func(fits func(id string) bool) string {
		for _, id := range ids {
			if t.contains(id) && fits(id) {
				return id
			}
		}
		return fallback(fits)
	}
}

// countInSorted returns how many of ids appear in the sorted slice nodes.
func countInSorted(ids, nodes []string) (n int) {
	for _, id := range ids {
		if containsSorted(nodes, id) {
			n++
		}
	}
	return n
}

func containsSorted(nodes []string, id string) bool {
	_, found := slices.BinarySearch(nodes, id)
	return found
}
