package controller

import (
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// This file moves service replicas off drained nodes. Package serving starts the replacements and
// retires the replicas. The drain postpones its evictions while that move makes progress.

const (
	// replacementDelay is how long no replacement must be in sight before a replica is evicted. In
	// that time, the service, the scheduler and the pools have reacted to the latest change.
	replacementDelay = 3 * time.Second
	// retirementDelay is the time after a replacement is ready in which the service retires a replica.
	retirementDelay = 5 * time.Second
	// moveCheckInterval is the time between two checks of a postponed eviction.
	moveCheckInterval = 500 * time.Millisecond
	// departureMoveDivisor limits a move to a fifth of a departure's time. The agent stops the
	// remaining tasks itself after a quarter.
	departureMoveDivisor = 5
)

// isNodeLeaving reports whether a node has a drain that requires its replicas to move. Other drains
// let the replicas run. n may be nil.
func isNodeLeaving(n *pb.Node) bool {
	d := n.GetDrain()
	return d != nil && (d.StopAtMs > 0 || d.Maintenance != "" || d.ForPool || n.Departure != nil)
}

// leavingNodeOf returns a leaving node on which a replica has a live task, or nil.
func (c *Controller) leavingNodeOf(replica *pb.Job) *pb.Node {
	for t := range c.st.JobTasks(replica.Id, replica.Epoch) {
		if n := c.st.Node(t.NodeId); state.IsTaskLive(t.State) && isNodeLeaving(n) {
			return n
		}
	}
	return nil
}

// postponesEviction reports whether the job e keeps running on n although the node's tasks are due to
// stop.
func (t *timerScan) postponesEviction(e *jobEntry, n *pb.Node) bool {
	if e == nil || !state.IsReplica(e.job) {
		return false
	}
	service := t.c.st.Job(e.job.Parent)
	if service.GetState() != pb.JobState_JOB_STATE_RUNNING || t.c.st.Cluster().GetPaused() {
		return false
	}
	limitMS := n.Drain.GetStopAtMs() + serving.ProgressDeadline(service.Spec.Service).Milliseconds()
	if d := n.Departure; d != nil {
		sinceMS := n.Drain.GetSinceMs()
		limitMS = sinceMS + (d.DeadlineMs-sinceMS)/departureMoveDivisor
	}
	isFinishingRequests := e.job.Replica.RetireMs > 0
	switch {
	case isFinishingRequests && n.Departure == nil: // the service's drain timeout applies
	case t.nowMS >= limitMS:
		return false
	case isFinishingRequests:
	case !e.job.Replica.Ready || service.Serving.Replicas == 0:
		return false
	case t.expectsReplacement(service) || t.awaitsOtherMaintenance(service, n):
	default:
		since, known := t.c.timers.unreplacedSince[e.job.Id]
		if !known {
			since = t.c.now
		}
		t.unreplacedSince[e.job.Id] = since
		if t.c.now >= since+replacementDelay {
			return false
		}
	}
	t.isDue(t.nowMS + moveCheckInterval.Milliseconds())
	return true
}

// expectsReplacement reports whether a replica of a service is starting on a node that stays, or is
// about to get capacity.
func (t *timerScan) expectsReplacement(service *pb.Job) bool {
	c := t.c
	for r := range c.st.Replicas(service.Id) {
		switch {
		case !state.IsActiveReplica(r):
			// A replica that stops on a node that stays releases capacity and quota for a replacement.
			if e := c.view.jobs[r.Id]; e != nil && e.isRunning() && c.leavingNodeOf(r) == nil {
				return true
			}
		case r.State == pb.JobState_JOB_STATE_PENDING:
			if r.Claim.GetKind() == pb.ClaimKind_CLAIM_KIND_PREEMPT || c.cfg.AwaitsPoolHosts(r.Id) {
				return true
			}
		case c.st.Attempt(r.Id, r.Epoch).GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE:
		case !r.Replica.Ready || t.nowMS < r.Replica.ReadyMs+retirementDelay.Milliseconds():
			if c.leavingNodeOf(r) == nil {
				return true
			}
		}
	}
	return false
}

// awaitsOtherMaintenance reports whether n has the last ready replicas of a service, and another node
// of the same maintenance will return to service first. That node can then run a replacement. A node
// with the last replicas of any service does not count, so two nodes never wait for each other.
func (t *timerScan) awaitsOtherMaintenance(service *pb.Job, n *pb.Node) bool {
	name := n.Drain.GetMaintenance()
	if name == "" || !t.hasLastReplicas(n.Id, service.Id) {
		return false
	}
	return slices.ContainsFunc(t.c.view.drainedNodes, func(other *nodeEntry) bool {
		if other.id == n.Id || other.node.Drain.GetMaintenance() != name {
			return false
		}
		for task := range t.c.st.NodeTasks(other.id) {
			if r := t.c.st.Job(task.JobId); state.IsReplica(r) && t.isServing(r) && t.hasLastReplicas(other.id, r.Parent) {
				return false
			}
		}
		return true
	})
}

// hasLastReplicas reports whether every serving replica of a service has a task on the node.
func (t *timerScan) hasLastReplicas(nodeID, serviceID string) bool {
	for r := range t.c.st.Replicas(serviceID) {
		if !t.isServing(r) {
			continue
		}
		tasks := slices.Collect(t.c.st.JobTasks(r.Id, r.Epoch))
		if !slices.ContainsFunc(tasks, func(task *pb.Task) bool { return task.NodeId == nodeID }) {
			return false
		}
	}
	return true
}

// isServing reports whether a replica is ready, and is neither retired nor evicted.
func (t *timerScan) isServing(r *pb.Job) bool {
	isLive := t.c.st.Attempt(r.Id, r.Epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE
	return isLive && r.Replica.Ready && state.IsActiveReplica(r) && !t.evicted[r.Id]
}
