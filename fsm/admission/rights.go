package admission

import (
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file has the rules that depend on the current rights of a job's owner.

func (c *check) resolveOwner() *pb.Fault {
	user, f := c.Users.ResolveOwner(c.Owner)
	if f != nil {
		if c.Actor != "" {
			f.Hint = c.hintForLostOwner()
		}
		return f
	}
	limit := c.Limit
	if c.Origin != Submission {
		limit = access.LimitWithQueue(limit, c.queue)
	}
	c.owner = user.Within(limit)
	return nil
}

// hintForLostOwner tells an operator how to change a job whose owner has no access.
func (c *check) hintForLostOwner() string {
	isPersonal := func(role *pb.RoleSpec) bool { return c.Users.IsPersonalAccount(role.User) }
	if c.Spec.EachCheckpoint != nil || len(c.Spec.Services) > 0 || slices.ContainsFunc(c.Spec.Roles, isPersonal) {
		return "stop the job, and submit it again as another user; to keep its checkpoint, add --resume JOB"
	}
	return "first transfer the job to a member of its queue: llmos give JOB USER"
}

// checkRole requires that the owner, and the user who requests a change, may submit to the queue.
func (c *check) checkRole() *pb.Fault {
	if !access.Allow(c.owner, access.SubmitJobs, c.queue, "") {
		return c.Users.DeniedError(c.owner, access.SubmitJobs, c.queue)
	}
	if c.Actor == "" {
		return nil
	}
	actor := c.Users.Actor(c.Actor, nil)
	if !access.Allow(actor, access.SubmitJobs, c.queue, "") {
		return c.Users.DeniedError(actor, access.SubmitJobs, c.queue)
	}
	return nil
}

// checkAccounts requires that the owner may use the Unix account of every role. A job that a task
// submits must keep the task's account, even if the owner could choose another.
func (c *check) checkAccounts() *pb.Fault {
	if c.TaskID != "" {
		if f := c.checkTaskAccount(); f != nil {
			return f
		}
	}
	return access.NewAccountPolicy(c.State, c.Users, c.owner, c.queue).CheckRoles(c.Spec)
}

func (c *check) checkTaskAccount() *pb.Fault {
	task := c.State.Task(c.TaskID)
	if task == nil {
		return c.reject(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, "", "", "task %s has finished", c.TaskID)
	}
	own := state.AccountOfTask(c.State, task)
	isSlurm := c.Spec.Slurm != nil
	hint := "omit the user field"
	if isSlurm {
		hint = "omit --uid"
	}
	for i, role := range c.Spec.Roles {
		// Only a Slurm job may name the node's default user. A named account has its home directory.
		if role.User == own.Named || isSlurm && own.Is(role.User) {
			continue
		}
		return c.reject(pb.ErrorKind_ERROR_KIND_DENIED, fmt.Sprintf("roles[%d].user", i), hint,
			"a job that is submitted by a task must run as the same user as the task, not as %s", fault.Quoted(role.User))
	}
	return nil
}

// checkStore allows only a cluster operator to choose another store than that of the queue. The
// nodes write to a store as root and with their own credentials. A task that is not root can therefore
// pass on only the store of its own job.
func (c *check) checkStore() *pb.Fault {
	store := c.Spec.Store
	if store == "" || store == state.RulesForQueue(c.State, c.queue).Store {
		return nil
	}
	hint := "submit the job without store, or ask a cluster operator to set store for queue " + c.queue
	if !c.owner.CanManageNodes() {
		return c.reject(pb.ErrorKind_ERROR_KIND_DENIED, "store", hint,
			"only a cluster operator can choose a job's store, because the nodes write to the store with their own credentials")
	}
	task := c.State.Task(c.TaskID)
	if task == nil || store == c.State.Job(task.JobId).GetSpec().GetStore() || state.AccountOfTask(c.State, task).Is(state.RootAccount) {
		return nil
	}
	return c.reject(pb.ErrorKind_ERROR_KIND_DENIED, "store", hint, "a task can choose only the store of its own job, because the nodes write to the store as root")
}

// checkReservationAccess rejects a job that names the reservation of another team's queue.
func (c *check) checkReservationAccess() *pb.Fault {
	if c.Spec.Reservation == "" {
		return nil
	}
	reservation := c.State.Reservation(c.Spec.Reservation)
	if access.CanUseReservation(c.owner, c.queue, reservation) {
		return nil
	}
	f := c.Users.DeniedError(c.owner, access.SubmitJobs, reservation.Queue)
	f.Field = "reservation"
	return f
}
