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
	// replacementDelay is the time in which a replacement is created and placed, if it fits.
	replacementDelay = 3 * time.Second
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
	stopAtMS := n.Drain.GetStopAtMs()
	limitMS := stopAtMS + serving.ProgressDeadline(service.Spec.Service).Milliseconds()
	if d := n.Departure; d != nil {
		stopAtMS = n.Drain.GetSinceMs()
		limitMS = stopAtMS + (d.DeadlineMs-stopAtMS)/departureMoveDivisor
	}
	isFinishingRequests := e.job.Replica.RetireMs > 0
	switch {
	case isFinishingRequests && n.Departure == nil: // the service's drain timeout applies
	case t.nowMS >= limitMS:
		return false
	case isFinishingRequests:
	case !e.job.Replica.Ready || !t.expectsReplacement(service, n, stopAtMS):
		return false
	}
	t.isDue(t.nowMS + moveCheckInterval.Milliseconds())
	return true
}

// expectsReplacement reports whether waiting can replace the replicas of a service on n.
func (t *timerScan) expectsReplacement(service *pb.Job, n *pb.Node, stopAtMS int64) bool {
	c := t.c
	if service.Serving.Replicas == 0 {
		return false
	}
	ready, readyElsewhere := int32(0), int32(0)
	lacksCapacity := false
	losesReplacement := false // a replica was still starting when its node was drained
	var occupied []string // the leaving nodes that have a ready replica
	for r := range c.st.Replicas(service.Id) {
		if !state.IsActiveReplica(r) {
			continue
		}
		leaving := c.leavingNodeOf(r)
		losesReplacement = losesReplacement || leaving != nil && r.Replica.ReadyMs == 0
		if t.evicted[r.Id] {
			continue
		}
		if r.State == pb.JobState_JOB_STATE_PENDING {
			isNew := t.nowMS < r.SubmittedMs+replacementDelay.Milliseconds()
			if r.Claim.GetKind() == pb.ClaimKind_CLAIM_KIND_PREEMPT || c.cfg.AwaitsPoolHosts(r.Id) || isNew && r.Epoch == 0 {
				return true
			}
			lacksCapacity = true
			continue
		}
		if c.st.Attempt(r.Id, r.Epoch).GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
			continue
		}
		switch {
		case !r.Replica.Ready && leaving == nil:
			return true
		case !r.Replica.Ready:
			continue
		case leaving != nil:
			occupied = append(occupied, leaving.Id)
		}
		ready++
		if leaving.GetId() != n.Id {
			readyElsewhere++
		}
	}
	// A new leader needs time to evaluate the service and the pools.
	isEarly := c.now < c.liveness.graceStart+replacementDelay || !lacksCapacity && t.nowMS < stopAtMS+replacementDelay.Milliseconds()
	isAboutToReplace := losesReplacement && !lacksCapacity
	isAboutToRetire := ready > service.Serving.Replicas
	isLast := readyElsewhere == 0 && service.Serving.Replicas > 1
	return isEarly || isAboutToReplace || isAboutToRetire || isLast && t.awaitsOtherMaintenance(n, occupied)
}

// awaitsOtherMaintenance reports whether n is under maintenance together with a node that is not in
// occupied. That node returns to service first, and can then run a replacement.
func (t *timerScan) awaitsOtherMaintenance(n *pb.Node, occupied []string) bool {
	name := n.Drain.GetMaintenance()
	return name != "" && slices.ContainsFunc(t.c.view.sortedNodes, func(other *nodeEntry) bool {
		return other.id != n.Id && other.node.Drain.GetMaintenance() == name && !slices.Contains(occupied, other.id)
	})
}
