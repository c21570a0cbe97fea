package access

import (
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// AccountPolicy defines the Unix accounts that one user's tasks may run as in one queue.
//
// A queue's forced account excludes every other account. Otherwise a user may select their own
// account, or a shared account from the queue's run_as list. A cluster operator may select any
// account that no run_as list excludes.
type AccountPolicy struct {
	Rules state.QueueRules
	table *Table
	User  *User
}

// NewAccountPolicy returns the policy for the tasks of user in a queue.
func NewAccountPolicy(r state.QueueReader, table *Table, user *User, queue string) AccountPolicy {
	return AccountPolicy{Rules: state.RulesForQueue(r, queue), User: user, table: table}
}

// Allows reports whether tasks may run as the named account.
func (p AccountPolicy) Allows(account string) bool {
	switch {
	case p.Rules.Account != "":
		return state.IsSameAccount(account, p.Rules.Account)
	case state.IsSameAccount(account, p.User.Account):
		return true
	case p.User.CanManageNodes():
		return p.Rules.AdmitsAccount(account)
	}
	return p.Rules.RunAsFrom != "" && p.Rules.AdmitsAccount(account) && !p.table.IsPersonalAccount(account)
}

// DenialReason describes the rule that denies an account, for messages.
func (p AccountPolicy) DenialReason(account string) string {
	switch {
	case p.Rules.Account != "":
		return "queue " + p.Rules.AccountFrom + " runs all tasks as " + p.Rules.Account
	case p.Rules.RunAsFrom == "":
		return "choosing a Unix account requires the cluster operator role"
	case p.Rules.AdmitsAccount(account):
		return "that account belongs to another user"
	}
	return "the run_as list of queue " + p.Rules.RunAsFrom + " does not include that account"
}

// DenialHint describes how to change a job that requests a denied account.
func (p AccountPolicy) DenialHint() string {
	shared := slices.DeleteFunc(slices.Clone(p.Rules.RunAs), func(account string) bool { return !p.Allows(account) })
	switch {
	case p.Rules.Account != "":
		return "submit the job to this queue without a user"
	case len(shared) == 0:
		return "omit the user field; a cluster operator can add an unprivileged shared account to the queue's run_as, and an administrator can set your own unprivileged account with llmos user account"
	}
	return "omit the user field, or use " + strings.Join(shared, " or ")
}

// AllowsRole reports whether the policy permits a role's user field. A role without a user may
// still be restricted to the nodes whose default user is not root.
func (p AccountPolicy) AllowsRole(r *pb.RoleSpec) bool {
	return r.User == "" && p.Rules.Account == "" || r.User != "" && p.Allows(r.User)
}

// CheckRoles rejects a job in which a role runs as an account that the policy does not allow.
func (p AccountPolicy) CheckRoles(spec *pb.JobSpec) *pb.Fault {
	for i, r := range spec.GetRoles() {
		if p.AllowsRole(r) {
			continue
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the job is not allowed to run as %s: %s", DescribeAccount(r.User), p.DenialReason(r.User)).
			Hint("%s", p.DenialHint()).At(fmt.Sprintf("roles[%d].user", i), 0).Fault
	}
	return nil
}

// DescribeAccount formats the user field of a role for a message.
func DescribeAccount(account string) string {
	if account == "" {
		return "the node's default user"
	}
	return fault.Quoted(account)
}
