package fsm

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// staleDecisionHint is the hint for a rejected ChangeReplicas command.
const staleDecisionHint = "retry with the latest cluster state"

// initialServiceStatus returns the status of a newly submitted service. The service has no replicas
// yet; the leader starts all replicas with ChangeReplicas commands.
func (a *applier) initialServiceStatus(v *pb.ServiceSpec) *pb.ServiceStatus {
	return &pb.ServiceStatus{Replicas: v.ReplicasMin, Revision: 1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE, RolloutSinceMs: a.txn.TimeMS(),
		ScaledMs: a.txn.TimeMS()}
}

func (a *applier) formatReplicaTarget(replicas int32) string {
	switch replicas {
	case 0:
		return a.txn.Text("scaled to zero until a request arrives")
	case 1:
		return a.txn.Text("maintaining 1 replica")
	}
	return a.txn.Textf("maintaining %d replicas", replicas)
}

// findServiceToUpdate returns the running service that a SubmitJob command updates, or nil if the
// command creates a new job.
func (a *applier) findServiceToUpdate(c *pb.SubmitJob) *pb.Job {
	if !c.Update || c.Spec.Service == nil {
		return nil
	}
	job := a.txn.UnfinishedJobByName(state.JobQueue(c.Spec), c.Spec.Name)
	if !state.IsService(job) || job.State != pb.JobState_JOB_STATE_RUNNING || job.Serving.GetOwner() != nil {
		return nil
	}
	return job
}

// updateService replaces the spec of a running service. A new revision starts only if the change
// requires replacing the replicas.
func (a *applier) updateService(job *pb.Job, spec *pb.JobSpec, allowsFewer bool, request submitRequest, r *pb.Result) *pb.Fault {
	spec, f := a.resolveInputs(spec, request.by)
	if f != nil {
		return f
	}
	if spec, f = a.resolveWeights(spec, request.by, nil); f != nil {
		return f
	}
	update := admission.For(admission.ServiceUpdate, job, spec)
	update.Actor = request.by.user
	update.TaskID = request.taskID
	keepsReplicas := sameReplicaSpec(spec, job.Spec)
	if !keepsReplicas && a.txn.Supports(stateversion.Tenants) {
		update.Limit = access.LimitAfterUpdate(job, a.rightsOf(request.by))
	}
	ticket, f := a.admit(update)
	if f != nil {
		return f
	}
	r.JobId, r.Revision = job.Id, job.Serving.Revision
	keepsReplicas = keepsReplicas && getsSameSecrets(spec, job.PersonalSecrets, ticket.PersonalSecrets())
	hasRollout := !keepsReplicas || job.Serving.Rollout != pb.RolloutState_ROLLOUT_STATE_DONE
	allowsFewer = allowsFewer && hasRollout
	if !keepsReplicas || allowsFewer || !proto.Equal(spec, job.Spec) {
		next := state.CopyJob(job)
		ticket.SetSpec(next)
		next.Serving = state.CopyServiceStatus(job.Serving)
		next.RetriesLeft = spec.Retries
		if keepsReplicas {
			a.addEvent("service.changed", job.Id, "", "", "service updated%s without restarting its replicas", a.txn.ByUserSuffix(request.by.user))
		} else {
			if f := a.startNextRevision(next, job); f != nil {
				return f
			}
			next.Images = nil
			if was := job.Serving; len(was.PreviousImages) > 0 && sameReplicaSpec(spec, was.Previous) { // a rollback
				next.Images = was.PreviousImages
			}
			a.addEvent("service.revised", job.Id, "", "", "revision %d replaces revision %d%s", next.Serving.Revision, r.Revision, a.txn.ByUserSuffix(request.by.user))
		}
		if allowsFewer {
			next.Serving.AllowFewerReplicas = true
		}
		if f := a.syncWeights(next, job.Spec); f != nil {
			return f
		}
		r.Revision = next.Serving.Revision
		a.claimNames(next, job, request.by)
		a.setDesiredReplicas(next, clampReplicas(next.Serving.Replicas, spec.Service))
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
		if !keepsReplicas && next.HookHold != "" { // the new revision may fix the cause
			if f := a.releaseHookHold(job.Id); f != nil {
				return f
			}
		}
	}
	a.recordRequest(request, job.Id, r.Revision)
	return nil
}

