package schedulerinput

import (
	"cmp"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// PolicyEnforcer applies the run-as, network and reservation policies and the queue limits of nodes
// at scheduling time. A check at submission is not enough, because a policy may be newer than the
// job and each node has its own default user. The zero value is ready to use.
type PolicyEnforcer struct {
	version     [2]any // State.AccessVersion from which accessCache was built
	accessCache *access.Table
	hosts       clusterHostsCache
	queueLimits queueLimitCache
}

// ConstrainJob returns job with the node constraints that the policies require. Under
// security.multi_team, it also lowers the priority to the queue's limit. limit is the limit on the
// job's rights, or nil. images is the job's record of its images.
func (e *PolicyEnforcer) ConstrainJob(
	st *state.State, job scheduler.Job, spec *pb.JobSpec, limit *pb.RightsLimit, images []*pb.PinnedImage,
) scheduler.Job {
	table := e.accessTable(st)
	runAs := RunAsPolicyFor(st, table, table.AdmittedActor(job.User, limit), job.Queue)
	if runAs.Rules.MultiTeam { // a job that was submitted before the setting was turned on can exceed the limit
		job.Priority = min(job.Priority, cmp.Or(runAs.Rules.PriorityMax, job.Priority))
	}
	sandbox := findImageSandbox(spec, images)
	all := slices.Concat(e.queueLimits.constraints(st, job.Queue), networkConstraints(runAs.Rules, spec, sandbox))
	all = slices.Concat(all, runAs.nodeConstraints(spec), sandbox.constraints())
	if !runAs.User.CanManageNodes() && st.Supports(stateversion.TeamDefaults) {
		all = append(all, rootAgentConstraint(job.Queue))
	}
	if name := spec.GetReservation(); name != "" && !access.CanUseReservation(runAs.User, job.Queue, st.Reservation(name)) {
		all = append(all, unsatisfiable("the job is allowed to use reservation "+name+" (the reservation belongs to another queue)",
			"resubmit the job to the reservation's queue, or without the reservation; to list the reservations, run: llmos reserve ls"))
	}
	if len(all) == 0 {
		return job
	}
	if job.Where != nil {
		all = append(all, *job.Where)
	}
	job.Where = &scheduler.NodeExpr{All: all}
	return job
}

// ConstrainReservation returns r with a constraint that excludes the nodes that are limited to other
// queues. The jobs of the reservation's queue cannot run on such nodes.
func (e *PolicyEnforcer) ConstrainReservation(st *state.State, r scheduler.Reservation) scheduler.Reservation {
	if r.Queue == "" {
		return r
	}
	all := e.queueLimits.constraints(st, r.Queue)
	if len(all) == 0 {
		return r
	}
	if r.Where != nil {
		all = append(slices.Clip(all), *r.Where)
	}
	r.Where = &scheduler.NodeExpr{All: all}
	return r
}

// unsatisfiable returns a constraint that no node meets, so that a job stays pending with a reason.
func unsatisfiable(description, remedy string) scheduler.NodeExpr {
	return scheduler.NodeExpr{Any: []scheduler.NodeExpr{{Match: &scheduler.LabelMatch{Key: "denied by policy"}}}, Description: description, Remedy: remedy}
}

// TaskPrivileges returns the privileges of a task on a node. A task is confined unless the job has
// the rights of a cluster operator.
func (e *PolicyEnforcer) TaskPrivileges(st *state.State, j *pb.Job, role *pb.RoleSpec, node *pb.Node) *pb.Standing {
	table := e.accessTable(st)
	runAs := RunAsPolicyFor(st, table, table.JobActor(j), state.JobQueue(j.GetSpec()))
	standing := &pb.Standing{Confined: !runAs.User.CanManageNodes(), AtHome: runAs.usesOwnHome(role, node)}
	rules := state.RulesForQueue(st, state.JobQueue(j.GetSpec()))
	isAdminScript := !standing.Confined && j.GetSpec().GetSlurm() != nil
	standing.NestedContainers = rules.NestedContainers || isAdminScript && rules.Isolated == ""
	return standing
}

// IsConfined reports whether a job lacks the rights of a cluster operator.
func (e *PolicyEnforcer) IsConfined(st *state.State, j *pb.Job) bool {
	return !e.accessTable(st).JobActor(j).CanManageNodes()
}

// UserName returns the name of the user with the given ID, or "" if no such user exists.
func (e *PolicyEnforcer) UserName(st *state.State, id string) string {
	return e.accessTable(st).UserName(id)
}

// accessTable returns the access table for st. The table is cached until the access records change.
func (e *PolicyEnforcer) accessTable(st *state.State) *access.Table {
	if now := st.AccessVersion(); e.accessCache == nil || now != e.version {
		e.version, e.accessCache = now, access.NewTable(st)
	}
	return e.accessCache
}
