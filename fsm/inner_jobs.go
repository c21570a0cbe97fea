package fsm

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file keeps the services and the evaluations of a job in line with that job. From
// stateversion.InnerJobs on, the job's spec holds the input versions of the whole run.

// rolesWithInputs returns the roles whose input versions are stored in spec.
func (a *applier) rolesWithInputs(spec *pb.JobSpec) []*pb.RoleSpec {
	if a.txn.Supports(stateversion.InnerJobs) {
		return subjobs.Roles(spec)
	}
	return spec.GetRoles()
}

// takeInputsFromServices stores the input versions of a job's services in the job's spec, which lacks them
// if the job was submitted at state version 8. A job that has not started still waits for the outputs
// of its dependencies. owner must be a mutable copy.
func (a *applier) takeInputsFromServices(owner *pb.Job) {
	services := a.unfinishedServices(owner)
	if len(services) == 0 || !a.txn.Supports(stateversion.InnerJobs) {
		return
	}
	owner.Spec = proto.CloneOf(owner.Spec)
	for _, service := range services {
		resolved := slices.Collect(state.JobInputs(service.Spec))
		for i, in := range slices.Collect(state.JobInputs(serviceEntry(owner, service))) {
			if in.Artifact.GetVersion() == 0 && (owner.Epoch > 0 || !a.isUpstreamInput(owner.Spec, in.Artifact)) {
				in.Artifact = resolved[i].Artifact
			}
		}
	}
}

// serviceEntry returns the entry in the spec of owner from which a service was created.
func serviceEntry(owner, service *pb.Job) *pb.JobSpec {
	i := slices.IndexFunc(owner.Spec.Services, func(s *pb.JobSpec) bool { return s.Name == service.Serving.Owner.Name })
	return owner.Spec.Services[i]
}

// passInputsToServices copies the input versions of a job that has not started to the job's services
// and their replicas. The versions change when a dependency of the job publishes an input.
func (a *applier) passInputsToServices(owner *pb.Job) *pb.Fault {
	if !a.txn.Supports(stateversion.InnerJobs) {
		return nil
	}
	for _, old := range a.unfinishedServices(owner) {
		// The followed artifact may have appeared or moved since the submission.
		if followed := old.Spec.Service.Weights.GetArtifact(); a.txn.FindArtifactVersion(followed) != nil {
			if _, f := a.resolveArtifactRef(followed, jobActor(old)); f != nil {
				return f
			}
		}
		service := state.CopyJob(old)
		service.Spec = proto.CloneOf(old.Spec)
		service.Spec.Roles = serviceEntry(owner, old).Roles
		service.Serving = state.CopyServiceStatus(old.Serving)
		if service.Serving.Previous != nil { // the revisions of an owned service differ only in their weights
			service.Serving.Previous = service.Spec
		}
		if f := a.syncWeights(service, old.Spec); f != nil {
			return f
		}
		if f := a.txn.PutJob(service); f != nil {
			return f
		}
		for _, replica := range a.txn.Replicas(service.Id) {
			replica = state.CopyJob(replica)
			replica.Spec = a.replicaSpec(service, service.Spec)
			if f := a.txn.PutJob(replica); f != nil {
				return f
			}
		}
	}
	return nil
}

// passPriorityToInnerJobs copies the admitted priority of a job to the job's services and their
// replicas, and to the evaluations that had the job's old priority.
func (a *applier) passPriorityToInnerJobs(owner *pb.Job, oldPriority int32) *pb.Fault {
	var jobs []*pb.Job
	for _, service := range a.unfinishedServices(owner) {
		jobs = append(jobs, a.txn.Replicas(service.Id)...)
		jobs = append(jobs, service)
	}
	if owner.Spec.EachCheckpoint != nil && a.txn.Supports(stateversion.InnerJobs) {
		for _, job := range a.txn.UnfinishedOwnedJobs(state.OwnerLink{JobID: owner.Id, Relation: state.Evaluation}) {
			// A lower priority needs no admission, and keeps the evaluation from preempting its job.
			isAdmitted := owner.Spec.Priority < oldPriority || job.User == owner.User && job.Spec.Queue == owner.Spec.Queue
			if job.Spec.Priority == oldPriority && isAdmitted {
				jobs = append(jobs, job)
			}
		}
	}
	for _, job := range jobs {
		if job.Spec.Priority != owner.Spec.Priority {
			next := state.CopyJob(job)
			next.Spec = proto.CloneOf(job.Spec)
			next.Spec.Priority = owner.Spec.Priority
			if job.Serving.GetPrevious() != nil && a.txn.Supports(stateversion.InnerJobs) { // a rollout can still start old replicas
				next.Serving = state.CopyServiceStatus(job.Serving)
				next.Serving.Previous = next.Spec
			}
			if f := a.txn.PutJob(next); f != nil {
				return f
			}
		}
	}
	return nil
}