// getsSameSecrets reports whether a replica with spec gets the same secrets from two lists of
// personal secrets.
func getsSameSecrets(spec *pb.JobSpec, personal, other []string) bool {
	for _, role := range spec.Roles {
		for _, use := range role.Secrets {
			if slices.Contains(personal, use.Secret) != slices.Contains(other, use.Secret) {
				return false
			}
		}
	}
	return true
}

// startNextRevision starts a rollout. next must be a mutable copy of job with the new spec. The
// rollback target is the last revision whose rollout completed. A revision that is replaced
// mid-rollout is unproven, and becomes the target only if there is no other.
func (a *applier) startNextRevision(next, job *pb.Job) *pb.Fault {
	v := next.Serving
	if v.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE || v.Previous == nil {
		v.Previous, v.PreviousRevision = job.Spec, v.Revision
		v.PreviousImages = job.Images
	}
	v.Revision++
	v.AllowFewerReplicas = false
	v.Rollout, v.RolloutSinceMs = pb.RolloutState_ROLLOUT_STATE_ROLLING, a.txn.TimeMS()
	if next.Spec.Service.GetRollout().GetCanary() > 0 {
		v.Rollout = pb.RolloutState_ROLLOUT_STATE_CANARY
	}
	return a.leaveImagesToReplicas(job)
}

func clampReplicas(replicas int32, v *pb.ServiceSpec) int32 {
	return min(max(replicas, v.ReplicasMin), v.ReplicasMax)
}

// setDesiredReplicas sets the desired replica count of a service. next must be a mutable copy.
func (a *applier) setDesiredReplicas(next *pb.Job, replicas int32) {
	if next.Serving.Replicas != replicas {
		next.Serving.Replicas, next.Serving.ScaledMs, next.Reason = replicas, a.txn.TimeMS(), a.formatReplicaTarget(replicas)
	}
}

// scaleService sets the minimum and maximum replica counts of a service.
func (a *applier) scaleService(c *pb.ScaleService, r *pb.Result) *pb.Fault {
	if f := checkReplicaBounds("", c.ReplicasMin, c.ReplicasMax); f != nil {
		return f
	}
	if len(c.User) > state.MaxIDBytes {
		return invalidFieldError("user", "the user name is %d bytes long; the limit is %d", len(c.User), state.MaxIDBytes)
	}
	job := a.txn.FindJob(c.JobId)
	switch {
	case job == nil:
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the jobs, run: llmos ps", "there is no job %q", truncateText(c.JobId)), "job_id")
	case !state.IsService(job):
		return withField(conflictError("specify a service instead of a job", "job %s is not a service, so it cannot be scaled", job.Id), "job_id")
	case job.State != pb.JobState_JOB_STATE_RUNNING:
		return withField(conflictError("deploy the service again with llmos serve", "service %s is %s", job.Id, state.EnumText(job.State)), "job_id")
	case int(c.ReplicasMin) < len(job.Serving.GetOwner().GetSlots()):
		return withField(conflictError("choose a higher minimum", "job %s has the addresses of %d replicas of service %s", job.Serving.Owner.JobId, len(job.Serving.Owner.Slots), job.Id), "replicas_min")
	}
	r.JobId, r.Revision = job.Id, job.Serving.Revision
	if v := job.Spec.Service; v.ReplicasMin == c.ReplicasMin && v.ReplicasMax == c.ReplicasMax {
		return nil
	}
	request := admission.For(admission.Adjustment, job, withReplicaBounds(job.Spec, c.ReplicasMin, c.ReplicasMax))
	request.Actor = c.User
	if c.ReplicasMax > job.Spec.Service.ReplicasMax {
		request.Origin = admission.Extension
	}
	ticket, f := a.admit(request)
	if f != nil {
		return f
	}
	next := state.CopyJob(job)
	ticket.SetSpec(next)
	next.Serving = state.CopyServiceStatus(job.Serving)
	a.setDesiredReplicas(next, clampReplicas(next.Serving.Replicas, next.Spec.Service))
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	a.addEvent("service.scaled", job.Id, "", "", "replica range changed to %d-%d%s; %s", c.ReplicasMin, c.ReplicasMax, a.txn.ByUserSuffix(c.User), next.Reason)
	return nil
}

func withReplicaBounds(spec *pb.JobSpec, lower, upper int32) *pb.JobSpec {
	next := proto.CloneOf(spec)
	next.Service.ReplicasMin, next.Service.ReplicasMax = lower, upper
	return next
}

