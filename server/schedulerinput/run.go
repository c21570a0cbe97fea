package schedulerinput

import (
	"reflect"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/scheduler"
)

// This file merges a job and the replicas of its services into one gang, so that the scheduler admits,
// reserves and preempts for all of them together.

// WithReplica returns job with the tasks of replica added after its own tasks. The node conditions of
// both apply to all tasks.
func WithReplica(job, replica scheduler.Job) scheduler.Job {
	job.Roles = slices.Clone(job.Roles)
	job.OneNetwork = job.OneNetwork || spansNodes(&replica)
	for i, role := range replica.Roles {
		role.Name = replica.Group
		if i == 0 && replica.Rendezvous { // the gang has a rendezvous port only for its own rank 0
			first := role
			first.Count, role.Count = 1, role.Count-1
			first.Task.Ports++
			job.Roles = appendRole(job.Roles, first)
		}
		job.Roles = appendRole(job.Roles, role)
	}
	for _, in := range replica.Inputs {
		if !slices.Contains(job.Inputs, in) {
			job.Inputs = append(slices.Clip(job.Inputs), in)
		}
	}
	if job.Where == nil {
		job.Where = replica.Where
	} else if replica.Where != nil && !reflect.DeepEqual(job.Where, replica.Where) && !slices.ContainsFunc(job.Where.All, func(e scheduler.NodeExpr) bool { return reflect.DeepEqual(&e, replica.Where) }) {
		job.Where = allOf(job.Where, replica.Where)
	}
	return job
}

// allOf returns the condition that both a and b hold.
func allOf(a, b *scheduler.NodeExpr) *scheduler.NodeExpr {
	if len(a.All) > 0 && a.Description == "" {
		return &scheduler.NodeExpr{All: append(slices.Clip(a.All), *b)}
	}
	return &scheduler.NodeExpr{All: []scheduler.NodeExpr{*a, *b}}
}

// appendRole appends role, or adds its tasks to the last role if the two are alike. It modifies roles.
func appendRole(roles []scheduler.Role, role scheduler.Role) []scheduler.Role {
	if last := &roles[len(roles)-1]; last.Name == role.Name && reflect.DeepEqual(last.Task, role.Task) {
		last.Count += role.Count
		return roles
	}
	if role.Count == 0 {
		return roles
	}
	return append(roles, role)
}

// WithMinimumReplicas is like WithReplica for a job that has not been submitted. It adds the minimum
// number of replicas of each service in spec. convert turns a service's spec into one replica.
func WithMinimumReplicas(job scheduler.Job, spec *pb.JobSpec, convert func(*pb.JobSpec) scheduler.Job) scheduler.Job {
	for _, service := range spec.GetServices() {
		replica := convert(subjobs.Derive(spec, service))
		replica.Group = service.Name
		for range service.GetService().GetReplicasMin() {
			job = WithReplica(job, replica)
		}
	}
	return job
}
