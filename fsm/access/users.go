package access

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

const (
	nameAlphanumerics = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	namePunctuation   = ".-_@+" // not allowed as the first character
)

// backfillUser creates the user record for a certificate that has no record yet. The user becomes
// an implicit administrator, so access must still be open.
func (a *accessChange) backfillUser(member string) *pb.Fault {
	if _, known := a.before.credentials[member]; known {
		return nil
	}
	switch {
	case !a.caller.isServer:
		return a.before.DeniedError(a.caller, Administer, RootQueue)
	case !a.before.open || isProviderID(member):
		_, f := a.before.Authenticate(member, 0)
		return f
	case a.before.findUser(member) != nil:
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "", "another user already has the name %s", member)
	case len(a.before.users) >= maxUsers:
		return tooManyUsersError()
	}
	now := a.txn.TimeMS()
	a.txn.PutUser(&pb.Person{Id: member, Name: member, Inherited: true, CreatedMs: now, Credentials: []*pb.Credential{{Id: member, IssuedMs: now}}})
	return nil
}

func tooManyUsersError() *pb.Fault {
	return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", "", "the cluster has reached the limit of %d users", maxUsers)
}

// canGrant reports whether p may grant or remove role on queue.
func canGrant(p *User, role pb.AccessRole, queue string) bool {
	return Allow(p, Administer, RootQueue, "") || roleIncludes(roleMember, role) && Allow(p, AdmitUsers, queue, "")
}

// canManageUser reports whether caller may grant every role that p holds. Without this check, a
// caller could gain privileges by creating a token for a more privileged user.
func canManageUser(caller, p *User) bool {
	return Allow(caller, Administer, RootQueue, "") || !p.revoked && !slices.ContainsFunc(p.bindings, func(h roleBinding) bool { return !canGrant(caller, h.role, h.queue) })
}

// resolveUser returns the user with the given name or ID. While access is open, an administrator
// can also name an unregistered user by the member ID shown on jobs, which creates the record.
func (a *accessChange) resolveUser(name string) (*User, *pb.Fault) {
	if p := a.before.findUser(name); p != nil {
		return p, nil
	}
	if a.before.open && looksLikeMemberID(name) && !isProviderID(name) && Allow(a.caller, Administer, RootQueue, "") {
		if f := (&accessChange{txn: a.txn, before: a.before, caller: ServerUser("")}).backfillUser(name); f != nil {
			return nil, f
		}
		return NewTable(a.txn).findUser(name), nil
	}
	return nil, fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "person", "to list the users, run: llmos user ls; to add a user, run: llmos token create --for NAME", "there is no user %q", name)
}

// looksLikeMemberID reports whether word has the form of a member ID in a certificate.
func looksLikeMemberID(word string) bool {
	kind, rest, _ := strings.Cut(word, "-")
	return rest != "" && slices.Contains([]string{"admin", "u", "n", "s", "t", "p", "login"}, kind)
}

// setRole changes a user's name, Unix account and role on a queue. Each part is optional.
func (a *accessChange) setRole(c *pb.SetRole) *pb.Fault {
	p, f := a.resolveUser(c.Person)
	if f != nil {
		return f
	}
	if p.revoked {
		if !p.fromProvider || c.Role == roleNone {
			return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "person", "restore the user's access: "+p.readmitCommand(), "the access of %s was revoked", p.Name)
		}
		if !Allow(a.caller, Administer, RootQueue, "") {
			return a.before.DeniedError(a.caller, Administer, RootQueue)
		}
		rec := proto.CloneOf(a.txn.User(p.ID))
		rec.RevokedMs = 0 // the user must log in again; old credentials stay revoked
		a.txn.PutUser(rec)
	}
	if c.Name != "" && c.Name != p.Name {
		if f := a.renameUser(p, c.Name); f != nil {
			return f
		}
	}
	setsAccount := c.Account != nil && supportsLimits(a.txn)
	if setsAccount {
		if f := a.setAccount(p, *c.Account); f != nil {
			return f
		}
	}
	if c.Role == roleNone && c.Queue == "" {
		if c.Name == "" && !setsAccount {
			return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "role", "", "the request changes nothing")
		}
		return nil
	}
	return a.grantRole(p, c.Role, c.Queue)
}

// setAccount sets the Unix account that belongs to a user. An empty account removes the mapping.
func (a *accessChange) setAccount(p *User, account string) *pb.Fault {
	if !Allow(a.caller, Administer, RootQueue, "") {
		return a.before.DeniedError(a.caller, Administer, RootQueue)
	}
	if account != "" && !taskconventions.IsValidAccount(account) {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "account", "use the account's name or numeric ID on the nodes, such as ann", "%.80q is not a valid Unix account name", account)
	}
	rec := proto.CloneOf(a.txn.User(p.ID))
	rec.Account = account
	a.txn.PutUser(rec)
	a.addEvent("access.changed", "%s%s", describeAccount(p.Name, account), a.byCallerSuffix())
	return nil
}

// renameUser changes a user's name in the user record and in the access policy. Jobs refer to the
// user by ID and are not affected.
func (a *accessChange) renameUser(p *User, name string) *pb.Fault {
	if !Allow(a.caller, Administer, RootQueue, "") {
		return a.before.DeniedError(a.caller, Administer, RootQueue)
	}
	if f := a.checkUserName(name); f != nil {
		return f
	}
	policy := a.clonePolicy()
	for _, g := range policy.Grants {
		replaceName(g.To, p.Name, name)
	}
	for _, t := range policy.Tests {
		if t.Who == p.Name {
			t.Who = name
		}
	}
	rec := proto.CloneOf(a.txn.User(p.ID))
	rec.Name = name
	a.txn.PutUser(rec)
	a.addEvent("access.renamed", "user %s was renamed to %s%s", p.Name, name, a.byCallerSuffix())
	p.Name = name // safe because the table is private to this change
	return a.putPolicy(policy)
}

