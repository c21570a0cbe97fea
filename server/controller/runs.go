package controller

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/routes"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
	"llmos/server/serving"
)

// This file schedules a job together with the services that it owns. While the job is pending, it
// forms one gang with the pending replicas. Once the job is placed, its tasks wait at the start
// barrier until the services are ready, and each replica is scheduled by itself.

// runGangs holds, by job ID, the replicas that the last scheduling pass added to each job's gang.
type runGangs map[string][]*pb.Job

// waitsForOwner reports whether j is a replica that starts only together with the job that owns its
// service.
func (c *Controller) waitsForOwner(j *pb.Job) bool {
	id := state.RunOwnerID(j)
	return id != "" && c.st.Job(id).GetState() != pb.JobState_JOB_STATE_RUNNING
}

// pendingReplicas returns the replicas that must start with a pending job. short is a service that
// has fewer replicas than its minimum, as during a crash backoff, or nil.
func (c *Controller) pendingReplicas(j *pb.Job) (pending []*pb.Job, short *pb.Job) {
	for _, service := range c.st.OwnedServices(j) {
		active := slices.DeleteFunc(slices.Collect(c.st.Replicas(service.Id)), func(r *pb.Job) bool { return !state.IsActiveReplica(r) })
		missing := int(service.Spec.Service.ReplicasMin)
		if len(active) < missing {
			return nil, service
		}
		waiting := slices.DeleteFunc(slices.Clone(active), func(r *pb.Job) bool { return r.State != pb.JobState_JOB_STATE_PENDING })
		missing -= len(active) - len(waiting)
		pending = append(pending, waiting[:max(missing, 0)]...)
	}
	return pending, nil
}

// buildPendingRun is like buildPendingJob, and adds the replicas that must start with the job. It
// returns false if the job cannot be scheduled yet.
func (c *Controller) buildPendingRun(e *jobEntry, nowMS int64) (scheduler.Job, bool) {
	job := c.buildPendingJob(e, nowMS)
	if len(e.job.Spec.GetServices()) == 0 {
		job.Replacement = c.isReplacement(e.job)
		return job, !c.waitsForOwner(e.job)
	}
	replicas, short := c.pendingReplicas(e.job)
	for _, r := range replicas {
		if len(c.missingImages(r)) > 0 {
			return job, false
		}
		job = schedulerinput.WithReplica(job, c.buildPendingJob(c.view.jobs[r.Id], nowMS))
	}
	c.planning.runGangs[e.job.Id] = replicas
	return job, short == nil
}

// isReplacement reports whether a pending job is a replica that must not queue behind other jobs. That
// applies to a running job's service up to its minimum, to a restart with new weights, and to a replica
// for which an update has stopped another replica.
func (c *Controller) isReplacement(j *pb.Job) bool {
	if !state.IsReplica(j) {
		return false
	}
	service := c.st.Job(j.Parent)
	wanted := service.Spec.Service.ReplicasMin
	switch {
	case service.Serving.Weights.GetNextRevision() == j.Replica.Revision:
		wanted = service.Serving.Replicas
	case state.RunOwnerID(j) == "":
		return c.replacesStoppedReplica(service, j)
	}
	for r := range c.st.Replicas(service.Id) {
		if state.IsActiveReplica(r) && (r.State == pb.JobState_JOB_STATE_RUNNING || r.ArrayIndex < j.ArrayIndex) {
			wanted--
		}
	}
	return wanted > 0
}

// buildRunPlacement is like buildGangPlacement, and separates the replicas from the job's own tasks.
func (c *Controller) buildRunPlacement(p *scheduler.Placement) *pb.GangPlacement {
	replicas, isRun := c.planning.runGangs[p.JobID]
	if !isRun {
		return c.buildGangPlacement(p)
	}
	rest := p.Tasks
	take := func(j *pb.Job, reason string) *pb.GangPlacement {
		n := state.WorldSize(j.Spec)
		g := c.buildGangPlacement(&scheduler.Placement{JobID: j.Id, Tasks: rest[:n], Reason: reason})
		rest = rest[n:]
		return g
	}
	g := take(c.st.Job(p.JobID), p.Reason)
	for _, r := range replicas {
		g.Replicas = append(g.Replicas, take(r, "placed together with job "+p.JobID))
	}
	_, g.ServiceKey = c.serviceKey(p.JobID)
	return g
}

