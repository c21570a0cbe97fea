package state

import (
	"cmp"
	"fmt"
	"iter"
	"maps"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file stores node pools and their hosts.

const (
	// PoolLabel is the node label whose value is the name of the node's pool.
	PoolLabel = "pool"

	defaultPoolIdleTimeoutMS  = 10 * 60 * 1000
	defaultPoolStartTimeoutMS = 15 * 60 * 1000
)

// PoolHostName returns the name of a pool's host.
func PoolHostName(pool, suffix string) string { return pool + "-" + suffix }

// Pool returns a node pool, or nil.
func (s *State) Pool(name string) *pb.Pool { return lookupRecord(s.pools, []byte(name)) }

// Pools iterates over the node pools by name.
func (s *State) Pools() iter.Seq[*pb.Pool] { return s.pools.recordsWithPrefix(nil) }

// PoolHost returns a host of a node pool, or nil.
func (s *State) PoolHost(name string) *pb.PoolHost { return lookupRecord(s.poolHosts, []byte(name)) }

// PoolHosts iterates over the hosts of a pool by name.
func (s *State) PoolHosts(pool string) iter.Seq[*pb.PoolHost] {
	return hostsOfPool(s.poolHosts.recordsWithPrefix([]byte(PoolHostName(pool, ""))), pool)
}

// PoolHosts is like State.PoolHosts. The transaction must not be written to during the iteration.
func (t *Txn) PoolHosts(pool string) iter.Seq[*pb.PoolHost] {
	return hostsOfPool(t.poolHosts.recordsWithPrefix([]byte(PoolHostName(pool, ""))), pool)
}

// hostsOfPool omits the hosts of other pools, because one pool's name can be a prefix of another's.
func hostsOfPool(hosts iter.Seq[*pb.PoolHost], pool string) iter.Seq[*pb.PoolHost] {
	return func(yield func(*pb.PoolHost) bool) {
		for h := range hosts {
			if h.Pool == pool && !yield(h) {
				return
			}
		}
	}
}

// Pool returns a node pool, or nil.
func (t *Txn) Pool(name string) *pb.Pool { return t.pools.record([]byte(name)) }

// PoolCount returns the number of node pools.
func (t *Txn) PoolCount() int { return t.pools.Len() }

// PutPool stores a node pool.
func (t *Txn) PutPool(p *pb.Pool) { t.pools.putRecord([]byte(p.Spec.Name), p) }

// DeletePool deletes a node pool that has no hosts.
func (t *Txn) DeletePool(name string) { t.pools.removeRecord([]byte(name)) }

// PoolHost returns a host of a node pool, or nil.
func (t *Txn) PoolHost(name string) *pb.PoolHost { return t.poolHosts.record([]byte(name)) }

// PutPoolHost stores a host of a node pool.
func (t *Txn) PutPoolHost(h *pb.PoolHost) { t.poolHosts.putRecord([]byte(h.Name), h) }

// DeletePoolHost deletes the record of a host.
func (t *Txn) DeletePoolHost(name string) { t.poolHosts.removeRecord([]byte(name)) }

// PoolLimits returns the minimum and maximum number of hosts. Both are 0 while the pool is being removed.
func PoolLimits(p *pb.Pool) (minHosts, maxHosts int) {
	if p.Removing {
		return 0, 0
	}
	return int(p.Spec.MinHosts), int(p.Spec.MaxHosts)
}

// PoolIdleTimeoutMS returns how long a pool keeps an idle host.
func PoolIdleTimeoutMS(s *pb.PoolSpec) int64 {
	return cmp.Or(s.IdleTimeoutMs, defaultPoolIdleTimeoutMS)
}

// PoolStartTimeoutMS returns how long a new host has to join.
func PoolStartTimeoutMS(s *pb.PoolSpec) int64 {
	return cmp.Or(s.StartTimeoutMs, defaultPoolStartTimeoutMS)
}

// PoolHostCommands returns the commands that apply to a host of the pool with the spec s.
func PoolHostCommands(s *pb.PoolSpec, h *pb.PoolHost) *pb.PoolCommands {
	if h.Commands != nil {
		return h.Commands
	}
	return &pb.PoolCommands{CreateCommand: s.CreateCommand, DeleteCommand: s.DeleteCommand}
}

// PoolLabels returns the labels that a pool sets on its nodes.
func PoolLabels(s *pb.PoolSpec) map[string]string {
	labels := map[string]string{}
	maps.Copy(labels, s.GetLabels())
	labels[PoolLabel] = s.GetName()
	return labels
}

// PoolShapeMismatch describes how the GPUs of a node differ from a pool's shape, or returns "". CPUs
// and memory are not compared, because every agent reserves a part of them.
func PoolShapeMismatch(s *pb.PoolSpec, n *pb.Node) string {
	matching, other := 0, ""
	for _, d := range n.Devices {
		if d.Health == pb.DeviceHealth_DEVICE_HEALTH_GONE {
			continue
		}
		if taskconventions.GPUModelMatches(s.GpuModel, d.Model) {
			matching++
		} else {
			other = fmt.Sprintf(" (it has the model %s)", d.Model)
		}
	}
	if matching >= int(s.Gpus) {
		return ""
	}
	return fmt.Sprintf("has %d of the %d %s GPUs in the pool's shape%s", matching, s.Gpus, s.GpuModel, other)
}

func checkPoolHosts(c *invariantChecker) {
	for h := range c.s.poolHosts.recordsWithPrefix(nil) {
		joined := h.State == pb.PoolHostState_POOL_HOST_STATE_JOINED
		if c.s.Pool(h.Pool) == nil || joined != (h.NodeId != "") || joined && c.s.Node(h.NodeId).GetPoolHost() != h.Name {
			c.fail("host %s (pool %s, state %s, node %q) does not match the pool and node tables", h.Name, h.Pool, EnumText(h.State), h.NodeId)
		}
	}
}

// lastCopiesReader is implemented by State and Txn.
type lastCopiesReader interface {
	LastCopies(nodeID string) *pb.ContentSummary
}

// IsKeptAfterDeparture reports whether a node's host has departed with data that no other node has. A
// pool keeps the record of such a host, which may only be rebooting, but the host does not count toward
// the pool's maximum. n may be nil.
func IsKeptAfterDeparture(r lastCopiesReader, n *pb.Node) bool {
	return n.GetDeparture() != nil && !isNodeReady(n) && (r.LastCopies(n.Id) != nil || LocalDataFault(n) != nil)
}
