package metrics

import (
	"sync"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits on node samples, which are kept only in the leader's memory.
const (
	maxSampledNodes   = 16384
	maxSampledDevices = limits.Devices // per node; a sample with more devices is dropped
	maxSampleListLen  = 256            // interfaces, huge page sizes, links or blocked paths per node
)

// NodeSampleCache stores the latest resource sample of each node. The zero value is ready to use.
// The cache is safe for concurrent use.
type NodeSampleCache struct {
	mu    sync.Mutex
	nodes map[string]*pb.NodeSample
}

// Record stores a node's sample. The caller must not modify s afterwards.
func (n *NodeSampleCache) Record(nodeID string, s *pb.NodeSample) {
	if s == nil || len(s.Devices) > maxSampledDevices || max(len(s.Interfaces), len(s.HugePagesFree), len(s.Links), len(s.BlockedPaths)) > maxSampleListLen {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.nodes == nil {
		n.nodes = map[string]*pb.NodeSample{}
	}
	if _, known := n.nodes[nodeID]; !known && len(n.nodes) >= maxSampledNodes {
		clear(n.nodes) // drops removed nodes; live nodes report again within seconds
	}
	n.nodes[nodeID] = s
}

// Latest returns the latest sample of a node, or nil if there is none.
func (n *NodeSampleCache) Latest(nodeID string) *pb.NodeSample {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.nodes[nodeID]
}
