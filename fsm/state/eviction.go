package state

import pb "llmos/proto/llmos/v1"

// IsPreemption reports whether an eviction kind is a preemption. Jobs with NoPreempt are exempt
// from these kinds.
func IsPreemption(kind pb.EvictionKind) bool {
	return kind == pb.EvictionKind_EVICTION_KIND_PRIORITY || kind == pb.EvictionKind_EVICTION_KIND_RECLAIM || kind == pb.EvictionKind_EVICTION_KIND_FAIR
}

// DescribeEviction returns a human-readable description of an eviction kind, or "" for an unknown
// kind.
func DescribeEviction(kind pb.EvictionKind) string { return evictionText[kind] }

var evictionText = map[pb.EvictionKind]string{
	pb.EvictionKind_EVICTION_KIND_PRIORITY: "preempted by a higher-priority job",
	pb.EvictionKind_EVICTION_KIND_RECLAIM:  "preempted because another queue reclaimed its quota",
	pb.EvictionKind_EVICTION_KIND_RESIZE:   "stopped to resize the job",
	pb.EvictionKind_EVICTION_KIND_DRAIN:    "stopped because a node is drained or reserved",
	pb.EvictionKind_EVICTION_KIND_FAIR:     "preempted for fair share",
	pb.EvictionKind_EVICTION_KIND_FORECAST: "stopped because the job was about to run out of memory or disk",
	pb.EvictionKind_EVICTION_KIND_HUNG:     "stopped because the job hung",
	pb.EvictionKind_EVICTION_KIND_SLOW:     "stopped to move off a slow node",
	pb.EvictionKind_EVICTION_KIND_REQUEUE:  "requeued",
}