func replaceName(names []string, old, name string) {
	for i := range names {
		if names[i] == old {
			names[i] = name
		}
	}
}

// checkUserName returns an error if name is invalid, is already in use or could be mistaken for a
// member ID.
func (a *accessChange) checkUserName(name string) *pb.Fault {
	hasInvalidRune := strings.ContainsFunc(name, func(r rune) bool { return !strings.ContainsRune(nameAlphanumerics+namePunctuation, r) })
	switch {
	case name == "" || len(name) > maxNameBytes || hasInvalidRune || strings.Contains(namePunctuation, name[:1]):
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "name", "use letters, digits and "+namePunctuation+", such as ann or ann@example.org", "invalid user name %.80q", name)
	case looksLikeMemberID(name):
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "name", "choose a name without that prefix", "invalid user name %s: it looks like a node ID or a certificate ID", name)
	case a.before.findUser(name) != nil:
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "name", "choose another name", "user %s already exists", name)
	}
	return nil
}

// grantRole replaces the role that a user holds directly on queue. roleNone removes the role.
func (a *accessChange) grantRole(p *User, role pb.AccessRole, queue string) *pb.Fault {
	if f := a.checkRole("role", role, queue); f != nil {
		return f
	}
	previous := roleNone // counts only grants to the user, not grants to the user's groups
	if p.implicitAdmin && queue == RootQueue {
		previous = roleAdmin
	}
	for _, g := range a.clonePolicy().Grants {
		if g.Queue == queue && slices.Contains(g.To, p.Name) {
			previous = max(previous, g.Role)
		}
	}
	if p.implicitAdmin || !roleIncludes(roleMember, max(role, previous)) {
		if !Allow(a.caller, Administer, RootQueue, "") {
			return a.before.DeniedError(a.caller, Administer, RootQueue)
		}
	} else if !canGrant(a.caller, role, queue) {
		return a.before.DeniedError(a.caller, AdmitUsers, queue)
	}
	if role == roleNone && previous == roleNone && slices.ContainsFunc(p.bindings, func(h roleBinding) bool { return h.queue == queue }) && !p.implicitAdmin {
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "role", "change the group's grant instead; to see the grants, run: llmos access show", "%s has a role %s only through a group", p.Name, formatScope(queue))
	}
	if role == roleNone && previous == roleNone && !p.implicitAdmin {
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "role", "to list the users and their roles, run: llmos user ls", "%s has no role %s", p.Name, formatScope(queue))
	}
	a.clearImplicitAdmin(p.ID)
	policy := a.clonePolicy()
	policy.Grants = removeFromGrants(policy.Grants, p.Name, func(g *pb.AccessGrant) bool { return g.Queue == queue })
	if role != roleNone {
		addGrant(policy, p.Name, role, queue)
		a.addEvent("access.changed", "%s was granted the role %s%s", p.Name, roleBinding{role, queue}, a.byCallerSuffix())
	} else {
		a.addEvent("access.changed", "the role of %s %s was removed%s", p.Name, formatScope(queue), a.byCallerSuffix())
	}
	return a.putPolicy(policy)
}

// removeFromGrants removes name from the grants selected by which, and drops grants that become
// empty.
func removeFromGrants(grants []*pb.AccessGrant, name string, which func(*pb.AccessGrant) bool) (out []*pb.AccessGrant) {
	for _, g := range grants {
		if which(g) {
			g.To = slices.DeleteFunc(g.To, func(to string) bool { return to == name })
		}
		if len(g.To) > 0 {
			out = append(out, g)
		}
	}
	return out
}

func addGrant(p *pb.AccessPolicy, name string, role pb.AccessRole, queue string) {
	for _, g := range p.Grants {
		if g.Role == role && g.Queue == queue {
			g.To = append(g.To, name)
			return
		}
	}
	p.Grants = append(p.Grants, &pb.AccessGrant{To: []string{name}, Role: role, Queue: queue})
}

// revokeUser revokes a user's credentials, join tokens and roles. The record is kept, so that the
// user's certificates are not treated as unregistered while access is open. Personal secrets are
// deleted, because another user can later get the same name.
func (a *accessChange) revokeUser(name string) *pb.Fault {
	p, f := a.resolveUser(name)
	if f != nil {
		return f
	}
	rec := proto.CloneOf(a.txn.User(p.ID))
	if rec.RevokedMs > 0 {
		return nil
	}
	rec.RevokedMs, rec.Inherited = a.txn.TimeMS(), false
	for _, k := range rec.Credentials {
		if k.RevokedMs == 0 {
			k.RevokedMs = rec.RevokedMs
		}
	}
	a.txn.PutUser(rec)
	for _, k := range slices.Collect(a.txn.Tokens()) {
		if k.Person == p.ID {
			a.txn.DeleteToken(k.Id)
		}
	}
	for _, k := range a.txn.PersonalSecrets(p.ID) {
		a.txn.DeleteSecret(k.Queue, k.Name)
	}
	policy := a.clonePolicy()
	policy.Grants = removeFromGrants(policy.Grants, p.Name, func(*pb.AccessGrant) bool { return true })
	policy.Tests = slices.DeleteFunc(policy.Tests, func(t *pb.AccessTest) bool { return t.Who == p.Name })
	a.txn.PutAccessPolicy(policy)
	a.addEvent("access.revoked", "the access of %s was revoked%s", p.Name, a.byCallerSuffix())
	return nil
}
