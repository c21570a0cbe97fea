package replication

import (
	"cmp"
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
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

func seriesOf(key stored.Key) contentSeries {
	return contentSeries{jobID: key.JobID, rank: key.Rank, artifact: key.Artifact}
}

// assignedReplica tracks a replica that a node should fetch.
type assignedReplica struct {
	deadline  time.Duration // when the fetch counts as stalled
	attempted bool          // the node has reported a transfer of the replica
	doneBytes int64         // highest reported progress
}

// replicaStalls tracks the progress of the assigned replicas. The zero value is ready to use.
type replicaStalls struct {
	assigned  map[string]map[stored.Ref]*assignedReplica // by node ID
	stalled   map[contentSeries]map[string]time.Duration // time of the last stall, by node ID
	nextCheck time.Duration                              // no deadline or penalty ends earlier; 0 if there is none
}

// track starts to track a newly assigned replica.
func (s *replicaStalls) track(f fetch, now time.Duration) {
	if s.assigned == nil {
		s.assigned = map[string]map[stored.Ref]*assignedReplica{}
	}
	if s.assigned[f.node] == nil {
		s.assigned[f.node] = map[stored.Ref]*assignedReplica{}
	}
	s.assigned[f.node][f.ref] = &assignedReplica{deadline: now + replicaStallTimeout}
	s.nextCheck = earlier(s.nextCheck, now+replicaStallTimeout)
}

// untrack forgets a replica that is no longer assigned.
func (s *replicaStalls) untrack(f fetch) {
	delete(s.assigned[f.node], f.ref)
	if len(s.assigned[f.node]) == 0 {
		delete(s.assigned, f.node)
	}
	if len(s.assigned)+len(s.stalled) == 0 {
		s.nextCheck = 0
	}
}

// recordTransfers extends the deadlines of a node's replicas that made progress. A node fetches
// one replica at a time, so any progress also extends the deadlines of the replicas that are queued.
func (s *replicaStalls) recordTransfers(node string, previous, current []*pb.Transfer, now time.Duration) {
	replicas := s.assigned[node]
	if len(replicas) == 0 {
		return
	}
	doneBytes := map[string]int64{} // by digest
	advanced := map[string]bool{}
	for _, t := range previous {
		doneBytes[string(t.ContentSha256)] = t.DoneBytes
	}
	for _, t := range current {
		digest := string(t.ContentSha256)
		advanced[digest] = t.DoneBytes > doneBytes[digest]
		doneBytes[digest] = t.DoneBytes
	}
	for ref, replica := range replicas { // unordered: each replica is updated independently
		if _, isReported := advanced[ref.Digest]; !isReported {
			continue
		}
		advanced[ref.Digest] = doneBytes[ref.Digest] > replica.doneBytes // a retry reports the same bytes again
		replica.attempted = true
		replica.doneBytes = max(replica.doneBytes, doneBytes[ref.Digest])
		if advanced[ref.Digest] {
			replica.deadline = now + replicaStallTimeout
		}
	}
	isBusy := slices.ContainsFunc(current, func(t *pb.Transfer) bool { return advanced[string(t.ContentSha256)] })
	for _, replica := range replicas { // unordered: each replica is updated independently
		if isBusy && !replica.attempted {
			replica.deadline = now + replicaStallTimeout
		}
	}
}

// seriesChange is a series whose stalled nodes have changed.
type seriesChange struct {
	contentSeries
	hasStalled bool // false if a penalty has ended
}

// check records the stalls of the replicas whose deadlines have passed, and ends old penalties. It returns
// the affected series in no particular order.
func (s *replicaStalls) check(now time.Duration) (changes []seriesChange) {
	if s.nextCheck == 0 || now < s.nextCheck {
		return nil
	}
	s.nextCheck = 0
	for node, replicas := range s.assigned { // unordered: the caller does not depend on the order
		for ref, replica := range replicas { // unordered: as above
			if now >= replica.deadline {
				*replica = assignedReplica{deadline: now + replicaStallTimeout} // the node may be chosen again
				s.recordStall(seriesOf(ref.Key), node, now)
				changes = append(changes, seriesChange{seriesOf(ref.Key), true})
			}
			s.nextCheck = earlier(s.nextCheck, replica.deadline)
		}
	}
	for series, nodes := range s.stalled { // unordered: as above
		for node, at := range nodes { // unordered: as above
			if now < at+stalledNodePenalty {
				s.nextCheck = earlier(s.nextCheck, at+stalledNodePenalty)
				continue
			}
			delete(nodes, node)
			changes = append(changes, seriesChange{series, false})
		}
		if len(nodes) == 0 {
			delete(s.stalled, series)
		}
	}
	return changes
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
func (s *replicaStalls) stalledNodes(key stored.Key) []string {
	times := s.stalled[seriesOf(key)]
	if len(times) == 0 {
		return nil
	}
	nodes := slices.Sorted(maps.Keys(times))
	slices.SortStableFunc(nodes, func(a, b string) int { return cmp.Compare(times[a], times[b]) })
	return nodes
}