// changeReplicas applies the leader's decision for a service. In order, it rolls back the revision,
// retires replicas, stops replicas and starts new replicas.
func (a *applier) changeReplicas(c *pb.ChangeReplicas) *pb.Fault {
	service := a.txn.Job(c.JobId)
	switch {
	case !state.IsService(service):
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, staleDecisionHint, "there is no service %q", truncateText(c.JobId)), "job_id")
	case service.State != pb.JobState_JOB_STATE_RUNNING:
		return withField(conflictError(staleDecisionHint, "service %s is %s", service.Id, state.EnumText(service.State)), "job_id")
	case c.Revision != service.Serving.Revision:
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, staleDecisionHint, "the replica change is for revision %d of service %s, but the latest revision is %d", c.Revision,
			service.Id, service.Serving.Revision), "revision")
	case len(c.Retire) > maxGangs || len(c.Stop) > maxGangs:
		return limitError("split the request into smaller batches", "the command would retire or stop %d replicas; the limit is %d", max(len(c.Retire), len(c.Stop)), maxGangs)
	}
	reason := truncateText(c.Reason)
	if reason == "" {
		reason = a.txn.Text("the service no longer needs this replica")
	}
	if c.Back {
		if f := a.rollBackService(service, reason, c.AllowFewerReplicas); f != nil {
			return f
		}
	}
	retire, f := a.lookupReplicas(service, "retire", c.Retire)
	if f != nil {
		return f
	}
	for _, job := range retire {
		if f := a.retireReplica(a.txn.Job(job.Id), reason); f != nil {
			return f
		}
	}
	stop, f := a.lookupReplicas(service, "stop", c.Stop)
	if f != nil {
		return f
	}
	for _, job := range stop {
		why := reason
		if job.Replica.RetireMs > 0 {
			why = job.Replica.Reason
		}
		if f := a.requestStop(a.txn.Job(job.Id), newEndCause(pb.EndKind_END_KIND_NOT_NEEDED, why)); f != nil {
			return f
		}
	}
	return a.applyReplicaDecision(a.txn.Job(service.Id), c)
}

// applyReplicaDecision updates a service's replica count and rollout state, and starts the
// requested replicas.
func (a *applier) applyReplicaDecision(service *pb.Job, c *pb.ChangeReplicas) *pb.Fault {
	next := state.CopyJob(service)
	next.Serving = state.CopyServiceStatus(service.Serving)
	v := next.Serving
	if c.Reason != "" {
		v.Reason = truncateText(c.Reason)
		v.YieldedTo = truncateText(c.YieldTo)
	}
	if c.Replicas >= 0 {
		if clampReplicas(c.Replicas, next.Spec.Service) != c.Replicas {
			return withField(conflictError(staleDecisionHint, "service %s allows %d to %d replicas, not %d", service.Id, next.Spec.Service.ReplicasMin, next.Spec.Service.ReplicasMax, c.Replicas),
				"replicas")
		}
		a.setDesiredReplicas(next, c.Replicas)
	}
	if f := a.advanceRollout(next, c.Rollout); f != nil {
		return f
	}
	if f := a.startRequestedReplicas(next, c); f != nil {
		return f
	}
	if proto.Equal(next, service) {
		return nil
	}
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	if v.Replicas != service.Serving.Replicas {
		a.addEvent("service.scaled", service.Id, "", "", "%s (previously %d): %s", next.Reason, service.Serving.Replicas, v.Reason)
	}
	return nil
}

// rolloutPhases holds the order and the event text of each rollout state.
var rolloutPhases = map[pb.RolloutState]struct {
	after int
	words string
}{
	pb.RolloutState_ROLLOUT_STATE_CANARY:  {1, "is being tested on canary replicas"},
	pb.RolloutState_ROLLOUT_STATE_ROLLING: {2, "is being rolled out"},
	pb.RolloutState_ROLLOUT_STATE_DONE:    {3, "is fully rolled out"},
}