// serviceKey returns the API key with which a job's tasks reach its services. Every leader derives
// the same key, and all attempts share it.
func (c *Controller) serviceKey(jobID string) (key string, record *pb.AccessKey) {
	if c.cfg.AttemptKey == nil {
		return "", nil
	}
	return routes.NewAccessKey(c.cfg.AttemptKey("services/"+jobID, 0)[:routes.KeyIDBytes+routes.KeySecretBytes])
}

// unreadyService returns a service of j that has fewer ready replicas than its minimum or still serves
// old weights, and the number of its ready replicas. It returns nil if all services are ready.
func (c *Controller) unreadyService(j *pb.Job) (service *pb.Job, ready int32) {
	for _, service := range c.st.OwnedServices(j) {
		ready = 0
		isBehind, _ := c.lacksStartingWeights(service, j)
		servesOldWeights := false
		for r := range c.st.Replicas(service.Id) {
			switch {
			case !r.Replica.Ready || !state.IsActiveReplica(r) || isBehind:
			case !state.HasOldWeights(service, r):
				ready++
			case c.st.Node(c.st.Task(state.TaskID(r.Id, r.Epoch, 0)).GetNodeId()).GetState() == pb.NodeState_NODE_STATE_READY:
				servesOldWeights = true
			}
		}
		if ready < service.Spec.Service.ReplicasMin || servesOldWeights {
			return service, ready
		}
	}
	return nil, 0
}

// lacksStartingWeights reports whether a service that follows j has not accepted the checkpoint from
// which j resumes. A resumed trainer must not sample from other weights. rejection is set if the
// service will never accept that checkpoint.
func (c *Controller) lacksStartingWeights(service, j *pb.Job) (lacks bool, rejection string) {
	if service.Spec.Service.Weights.GetJob() != j.Id {
		return false, ""
	}
	status := service.Serving.Weights
	save, ok := c.st.FollowedSave(service)
	switch {
	case !ok:
		return false, ""
	case status.Next != nil || !bytes.Equal(save.Identity(), status.Source):
		return true, ""
	}
	return status.RejectedReason != "", status.RejectedReason
}

// isHeldForServices reports whether j is placed and none of its tasks has started.
func (c *Controller) isHeldForServices(j *pb.Job) bool {
	if len(j.Spec.GetServices()) == 0 || j.State != pb.JobState_JOB_STATE_RUNNING || c.st.Attempt(j.Id, j.Epoch).GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return false
	}
	for t := range c.st.JobTasks(j.Id, j.Epoch) {
		if t.State != pb.TaskState_TASK_STATE_ASSIGNED {
			return false
		}
	}
	return true
}

// repeatsAttempt reports whether a restored state is about to start an attempt that may have run after
// the backup. The services may have its weights, so the job needs a new attempt with a new resume point.
func (c *Controller) repeatsAttempt(j *pb.Job) bool {
	if len(j.Spec.GetServices()) == 0 || !compat.ClusterGeneration(c.st.Cluster()).IsEarlierEpoch(j.Epoch) {
		return false
	}
	isLive := c.st.Attempt(j.Id, j.Epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE
	for t := range c.st.JobTasks(j.Id, j.Epoch) {
		if isLive && t.State == pb.TaskState_TASK_STATE_ASSIGNED {
			return len(c.unreadyTasks(j, 1)) == 0
		}
	}
	return false
}

// lacksReplica reports whether a service has a pending replacement.
func (c *Controller) lacksReplica(serviceID string) bool {
	for r := range c.st.Replicas(serviceID) {
		if r.State == pb.JobState_JOB_STATE_PENDING && c.isReplacement(r) {
			return true
		}
	}
	return false
}

// notifyRunOwner schedules the work that a change of a service can cause for the job that owns it.
func (c *Controller) notifyRunOwner(serviceID string) {
	owner := c.st.Job(state.RunOwnerID(c.st.Job(serviceID)))
	if owner == nil {
		return
	}
	c.gangsToCheck[owner.Id] = true
	c.planning.passNeeded = c.planning.passNeeded || owner.State == pb.JobState_JOB_STATE_PENDING || c.lacksReplica(serviceID)
	if s := c.sessions[c.st.Task(state.TaskID(owner.Id, owner.Epoch, 0)).GetNodeId()]; s != nil {
		c.markSessionDirty(s)
	}
}

// checkRun ends a run that holds a part of its resources without making progress. If the job cannot
// restart, its replicas stop, and the run is later admitted as a whole. If a service does not become
// ready, the job fails.
func (t *timerScan) checkRun(j *pb.Job) {
	c := t.c
	switch last := c.st.Attempt(j.Id, j.Epoch); {
	case c.st.Cluster().GetPaused(): // nothing can start until the administrator resumes
	case j.State == pb.JobState_JOB_STATE_PENDING && last != nil:
		for _, service := range c.st.OwnedServices(j) {
			stop := &pb.ChangeReplicas{JobId: service.Id, Revision: service.Serving.Revision, Replicas: -1, Reason: "job " + j.Id + " is waiting to restart"}
			for r := range c.st.Replicas(service.Id) {
				if r.State == pb.JobState_JOB_STATE_RUNNING {
					stop.Stop = append(stop.Stop, r.Id)
				}
			}
			if len(stop.Stop) > 0 && (last.Preempted && last.EvictedFor != "" || t.isDue(j.ReadyMs+state.RepairMS(j.Spec))) {
				t.commands = append(t.commands, &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: stop}})
			}
		}
	case c.repeatsAttempt(j):
		if t.isDue(t.nowMS) {
			requeue := &pb.ChangeJob{JobId: j.Id, Change: &pb.JobChange{Requeue: true}}
			t.commands = append(t.commands, &pb.Command{Op: &pb.Command_ChangeJob{ChangeJob: requeue}})
		}
	case c.isHeldForServices(j):
		if reason := t.serviceStartFailure(j, last); reason != "" {
			t.commands = append(t.commands, &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: j.Id, ServiceFailed: true, Reason: reason}}})
		}
	}
}

