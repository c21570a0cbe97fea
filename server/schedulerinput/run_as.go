package schedulerinput

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// labelRunsAsRoot marks nodes on which tasks that specify no user run as root. Operator-defined
// labels cannot have this key.
const labelRunsAsRoot = "tasks run as root"

// RunAsPolicy defines the Unix accounts that one user's tasks may run as in one queue.
//
// A queue's forced account excludes every other account. Otherwise a user may select their own
// account, or a shared account from the queue's run_as list. A cluster operator may select any
// account that no run_as list excludes.
type RunAsPolicy struct {
	rules state.QueueRules
	table *access.Table
	user  *access.User
}

// RunAsPolicyFor returns the policy for the tasks of user in a queue.
func RunAsPolicyFor(st *state.State, table *access.Table, user *access.User, queue string) RunAsPolicy {
	return RunAsPolicy{rules: state.RulesForQueue(st, queue), table: table, user: user}
}

// allows reports whether tasks may run as the named account.
func (p RunAsPolicy) allows(account string) bool {
	switch {
	case p.rules.Account != "":
		return state.IsSameAccount(account, p.rules.Account)
	case state.IsSameAccount(account, p.user.Account):
		return true
	case p.user.CanManageNodes():
		return p.rules.AdmitsAccount(account)
	}
	return p.rules.RunAsFrom != "" && p.rules.AdmitsAccount(account) && !p.table.IsPersonalAccount(account)
}

// denialReason describes the rule that denies an account, for messages.
func (p RunAsPolicy) denialReason(account string) string {
	switch {
	case p.rules.Account != "":
		return "queue " + p.rules.AccountFrom + " runs all tasks as " + p.rules.Account
	case p.rules.RunAsFrom == "":
		return "choosing a Unix account requires the cluster operator role"
	case p.rules.AdmitsAccount(account):
		return "that account belongs to another user"
	}
	return "the run_as list of queue " + p.rules.RunAsFrom + " does not include that account"
}

// denialHint describes how to change a job that requests a denied account.
func (p RunAsPolicy) denialHint() string {
	shared := slices.DeleteFunc(slices.Clone(p.rules.RunAs), func(account string) bool { return !p.allows(account) })
	switch {
	case p.rules.Account != "":
		return "submit the job to this queue without a user"
	case len(shared) == 0:
		return "omit the user field; a cluster operator can add a shared account to the queue's run_as, and an administrator can set your own account with llmos user account"
	}
	return "omit the user field, or use " + strings.Join(shared, " or ")
}

// SetDefaultAccount sets the user of each role that names none to the queue's forced account, or
// else to the user's own account. Without either, the tasks run as each node's default user.
func (p RunAsPolicy) SetDefaultAccount(spec *pb.JobSpec) {
	for _, r := range spec.GetRoles() {
		r.User = cmp.Or(r.User, p.rules.Account, p.user.Account)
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
		case r.User == "" && p.allows(submitter):
			r.User = submitter
		default:
			e := fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the job would run as %s instead of your Unix account %s", describeAccount(r.User), fault.Quoted(submitter))
			if r.User != "" {
				return e.Hint("to accept that account, add --uid=%s", r.User)
			}
			return e.Hint("ask an administrator to run: llmos user account NAME %s", submitter)
		}
	}
	return nil
}

// allowsRole reports whether the policy permits a role's user field. A role without a user may
// still be restricted to the nodes whose default user is not root.
func (p RunAsPolicy) allowsRole(r *pb.RoleSpec) bool {
	return r.User == "" && p.rules.Account == "" || r.User != "" && p.allows(r.User)
}

// CheckRoles rejects a job in which a role runs as an account that the policy does not allow.
func (p RunAsPolicy) CheckRoles(spec *pb.JobSpec) error {
	for i, r := range spec.GetRoles() {
		if p.allowsRole(r) {
			continue
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the job is not allowed to run as %s: %s", describeAccount(r.User), p.denialReason(r.User)).
			Hint("%s", p.denialHint()).At(fmt.Sprintf("roles[%d].user", i), 0)
	}
	return nil
}

func describeAccount(account string) string {
	if account == "" {
		return "the node's default user"
	}
	return fault.Quoted(account)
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
	if account == "" && defaultsToRoot(st.Node(task.NodeId)) {
		account = state.RootAccount
	}
	if account == "" || p.user.CanManageNodes() || p.allows(account) {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot access the task, because you are not allowed to use its Unix account %s: %s", fault.Quoted(account), p.denialReason(account)).
		Hint("ask a cluster operator, who can access any task")
}

// nodeConstraints returns the node constraints that the policy requires for a job.
func (p RunAsPolicy) nodeConstraints(spec *pb.JobSpec) (all []scheduler.NodeExpr) {
	for _, r := range spec.GetRoles() {
		switch {
		case !p.allowsRole(r):
			all = append(all, unsatisfiable(fmt.Sprintf("tasks are allowed to run as %s (%s)", cmp.Or(r.User, describeAccount("")), p.denialReason(r.User)),
				"stop the job and resubmit it with an allowed account: "+p.denialHint()))
		case r.User == "" && !p.allows(state.RootAccount):
			all = append(all, scheduler.NodeExpr{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelRunsAsRoot}},
				Description: "the default task user is not root (running as root is not allowed: " + p.denialReason(state.RootAccount) + ")",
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
		(slices.Contains(p.rules.RunAs, account) && p.allows(account) || p.user.Name == account && p.user.Limit() == nil)
}