// advanceRollout moves a rollout to a later phase. Moving to an earlier phase is rejected, because
// only a new revision restarts a rollout.
func (a *applier) advanceRollout(next *pb.Job, to pb.RolloutState) *pb.Fault {
	v := next.Serving
	if to == pb.RolloutState_ROLLOUT_STATE_UNSPECIFIED || to == v.Rollout {
		return nil
	}
	if rolloutPhases[to].after <= rolloutPhases[v.Rollout].after {
		return withField(conflictError(staleDecisionHint, "the rollout of service %s cannot change from %s to %s", next.Id, state.EnumText(v.Rollout), state.EnumText(to)), "rollout")
	}
	v.Rollout, v.RolloutSinceMs = to, a.txn.TimeMS()
	a.addEvent("service.rollout", next.Id, "", "", "revision %d %s", v.Revision, a.txn.Text(rolloutPhases[to].words))
	return nil
}

// startRequestedReplicas creates the replicas that c requests. next must be a mutable copy of the
// service.
func (a *applier) startRequestedReplicas(next *pb.Job, c *pb.ChangeReplicas) *pb.Fault {
	if c.Start < 0 || c.StartPrevious < 0 || c.Start > maxReplicas || c.StartPrevious > maxReplicas {
		return invalidFieldError("start", "invalid number of replicas to start: %d of the current revision and %d of the previous revision", c.Start, c.StartPrevious)
	}
	if c.Start == 0 && c.StartPrevious == 0 {
		return nil
	}
	if c.StartPrevious > 0 && next.Serving.Previous == nil {
		return withField(conflictError(staleDecisionHint, "service %s has no previous revision", next.Id), "start_previous")
	}
	existingCount := int32(0)
	for _, job := range a.txn.Replicas(next.Id) {
		if job.Replica.RetireMs == 0 && !job.StopRequested {
			existingCount++
		}
	}
	if upper := state.MaxActiveReplicas(next.Spec.Service); existingCount+c.Start+c.StartPrevious > upper {
		return withField(limitError(staleDecisionHint, "service %s would have %d replicas, excluding retiring replicas; the limit is %d", next.Id, existingCount+c.Start+c.StartPrevious, upper), "start")
	}
	if f := a.startReplicas(next, next.Spec, next.Serving.Revision, c.Start); f != nil {
		return f
	}
	return a.startReplicas(next, next.Serving.Previous, next.Serving.PreviousRevision, c.StartPrevious)
}

// rollBackService restores the previous spec of a service under a new revision number. Replicas of
// the previous revision already have that spec, so they move to the new revision without a restart,
// unless the service's personal secrets have changed. The current minimum and maximum replica counts
// are kept.
func (a *applier) rollBackService(service *pb.Job, reason string, allowsFewer bool) *pb.Fault {
	was := service.Serving
	if was.Previous == nil {
		return withField(conflictError(staleDecisionHint, "service %s has no previous revision to roll back to", service.Id), "back")
	}
	if f := a.leaveImagesToReplicas(service); f != nil {
		return f
	}
	next := state.CopyJob(service)
	next.Spec = withReplicaBounds(was.Previous, service.Spec.Service.ReplicasMin, service.Spec.Service.ReplicasMax)
	next.RetriesLeft = next.Spec.Retries
	v := state.CopyServiceStatus(was)
	next.Serving = v
	a.claimNames(next, service, jobActor(service))
	v.Revision, v.FailedRevision, v.Previous, v.PreviousRevision = was.Revision+1, was.Revision, nil, 0
	next.Images = was.PreviousImages
	v.PreviousImages = nil
	v.Rollout, v.RolloutSinceMs = pb.RolloutState_ROLLOUT_STATE_ROLLING, a.txn.TimeMS()
	v.AllowFewerReplicas = allowsFewer
	if was.Weights.GetNextRevision() > 0 {
		v.Weights = state.CopyWeightsStatus(was.Weights)
		if f := a.rejectNextWeights(next, reason); f != nil {
			return f
		}
	}
	if f := a.syncWeights(next, service.Spec); f != nil {
		return f
	}
	for _, job := range a.txn.Replicas(service.Id) {
		if job.Replica.Revision != was.PreviousRevision || !getsSameSecrets(next.Spec, job.PersonalSecrets, next.PersonalSecrets) {
			continue
		}
		same := state.CopyJob(job)
		same.Replica = state.CopyReplicaStatus(job.Replica)
		same.Replica.Revision = v.Revision
		if f := a.txn.PutJob(same); f != nil {
			return f
		}
	}
	a.addEvent("service.back", service.Id, "", "", "rolled back: revision %d restores revision %d: %s", v.Revision, was.PreviousRevision, reason)
	return a.txn.PutJob(next)
}
