package state

import (
	"iter"
	"slices"
	"strings"

	"llmos/fsm/btree"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Queue returns the queue with the given name, or nil.
func (s *State) Queue(name string) *pb.Queue { return lookupRecord(s.queues, []byte(name)) }

// Queues iterates over the queues in name order.
func (s *State) Queues() iter.Seq[*pb.Queue] { return s.queues.recordsWithPrefix(nil) }

// Queue returns the queue with the given name, or nil.
func (t *Txn) Queue(name string) *pb.Queue { return t.queues.record([]byte(name)) }

// PutQueue stores a queue.
func (t *Txn) PutQueue(q *pb.Queue) { t.queues.putRecord([]byte(q.Name), q) }

// DeleteQueue deletes a queue.
func (t *Txn) DeleteQueue(name string) { t.queues.removeRecord([]byte(name)) }

// Queues returns all queues in name order. Package fsm bounds the number of queues.
func (t *Txn) Queues() []*pb.Queue { return slices.Collect(t.queues.recordsWithPrefix(nil)) }

// IsInnerQueue reports whether a queue has child queues. An inner queue accepts no jobs.
func (s *State) IsInnerQueue(name string) bool { return isInnerQueue(s.queues.Root(), name) }

// IsInnerQueue is like State.IsInnerQueue.
func (t *Txn) IsInnerQueue(name string) bool { return isInnerQueue(t.queues.Root(), name) }

func isInnerQueue(queues *btree.Node[*row[*pb.Queue]], name string) bool {
	for range queues.WithPrefix([]byte(name + QueueSeparator)) {
		return true
	}
	return false
}

// LeafQueuesBelow returns the names of up to limit leaf queues under the named queue. An empty name
// searches the whole tree.
func (s *State) LeafQueuesBelow(name string, limit int) []string {
	return leafQueuesBelow(s.queues.Root(), name, limit)
}

// LeafQueuesBelow is like State.LeafQueuesBelow.
func (t *Txn) LeafQueuesBelow(name string, limit int) []string {
	return leafQueuesBelow(t.queues.Root(), name, limit)
}

func leafQueuesBelow(queues *btree.Node[*row[*pb.Queue]], name string, limit int) (leaves []string) {
	var prefix []byte
	if name != "" {
		prefix = []byte(name + QueueSeparator)
	}
	for queue := range queues.WithPrefix(prefix) {
		if len(leaves) == limit {
			break
		}
		if !isInnerQueue(queues, queue) {
			leaves = append(leaves, queue)
		}
	}
	return leaves
}

// QueueSeparator separates the segments of a queue path.
const QueueSeparator = "/"

// QueueParent returns the name of a queue's parent, or "" for a top-level queue.
func QueueParent(name string) string {
	parent, _, below := strings.CutLast(name, QueueSeparator)
	if !below {
		return ""
	}
	return parent
}

// IsValidQueueName reports whether name is a valid queue path. A path has slash-separated segments
// of letters, digits, '-', '_' and '.', and each segment starts with a letter or digit.
func IsValidQueueName(name string) bool {
	parts := strings.Split(name, QueueSeparator)
	if len(name) > MaxIDBytes || len(parts) > limits.QueueDepth {
		return false
	}
	for _, part := range parts {
		if part == "" || strings.ContainsAny(part[:1], "-_.") {
			return false
		}
		for _, r := range part {
			if !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("-_.", r)) {
				return false
			}
		}
	}
	return true
}
