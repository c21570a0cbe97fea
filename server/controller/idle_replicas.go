package controller

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// This file lets a service that has waiting requests and no replica replace the idle replicas of
// other services. Package serving reports the idle replicas, and the scheduler selects among them.

// isAwaitedReplica reports whether requests are waiting for a pending job, because the job is the
// first replica of a service that has no placed replica.
func (c *Controller) isAwaitedReplica(j *pb.Job) bool {
	if !state.IsReplica(j) || !c.services.traffic.HasWaitingRequests(j.Parent, c.now) {
		return false
	}
	return firstReplicaIfNonePlaced(c.st, j.Parent) == j.Id
}

// firstReplicaIfNonePlaced returns the ID of a service's first pending replica, or "" if a replica
// is placed. Replicas that are being removed are ignored.
func firstReplicaIfNonePlaced(st *state.State, serviceID string) (id string) {
	for r := range st.Replicas(serviceID) {
		switch {
		case r.StopRequested || r.Replica.GetRetireMs() > 0:
		case r.State != pb.JobState_JOB_STATE_PENDING:
			return ""
		case id == "":
			id = r.Id
		}
	}
	return id
}

// replicaTurnover returns the awaited and the idle replicas for a scheduling pass. If no replica is
// awaited, it returns nil and allocates nothing.
func (c *Controller) replicaTurnover() *scheduler.ReplicaTurnover {
	var waiting []string
	for _, e := range c.view.pending {
		if c.isAwaitedReplica(e.job) {
			waiting = append(waiting, e.job.Id)
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	return &scheduler.ReplicaTurnover{Waiting: waiting, Idle: c.idleReplicas()}
}

// idleReplicas returns the idle and the retiring replicas of all services, by job ID.
func (c *Controller) idleReplicas() map[string]scheduler.IdleReplica {
	byID := map[string]scheduler.IdleReplica{}
	for service := range c.st.Services() {
		if service.State != pb.JobState_JOB_STATE_RUNNING {
			continue
		}
		snapshot := c.serviceSnapshot(service)
		idle, surplus := snapshot.IdleReplicas()
		for _, r := range idle {
			byID[r.JobID] = scheduler.IdleReplica{IdleMS: r.Idle.Milliseconds(), StoppableMS: r.StoppableMS, Surplus: surplus}
		}
		for _, r := range snapshot.Replicas {
			if r.Job.Replica.GetRetireMs() > 0 {
				byID[r.Job.Id] = scheduler.IdleReplica{Retiring: true}
			}
		}
	}
	return byID
}

// appendYieldCommands appends one command for each service whose idle replicas the plan stops.
func (c *Controller) appendYieldCommands(commands []*pb.Command, plan *scheduler.Plan) []*pb.Command {
	type yield struct {
		service, forService string
		replicas            []string
	}
	var yields []yield
	for _, r := range plan.Replacements {
		if r.NotBeforeMS > 0 {
			continue
		}
		for _, id := range r.Stop {
			service := c.st.Job(id).Parent
			at := slices.IndexFunc(yields, func(y yield) bool { return y.service == service })
			if at < 0 {
				at, yields = len(yields), append(yields, yield{service: service, forService: c.st.Job(r.For).Parent})
			}
			yields[at].replicas = append(yields[at].replicas, id)
		}
	}
	for _, y := range yields {
		change := c.serviceSnapshot(c.st.Job(y.service)).Yield(y.replicas, y.forService)
		commands = append(commands, &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: change}})
	}
	return commands
}

// explainReplacingReplica explains a pending replica that replaces other jobs, will replace idle
// replicas, or has found no idle replica to replace. x is the scheduler's explanation, which is
// returned unchanged for any other replica.
func (c *Controller) explainReplacingReplica(j *pb.Job, x *pb.Explanation) *pb.Explanation {
	if claim := j.GetClaim(); claim.GetKind() == pb.ClaimKind_CLAIM_KIND_PREEMPT && claim.UntilMs > c.wallClockMS() {
		x.Reason, x.Remedy = claim.Reason, "no action is needed; the freed capacity is reserved for this replica"
		x.Blocker = nil
		return x
	}
	if c.awaitsOldReplicas(j) {
		x.Reason = "waiting for replicas of the old revision to stop"
		x.Remedy = "no action is needed; the freed capacity is reserved for this replica"
		x.Blocker = nil
		return x
	}
	if !c.isAwaitedReplica(j) {
		return x
	}
	for _, r := range c.planning.lastPlan.Replacements {
		if r.For == j.Id {
			return &pb.Explanation{Reason: fmt.Sprintf("waiting to replace %s %s", scheduler.DescribeIdleReplicas(r.Stop), c.formatReplacementTime(r)),
				Remedy:   "no action is needed; to shorten the wait, lower service.scale.min_residence of " + c.st.Job(r.Stop[0]).GetParent(),
				Position: x.Position, ExpectedStartMs: r.NotBeforeMS}
		}
	}
	x.Details = append(slices.Clip(x.Details), "requests are waiting, but no idle replica of another service can be stopped to free enough capacity")
	return x
}

// explainYieldingService adds to the explanation x of a service that its idle replicas are about to
// be replaced.
func (c *Controller) explainYieldingService(service *pb.Job, x *pb.Explanation) {
	if c.planning.lastPlan == nil {
		return
	}
	for _, r := range c.planning.lastPlan.Replacements {
		own := slices.DeleteFunc(slices.Clone(r.Stop), func(id string) bool { return c.st.Job(id).GetParent() != service.Id })
		if r.NotBeforeMS > 0 && len(own) > 0 {
			x.Reason += fmt.Sprintf("; service %s will replace %s %s, unless a request arrives first",
				c.st.Job(r.For).GetParent(), scheduler.DescribeIdleReplicas(own), c.formatReplacementTime(r))
			return
		}
	}
}

func (c *Controller) formatReplacementTime(r scheduler.Replacement) string {
	wait := time.Duration(r.NotBeforeMS-c.wallClockMS()) * time.Millisecond
	return "in about " + max(wait.Round(time.Second), time.Second).String()
}
