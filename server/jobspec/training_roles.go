package jobspec

import (
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// trainingRoles describes which roles of a job train. A role trains if it sets a framework, or if
// its command starts a launcher of the job's framework. If the job sets a framework and no role
// qualifies, every role trains. A role with framework: none never trains.
type trainingRoles struct {
	// framework is unspecified if no role trains, or if a launcher needs no framework variables.
	framework pb.Framework
	launchers pb.Framework // framework whose launchers make a role train
	byDefault bool         // roles train without a framework field or a launcher
	count     int          // number of roles that train
}

// isFramework reports whether f selects a framework.
func isFramework(f pb.Framework) bool {
	return f != pb.Framework_FRAMEWORK_UNSPECIFIED && f != pb.Framework_FRAMEWORK_NONE
}

// trainingRolesOf returns the training roles of a spec whose framework has already been detected.
// It does not parse the command of a job with one role again.
func trainingRolesOf(spec *pb.JobSpec) trainingRoles {
	roles := spec.GetRoles()
	if len(roles) != 1 || roles[0].GetFramework() != pb.Framework_FRAMEWORK_UNSPECIFIED {
		return findTrainingRoles(roles, spec.GetFramework())
	}
	t := trainingRoles{framework: spec.Framework, byDefault: isFramework(spec.Framework)}
	t.countIn(roles)
	return t
}

// findTrainingRoles determines the training roles of a job whose own framework field is ofJob.
func findTrainingRoles(roles []*pb.RoleSpec, ofJob pb.Framework) trainingRoles {
	named := ofJob
	if i := slices.IndexFunc(roles, func(r *pb.RoleSpec) bool { return isFramework(r.GetFramework()) }); i >= 0 && !isFramework(ofJob) {
		named = roles[i].Framework
	}
	if named == pb.Framework_FRAMEWORK_UNSPECIFIED {
		return detectTrainingRoles(roles)
	}
	t := trainingRoles{framework: named}
	if ofJob != pb.Framework_FRAMEWORK_NONE {
		t.launchers = named
	}
	if t.countIn(roles); t.count == 0 && isFramework(ofJob) {
		t.byDefault = true
		t.countIn(roles)
	}
	return t
}

// detectTrainingRoles determines the training roles of a job that names no framework.
func detectTrainingRoles(roles []*pb.RoleSpec) trainingRoles {
	t := trainingRoles{launchers: pb.Framework_FRAMEWORK_PYTORCH}
	if t.countIn(roles); t.count > 0 {
		if !slices.ContainsFunc(roles, func(r *pb.RoleSpec) bool { return t.includes(r) && !taskconventions.IsTorchrunCommand(r.Command) }) {
			t.framework = pb.Framework_FRAMEWORK_PYTORCH
		}
		return t
	}
	// In a role with one task, mpirun starts all MPI ranks inside that task.
	if !slices.ContainsFunc(roles, func(r *pb.RoleSpec) bool { return r.GetCount() > 1 }) {
		return trainingRoles{}
	}
	t = trainingRoles{framework: pb.Framework_FRAMEWORK_MPI, launchers: pb.Framework_FRAMEWORK_MPI}
	if t.countIn(roles); t.count == 1 && roles[slices.IndexFunc(roles, t.includes)].Count > 1 {
		return t
	}
	return trainingRoles{}
}

func (t *trainingRoles) countIn(roles []*pb.RoleSpec) {
	t.count = 0
	for _, r := range roles {
		if t.includes(r) {
			t.count++
		}
	}
}

// includes reports whether r trains.
func (t trainingRoles) includes(r *pb.RoleSpec) bool {
	switch {
	case r == nil:
		return false
	case r.Framework != pb.Framework_FRAMEWORK_UNSPECIFIED:
		return isFramework(r.Framework)
	case t.byDefault:
		return true
	case t.launchers == pb.Framework_FRAMEWORK_PYTORCH:
		return taskconventions.IsPyTorchLauncher(r.Command)
	}
	return t.launchers == pb.Framework_FRAMEWORK_MPI && taskconventions.IsMPICommand(r.Command)
}

// SeparateAuxiliaryRoles prepares a valid spec in which only some roles train. It sets the job's
// framework, marks the other roles as auxiliary, and moves them to the end. The training tasks thus
// get the lowest ranks, and everything that belongs to rank 0, such as the rendezvous port and the
// checkpoint directory, belongs to the trainer.
//
// A service keeps its first role in place, because that role receives the requests. If that role
// does not train, the first training role gets a named port for the rendezvous.
//
// The result is stored with the job, so a job keeps its ranks if a later release detects more
// launchers.
func SeparateAuxiliaryRoles(spec *pb.JobSpec) {
	t := trainingRolesOf(spec)
	if t.count == 0 || t.count == len(spec.Roles) {
		return
	}
	if spec.Framework == pb.Framework_FRAMEWORK_UNSPECIFIED {
		spec.Framework = t.framework
	}
	var training, auxiliary []*pb.RoleSpec
	for _, r := range spec.Roles {
		if r.Auxiliary = !t.includes(r); r.Auxiliary {
			auxiliary = append(auxiliary, r)
		} else {
			training = append(training, r)
		}
	}
	if spec.Service == nil {
		spec.Roles = append(training, auxiliary...)
	} else if spec.Roles[0].Auxiliary {
		addPort(training[0], taskconventions.RendezvousPortName)
	}
}

// checkPeerReference validates a ${NAME} reference to the address of a role.
func (vl *validator) checkPeerReference(field, name string, roles []*pb.RoleSpec) bool {
	if len(roles) < 2 {
		vl.addErrorf(field, "${%s} is set only in a job with several roles", name).Hint("use ${MASTER_ADDR} for the host of rank 0")
		return false
	}
	for _, r := range roles {
		first, all := taskconventions.PeerHostEnvNames(r.GetName())
		for i := 0; name != first && name != all && i < len(r.GetPorts()); i++ {
			first, all = taskconventions.PeerPortEnvNames(r.Name, r.Ports[i])
		}
		switch {
		case name == all && !taskconventions.CanListPeers(r.GetCount(), len(r.GetPorts())):
			vl.addErrorf(field, "${%s} is not set, because role %s has too many tasks to list", name, r.Name).Hint("use ${%s}, or read the hosts from the task API", first)
			return false
		case name == first || name == all:
			return true
		}
	}
	vl.addErrorf(field, "${%s} does not match any role or named port of the job", name).
		Hint("for the role engine with ports: [http], use ${LLMOS_PEER_HOST_ENGINE} and ${LLMOS_PEER_PORT_ENGINE_HTTP}")
	return false
}
