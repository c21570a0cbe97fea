package schedulerinput

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// labelRunsAsRoot marks nodes on which tasks that specify no user run as root. Operator-defined
// labels cannot have this key.
const labelRunsAsRoot = "tasks run as root"

// RunAsPolicy applies an access.AccountPolicy to defaults, nodes and running tasks.
type RunAsPolicy struct{ access.AccountPolicy }

// RunAsPolicyFor returns the policy for the tasks of user in a queue.
func RunAsPolicyFor(st *state.State, table *access.Table, user *access.User, queue string) RunAsPolicy {
	return RunAsPolicy{access.NewAccountPolicy(st, table, user, queue)}
}

// SetDefaultAccount sets the user of each role that names none to the queue's forced account, or
// else to the user's own account. Without either, the tasks run as each node's default user.
func (p RunAsPolicy) SetDefaultAccount(spec *pb.JobSpec) {
	for _, r := range spec.GetRoles() {
		r.User = cmp.Or(r.User, p.Rules.Account, p.User.Account)
	}
}

// UseSubmitterAccount makes a Slurm job run as the Unix account that submitted it, because the job
// writes to that account's directories. It returns an error if the job would run as another account.
func (p RunAsPolicy) UseSubmitterAccount(st *state.State, spec *pb.JobSpec) error {
	submitter := spec.GetSlurm().GetUser()
	if submitter == "" {
		return nil
	}
	isDefault := true
	for n := range st.Nodes() {
		isDefault = isDefault && state.IsSameAccount(n.TaskUser, submitter)
	}
	for _, r := range spec.Roles {
		switch {
		case r.User == "" && isDefault, state.IsSameAccount(r.User, submitter), r.User == strconv.Itoa(int(spec.Slurm.Uid)):
		case r.User == "" && p.Allows(submitter):
			r.User = submitter
		default:
			e := fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the job would run as %s instead of your Unix account %s", access.DescribeAccount(r.User), fault.Quoted(submitter))
			if r.User != "" {
				return e.Hint("to accept that account, add --uid=%s", r.User)
			}
			if state.IsSameAccount(submitter, state.RootAccount) {
				return e.Hint("submit the job from an unprivileged Unix account, or add --uid=ACCOUNT with an account that you may use, such as the nodes' default user")
			}
			return e.Hint("ask an administrator to run: llmos user account NAME %s", submitter)
		}
	}
	return nil
}

// AuthorizeExec rejects an exec into a task that runs as an account that the policy denies to the
// caller, because the command would run as that account. A cluster operator may exec into any task.
func (p RunAsPolicy) AuthorizeExec(st *state.State, job *pb.Job, task *pb.Task) error {
	account := ""
	for _, r := range job.GetSpec().GetRoles() {
		if r.Name == task.Role {
			account = r.User
		}
	}
	if account == "" && mayDefaultToRoot(st.Node(task.NodeId), task) {
		account = state.RootAccount
	}
	if account == "" || p.User.CanManageNodes() || p.Allows(account) {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot access the task, because you are not allowed to use its Unix account %s: %s", fault.Quoted(account), p.DenialReason(account)).
		Hint("ask a cluster operator, who can access any task")
}

// mayDefaultToRoot reports whether a task without a user may have run as root. n is nil for a removed node.
func mayDefaultToRoot(n *pb.Node, task *pb.Task) bool {
	if task.DefaultUser == "" {
		return defaultsToRoot(n)
	}
	return state.IsSameAccount(task.DefaultUser, state.RootAccount) || n != nil && defaultsToRoot(n)
}

// nodeConstraints returns the node constraints that the policy requires for a job.
func (p RunAsPolicy) nodeConstraints(spec *pb.JobSpec) (all []scheduler.NodeExpr) {
	for _, r := range spec.GetRoles() {
		switch {
		case !p.AllowsRole(r):
			all = append(all, unsatisfiable(fmt.Sprintf("tasks are allowed to run as %s (%s)", cmp.Or(r.User, access.DescribeAccount("")), p.DenialReason(r.User)),
				"stop the job and resubmit it with an allowed account: "+p.DenialHint()))
		case r.NotRoot:
			all = append(all, scheduler.NodeExpr{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelRunsAsRoot}},
				Description: "the default task user is not root (the task that submitted the job does not run as root)",
				Remedy:      "submit the job with your own login, or set a default user other than root with llmos agent --user"})
		case r.User == "" && !p.Allows(state.RootAccount):
			all = append(all, scheduler.NodeExpr{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelRunsAsRoot}},
				Description: "the default task user is not root (running as root is not allowed: " + p.DenialReason(state.RootAccount) + ")",
				Remedy:      "resubmit the job with the user field set to an allowed account, or ask a cluster operator to set a default user other than root with llmos agent --user"})
		}
	}
	return all
}

// usesOwnHome reports whether a task may use the home directory of the account that it runs as.
// That is so if the role names the account, the queue's run_as list contains the account, or the
// job's owner has the same name. The agent's default user is otherwise excluded, because all jobs
// share that account and could read each other's files.
func (p RunAsPolicy) usesOwnHome(role *pb.RoleSpec, node *pb.Node) bool {
	account := node.GetTaskUser()
	return role.GetUser() != "" || account != "" &&
		(slices.Contains(p.Rules.RunAs, account) && p.Allows(account) || p.User.Name == account && p.User.Limit() == nil)
}