// serviceStartFailure returns why an attempt must stop waiting for its services, or "".
func (t *timerScan) serviceStartFailure(j *pb.Job, attempt *pb.Attempt) string {
	service, _ := t.c.unreadyService(j)
	if service == nil {
		return ""
	}
	name := service.Serving.Owner.Name
	if _, rejection := t.c.lacksStartingWeights(service, j); rejection != "" {
		return fmt.Sprintf("service %s rejected the weights from which the job resumes: %s", name, rejection)
	}
	if crashed := serving.CrashLoopSince(t.c.serviceSnapshot(service), attempt.PlacedMs); crashed != nil {
		return fmt.Sprintf("the replicas of service %s keep exiting; replica %s: %s", name, crashed.Id, crashed.Reason)
	}
	if limit := serving.ProgressDeadline(service.Spec.Service); t.isDue(attempt.PlacedMs + limit.Milliseconds()) {
		return fmt.Sprintf("service %s was not ready within %s", name, limit.Round(time.Second))
	}
	return ""
}

// explainRun returns why j waits for another part of its run, or nil.
func (c *Controller) explainRun(j *pb.Job) *pb.Explanation {
	if j.State == pb.JobState_JOB_STATE_PENDING && c.waitsForOwner(j) {
		owner := state.RunOwnerID(j)
		return &pb.Explanation{Reason: "the replica starts together with job " + owner, Remedy: "to see what the job is waiting for, run: llmos why " + owner}
	}
	_, service := c.pendingReplicas(j)
	reason := ""
	switch {
	case j.State == pb.JobState_JOB_STATE_PENDING && service != nil:
		reason = fmt.Sprintf("waiting for service %s to replace its replicas", service.Serving.Owner.Name)
	case c.isHeldForServices(j):
		var ready int32
		if service, ready = c.unreadyService(j); service != nil {
			reason = fmt.Sprintf("waiting for service %s: %d of %d replicas are ready", service.Serving.Owner.Name, ready, service.Spec.Service.ReplicasMin)
			if lacks, _ := c.lacksStartingWeights(service, j); lacks {
				reason += " with the weights from which the job starts"
			}
		}
	}
	if reason == "" {
		return nil
	}
	x := cmp.Or(c.explainService(service), &pb.Explanation{})
	return &pb.Explanation{Reason: reason, Details: x.Details, Remedy: "to see the output of the replicas, run: llmos logs " + service.Id}
}

// explainFailingService describes a service that the running job j may be waiting for, or returns nil.
func (c *Controller) explainFailingService(j *pb.Job) *pb.Explanation {
	for _, service := range c.st.OwnedServices(j) {
		isServing := slices.ContainsFunc(slices.Collect(c.st.Replicas(service.Id)), func(r *pb.Job) bool { return r.Replica.Ready })
		if isServing && !c.lacksReplica(service.Id) && service.Serving.Weights.GetRejectedReason() == "" {
			continue
		}
		if x := c.explainService(service); x != nil {
			x.Reason = fmt.Sprintf("the job may be waiting for service %s: %s", service.Serving.Owner.Name, x.Reason)
			return x
		}
	}
	return nil
}
