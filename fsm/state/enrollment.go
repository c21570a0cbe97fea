package state

import (
	"cmp"
	"iter"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file stores the enrollments of nodes that joined with a reusable token or with a token that
// is limited to queues. It also decides when an ephemeral node can be removed.

// defaultEphemeralRetentionMS is the default of SchedulerConfig.EphemeralRetentionMs.
const defaultEphemeralRetentionMS = 60 * 60 * 1000

// Enrollment returns the enrollment of a node, or nil.
func (s *State) Enrollment(nodeID string) *pb.Enrollment {
	return lookupRecord(s.enrollments, []byte(nodeID))
}

// Enrollment returns the enrollment of a node, or nil.
func (t *Txn) Enrollment(nodeID string) *pb.Enrollment { return t.enrollments.record([]byte(nodeID)) }

// EnrollmentCount returns the number of enrollments, including those of removed nodes.
func (t *Txn) EnrollmentCount() int { return t.enrollments.Len() }

// PutEnrollment stores an enrollment.
func (t *Txn) PutEnrollment(e *pb.Enrollment) { t.enrollments.putRecord([]byte(e.NodeId), e) }

// DeleteEnrollment deletes the enrollment of a node, if there is one.
func (t *Txn) DeleteEnrollment(nodeID string) {
	if t.Enrollment(nodeID) != nil {
		t.enrollments.removeRecord([]byte(nodeID))
	}
}

// EnrollmentsAbsentBefore returns the IDs of up to limit enrolled nodes that have not been
// registered since before ms.
func (t *Txn) EnrollmentsAbsentBefore(ms int64, limit int) []string {
	return t.enrollments.matchingKeys(nil, limit, func(e *pb.Enrollment) bool { return e.AbsentSinceMs != 0 && e.AbsentSinceMs < ms })
}

// EphemeralRetentionMS returns how long an unreachable ephemeral node is kept. A negative result
// means forever.
func EphemeralRetentionMS(c *pb.SchedulerConfig) int64 {
	return cmp.Or(c.GetEphemeralRetentionMs(), defaultEphemeralRetentionMS)
}

// NodeExpiry describes the automatic removal of an unreachable ephemeral node.
type NodeExpiry struct {
	AfterMS    int64              // earliest time of the removal; 0 if automatic removal is off
	LiveTask   *pb.Task           // a task that is not yet marked as lost, or nil
	LastCopies *pb.ContentSummary // content that no ready node stores, or nil
}

// IsDue reports whether the node can be removed at nowMS. e may be nil.
func (e *NodeExpiry) IsDue(nowMS int64) bool {
	return e != nil && e.AfterMS != 0 && nowMS >= e.AfterMS && e.LiveTask == nil && e.LastCopies == nil
}

// NodeExpiry returns nil unless n is ephemeral and unreachable.
func (s *State) NodeExpiry(n *pb.Node) *NodeExpiry {
	if !isExpiring(s, n) {
		return nil
	}
	return newNodeExpiry(s, n, s.NodeTasks(n.Id))
}

// NodeExpiry is like State.NodeExpiry.
func (t *Txn) NodeExpiry(n *pb.Node) *NodeExpiry {
	if !isExpiring(t, n) {
		return nil
	}
	return newNodeExpiry(t, n, slices.Values(t.NodeTasks(n.Id)))
}

// expiryReader is implemented by State and Txn.
type expiryReader interface {
	Enrollment(nodeID string) *pb.Enrollment
	SchedulerConfig() *pb.SchedulerConfig
	LastCopies(nodeID string) *pb.ContentSummary
}

func isExpiring(r expiryReader, n *pb.Node) bool {
	return !isNodeReady(n) && r.Enrollment(n.Id).GetPresets().GetEphemeral()
}

func newNodeExpiry(r expiryReader, n *pb.Node, tasks iter.Seq[*pb.Task]) *NodeExpiry {
	e := &NodeExpiry{LastCopies: r.LastCopies(n.Id)}
	if retention := EphemeralRetentionMS(r.SchedulerConfig()); retention > 0 {
		e.AfterMS = n.StateSinceMs + retention
	}
	for task := range tasks {
		if IsTaskLive(task.State) {
			e.LiveTask = task
			break
		}
	}
	return e
}

func checkEnrollments(c *invariantChecker) {
	for e := range c.s.enrollments.recordsWithPrefix(nil) {
		if registered := c.s.Node(e.NodeId) != nil; registered != (e.AbsentSinceMs == 0) || registered && e.Expired {
			c.fail("the enrollment of node %s (absent since %d, expired %v) does not match the node table", e.NodeId, e.AbsentSinceMs, e.Expired)
		}
	}
	for n := range c.s.Nodes() {
		if enrolled := c.s.Enrollment(n.Id).GetQueues(); !slices.Equal(n.Queues, enrolled) {
			c.fail("node %s is limited to the queues %q, but its enrollment has %q", n.Id, n.Queues, enrolled)
		}
	}
}
