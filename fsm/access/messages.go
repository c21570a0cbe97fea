package access

import (
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const maxNamesInHint = 3 // users listed as contacts in an error hint

// DeniedError returns a permission error that names the missing role and the users who can grant
// that role.
func (t *Table) DeniedError(user *User, action *Action, queue string) *pb.Fault {
	if action.clusterWide || queue == "" {
		queue = RootQueue
	}
	role := max(action.minRole, pb.AccessRole_ACCESS_ROLE_VIEWER)
	return t.missingRoleError(user, action.description, roleBinding{role, queue}.String(), roleBinding{role, queue}, t.usersWhoCanGrant(role, queue))
}

// DeniedInEveryQueueError returns the permission error for a user for whom AllowInAnyQueue is false.
// requested is the queue that the request names, if any.
//
// The error recommends a role in one queue, because a role on the root queue gives access to all
// teams. The error lists only contacts who can grant the role in every queue, so that it reveals
// nothing about the requested queue.
func (t *Table) DeniedInEveryQueueError(user *User, action *Action, requested string) *pb.Fault {
	if action.clusterWide {
		return t.DeniedError(user, action, RootQueue)
	}
	description, role := action.description, max(action.minRole, pb.AccessRole_ACCESS_ROLE_VIEWER)
	if action.ownerAllowed {
		description, role = action.ownDescription, pb.AccessRole_ACCESS_ROLE_MEMBER
	}
	grant := roleBinding{role, requested}
	required := grant.String()
	if !state.IsValidQueueName(requested) {
		grant.queue, required = "QUEUE", RoleName(role)+" in at least one queue"
	}
	return t.missingRoleError(user, description, required, grant, t.usersWhoCanGrant(role, RootQueue))
}

// missingRoleError returns an error that names the required role. The hint recommends that one of
// the contacts adds grant.
func (t *Table) missingRoleError(user *User, description, required string, grant roleBinding, contacts []string) *pb.Fault {
	if user.limit != nil { // the same error whether or not the user holds the role, which the caller must not learn
		return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, t.contactAdminHint("grant the role and create a token without a limit", "llmos token create --for "+user.Name),
			"%s is not allowed to %s: this requires the role %s, but this credential or job is limited to the member role in: %s",
			user.Name, description, required, strings.Join(user.limit.Queues, ", "))
	}
	return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, formatContactHint(contacts, "grant the role", fmt.Sprintf("llmos user role %s %s --queue %s", user.Name, RoleName(grant.role), grant.queue)),
		"%s is not allowed to %s: this requires the role %s", user.Name, description, required)
}

// usersWhoCanGrant returns the names of the users who can grant role on queue.
func (t *Table) usersWhoCanGrant(role pb.AccessRole, queue string) (names []string) {
	for _, p := range t.users {
		if canGrant(p, role, queue) {
			names = append(names, p.Name)
		}
	}
	return names
}

// contactAdminHint returns an error hint that lists administrators and the command for them to run.
func (t *Table) contactAdminHint(help, command string) string {
	var names []string
	for _, p := range t.users {
		if p.hasRole(pb.AccessRole_ACCESS_ROLE_ADMIN, RootQueue) {
			names = append(names, p.Name)
		}
	}
	return formatContactHint(names, help, command)
}

func formatContactHint(names []string, help, command string) string {
	user := strings.Join(names[:min(len(names), maxNamesInHint)], ", ")
	switch more := len(names) - maxNamesInHint; {
	case len(names) == 0:
		user = "an administrator"
	case more > 0:
		user += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Sprintf("ask %s to %s: %s", user, help, command)
}

func formatScope(queue string) string {
	if queue == RootQueue {
		return "in the whole cluster"
	}
	return "in queue " + queue
}

// RoleName returns the user-facing name of a role, such as "operator". The unspecified role is
// "none".
func RoleName(r pb.AccessRole) string {
	if r == pb.AccessRole_ACCESS_ROLE_UNSPECIFIED {
		return "none"
	}
	return state.EnumText(r)
}

// ParseRole is the inverse of RoleName.
func ParseRole(word string) (role pb.AccessRole, ok bool) {
	for r := range pb.AccessRole(len(pb.AccessRole_name)) {
		if RoleName(r) == word {
			return r, true
		}
	}
	return 0, false
}

// DescribeChanges returns one sentence for each difference in users, roles and login settings
// between two tables.
func DescribeChanges(before, after *Table) (out []string) {
	was := map[string]*User{}
	for _, p := range before.users {
		was[p.ID] = p
	}
	for _, p := range after.users {
		old := was[p.ID]
		if old == nil {
			old = &User{Name: p.Name}
			out = append(out, p.Name+" is added as a user")
		}
		if old.Name != p.Name {
			out = append(out, old.Name+" is renamed to "+p.Name)
		}
		if old.Account != p.Account {
			out = append(out, describeAccount(p.Name, p.Account))
		}
		if p.revoked && !old.revoked {
			out = append(out, p.Name+" loses all access")
		}
		for _, h := range old.bindings {
			if !slices.Contains(p.bindings, h) {
				out = append(out, p.Name+" loses the role "+h.String())
			}
		}
		for _, h := range p.bindings {
			if !slices.Contains(old.bindings, h) {
				out = append(out, p.Name+" gets the role "+h.String())
			}
		}
	}
	out = append(out, describeIssuerChange(before.issuer, after.issuer)...)
	if before.open && !after.open {
		out = append(out, "certificates without a user record are now rejected")
	}
	return out
}

func describeAccount(user, account string) string {
	if account == "" {
		return user + " has no Unix account"
	}
	return user + " has the Unix account " + account
}

func (b roleBinding) String() string { return RoleName(b.role) + " " + formatScope(b.queue) }

// Roles returns the user's role bindings as grants with an empty To list.
func (u *User) Roles() (out []*pb.AccessGrant) {
	for _, h := range u.bindings {
		out = append(out, &pb.AccessGrant{Role: h.role, Queue: h.queue})
	}
	return out
}
