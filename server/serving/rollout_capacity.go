package serving

import (
	"fmt"
	"time"

	pb "llmos/proto/llmos/v1"
)

const (
	// freeCapacityDelay is how long a replica of a new revision may be pending before an old
	// replica is retired to free capacity.
	freeCapacityDelay = 10 * time.Second
	// unschedulableTimeout is how long the new replica may remain pending after capacity was freed
	// before the rollout fails.
	unschedulableTimeout = 2 * time.Minute
)

// rolloutCapacity tracks whether a rollout is blocked by a lack of capacity. A service that fills
// the cluster leaves no capacity for extra replicas.
type rolloutCapacity struct {
	pendingSince map[string]time.Duration // when each pending replica was first seen pending
	freedAt      time.Duration            // when the replica retired for capacity finished draining; 0 if none
}

// trackPendingReplicas updates pendingSince, and advances freedAt while replicas are still
// draining.
func (r *rolloutCapacity) trackPendingReplicas(d *reconcilePass) {
	waits := map[string]time.Duration{}
	for i := range d.Replicas {
		if job := d.Replicas[i].Job; job.GetState() == pb.JobState_JOB_STATE_PENDING {
			since, known := r.pendingSince[job.GetId()]
			if !known {
				since = d.Now
			}
			waits[job.GetId()] = since
		}
	}
	r.pendingSince = waits
	if r.freedAt > 0 && len(d.retiring) > 0 {
		r.freedAt = d.Now
	}
}

// firstPendingLongerThan returns the first of replicas that has been pending for at least duration,
// or nil.
func (p *reconcilePass) firstPendingLongerThan(replicas []*Replica, duration time.Duration) *Replica {
	for _, r := range replicas {
		since, waits := p.service.capacity.pendingSince[r.Job.GetId()]
		if waits && p.Now-since >= duration {
			return r
		}
		if waits {
			p.requeueAfter(since + duration - p.Now)
		}
	}
	return nil
}

// retireOldToFreeCapacity retires one old replica if a new replica cannot be placed and another
// replica remains available. The service is never more than one replica short. A job's new weights also
// replace the only replica of its service, because the job waits for them.
func (p *reconcilePass) retireOldToFreeCapacity() {
	if len(p.old) == 0 || len(p.retiring)+len(p.change.Retire)+len(p.change.Stop) > 0 {
		return
	}
	ready := countAvailable(p.old) + countAvailable(p.current)
	if ready < 2 && !p.restartsForOwner() || ready < p.desired || countAvailable(p.old) == 0 {
		return
	}
	if r := p.firstPendingLongerThan(p.current, freeCapacityDelay); r != nil {
		p.retireReplicas(p.old, 1)
		p.service.capacity.freedAt = p.Now
		p.change.Reason = fmt.Sprintf("stopping a replica of the old revision to free capacity for the pending replica %s", r.Job.GetId())
	}
}

// restartsForOwner reports whether the rollout changes only the weights of a service that a job owns.
func (p *reconcilePass) restartsForOwner() bool {
	return p.status.GetOwner() != nil && p.status.GetWeights().GetNextRevision() == p.status.GetRevision()
}

// countRetiredForCapacity returns the number of old replicas that were retired to free capacity and
// must not be replaced.
func (p *reconcilePass) countRetiredForCapacity() int {
	if p.service.capacity.freedAt > 0 && countReachable(p.current) > 0 {
		return 1
	}
	return 0
}

// unschedulableReason returns a failure reason if a new replica is still pending although capacity
// was freed. Otherwise, it returns "".
func (p *reconcilePass) unschedulableReason() string {
	made := p.service.capacity.freedAt
	// New weights need no more resources, so a rollback would not fit either.
	if made == 0 || len(p.retiring) > 0 || p.restartsForOwner() {
		return ""
	}
	if left := made + unschedulableTimeout - p.Now; left > 0 {
		p.requeueAfter(left)
		return ""
	}
	if r := p.firstPendingLongerThan(p.current, unschedulableTimeout); r != nil {
		return fmt.Sprintf("replica %s cannot be scheduled, even after an old replica was stopped to free capacity", r.Job.GetId())
	}
	return ""
}

// singleReplicaRemedy returns advice for a rollout whose pending replica needs the resources of the
// service's only replica. In any other case, it returns "".
func (p *reconcilePass) singleReplicaRemedy(pending *Replica, startsAlone func(jobID string) bool) string {
	if p.desired != 1 || countAvailable(p.old) != 1 || len(p.current) == 0 || !startsAlone(pending.Job.GetId()) {
		return ""
	}
	return "free the resources that the new replica needs; to stop the old replica first, which causes downtime, run: llmos serve --stop-first FILE"
}
