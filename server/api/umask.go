package api

import (
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/serviceupdate"
)

// completeUmasks sets the umasks that the cluster stores. The CLI adds the umask by itself, so the umask must
// neither fail a submission during an upgrade, nor restart the replicas of an unchanged service.
func completeUmasks(st *state.State, spec *pb.JobSpec, update bool) {
	if !st.Supports(stateversion.TaskUmask) {
		for _, role := range subjobs.Roles(spec) {
			role.Umask = ""
		}
		return
	}
	service := serviceToUpdate(st, spec, update)
	if service == nil || serviceupdate.ReplacesReplicas(st, service.Spec, spec) {
		return
	}
	for i, role := range spec.Roles {
		role.Umask = service.Spec.Roles[i].Umask
	}
}

// inheritUmask gives the task's umask to a job file that the task has submitted without the CLI.
func (c callingTask) inheritUmask(spec *pb.JobSpec) {
	for _, own := range c.job.Spec.Roles {
		if own.Name != c.task.Role {
			continue
		}
		for _, role := range subjobs.Roles(spec) {
			role.Umask = own.Umask
		}
	}
}
