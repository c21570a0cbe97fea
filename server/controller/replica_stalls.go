package controller

import (
	"cmp"
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// This file detects nodes that do not fetch their assigned replicas, for example because the disk
// is full or the source is blocked by a firewall. The replication plan then uses another node. The
// observations are soft state, so a new leader starts without any.

const (
	// replicaStallTimeout is how long an assigned replica may make no progress.
	replicaStallTimeout = time.Minute
	// stalledNodePenalty is how long a node remains the last choice for a series after a stall.
	stalledNodePenalty = time.Hour
)

// contentSeries identifies the checkpoints of one rank, or the versions of one artifact. A stall
// applies to one series, because the cause may be the content's size or its source.
type contentSeries struct {
	jobID    string
	rank     int32
	artifact string
}

func seriesOf(content *pb.Checkpoint) contentSeries {
	if content.Artifact != "" {
		return contentSeries{artifact: content.Artifact}
	}
	return contentSeries{jobID: content.JobId, rank: content.Rank}
}

// assignedReplica tracks a replica that a node should fetch.
type assignedReplica struct {
	series    contentSeries
	deadline  time.Duration // when the fetch counts as stalled
	attempted bool          // the node has reported a transfer of the replica
	doneBytes int64         // highest reported progress
}

// replicaStalls tracks the progress of the assigned replicas. The zero value is ready to use.
type replicaStalls struct {
	assigned map[string]map[string]*assignedReplica     // by node ID and digest
	stalled  map[contentSeries]map[string]time.Duration // time of the last stall, by node ID
}

// trackAssignments starts to track the replicas that the holdings newly assign, and forgets the
// replicas that are no longer assigned. It returns the earliest deadline, or 0.
func (s *replicaStalls) trackAssignments(holdingsByNode map[string][]*pb.Holding, now time.Duration) (earliest time.Duration) {
	previous := s.assigned
	s.assigned = map[string]map[string]*assignedReplica{}
	for node, holdings := range holdingsByNode { // unordered: each node has a separate entry
		for _, h := range holdings {
			if h.Held {
				continue
			}
			digest := string(h.Checkpoint.ManifestSha256)
			replica := previous[node][digest]
			if replica == nil {
				replica = &assignedReplica{series: seriesOf(h.Checkpoint), deadline: now + replicaStallTimeout}
			}
			if s.assigned[node] == nil {
				s.assigned[node] = map[string]*assignedReplica{}
			}
			s.assigned[node][digest] = replica
			earliest = earliestAfter(now, earliest, replica.deadline)
		}
	}
	return earliest
}

// recordTransfers extends the deadlines of a node's replicas that made progress. A node fetches
// one replica at a time, so any progress also extends the deadlines of the replicas that are queued.
func (s *replicaStalls) recordTransfers(node string, previous, current []*pb.Transfer, now time.Duration) {
	replicas := s.assigned[node]
	if len(replicas) == 0 {
		return
	}
	previousBytes := map[string]int64{}
	for _, t := range previous {
		previousBytes[string(t.ContentSha256)] = t.DoneBytes
	}
	isBusy := false
	for _, t := range current {
		advanced := t.DoneBytes > previousBytes[string(t.ContentSha256)]
		if replica := replicas[string(t.ContentSha256)]; replica != nil {
			advanced = t.DoneBytes > replica.doneBytes // a retry reports the same bytes again
			replica.attempted = true
			replica.doneBytes = max(replica.doneBytes, t.DoneBytes)
			if advanced {
				replica.deadline = now + replicaStallTimeout
			}
		}
		isBusy = isBusy || advanced
	}
	for _, replica := range replicas { // unordered: each replica is updated independently
		if isBusy && !replica.attempted {
			replica.deadline = now + replicaStallTimeout
		}
	}
}

// detectStalls records the stalls of the replicas whose deadlines have passed, and returns the
// affected series in no particular order.
func (s *replicaStalls) detectStalls(now time.Duration) (affected []contentSeries) {
	for series, nodes := range s.stalled { // unordered: each series is updated independently
		maps.DeleteFunc(nodes, func(_ string, at time.Duration) bool { return now >= at+stalledNodePenalty })
		if len(nodes) == 0 {
			delete(s.stalled, series)
		}
	}
	for node, replicas := range s.assigned { // unordered: the caller does not depend on the order
		for digest, replica := range replicas { // unordered: as above
			if now >= replica.deadline {
				delete(replicas, digest)
				s.recordStall(replica.series, node, now)
				affected = append(affected, replica.series)
			}
		}
	}
	return affected
}

func (s *replicaStalls) recordStall(series contentSeries, node string, now time.Duration) {
	if s.stalled == nil {
		s.stalled = map[contentSeries]map[string]time.Duration{}
	}
	if s.stalled[series] == nil {
		s.stalled[series] = map[string]time.Duration{}
	}
	s.stalled[series][node] = now
}

// stalledNodes returns the nodes that recently failed to fetch content of the same series, oldest
// failure first.
func (s *replicaStalls) stalledNodes(content *pb.Checkpoint) []string {
	times := s.stalled[seriesOf(content)]
	nodes := slices.Sorted(maps.Keys(times))
	slices.SortStableFunc(nodes, func(a, b string) int { return cmp.Compare(times[a], times[b]) })
	return nodes
}
