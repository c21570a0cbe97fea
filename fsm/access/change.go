package access

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// Limits on users, credentials and the access policy.
const (
	maxUsers       = 10_000
	maxCredentials = 1000 // per user
	maxPolicyBytes = 256 << 10
	maxNameBytes   = 64
	// credentialRetentionMS is how long a credential is kept after its token expires. No
	// certificate has a longer lifetime.
	credentialRetentionMS = int64(366 * 24 * 60 * 60 * 1000)
)

const (
	roleNone   = pb.AccessRole_ACCESS_ROLE_UNSPECIFIED
	roleMember = pb.AccessRole_ACCESS_ROLE_MEMBER
	roleAdmin  = pb.AccessRole_ACCESS_ROLE_ADMIN
)

// accessChange holds the context for applying one access command.
type accessChange struct {
	txn    *state.Txn
	before *Table
	caller *User
}

// ApplyChange applies a change to users, roles or the access policy. A rejected change may leave
// partial writes in txn, so the caller must roll back on error.
func ApplyChange(txn *state.Txn, c *pb.ChangeAccess) *pb.Fault {
	a, f := beginChange(txn, c.User)
	if f != nil {
		return f
	}
	// A login does not change the policy, so the policy checks are skipped.
	if f := a.apply(c); f != nil || c.GetEnter() != nil {
		return f
	}
	after := NewTable(txn)
	if f := a.checkAdminsRemain(after, c); f != nil {
		return f
	}
	for i, test := range txn.AccessPolicy().GetTests() {
		// A test may already be failing because the identity provider changed a user's groups. Such
		// a test blocks only a policy update; otherwise no user could be revoked until the policy
		// is fixed.
		if f := after.runPolicyTest(i, test); f != nil && (c.GetPolicy() != nil || a.before.runPolicyTest(i, test) == nil) {
			return f
		}
	}
	IsolateTeams(txn)
	return nil
}

// beginChange starts a change on behalf of the user with the given ID. An empty ID means a server.
func beginChange(txn *state.Txn, user string) (*accessChange, *pb.Fault) {
	a := &accessChange{txn: txn, before: NewTable(txn), caller: ServerUser("")}
	if user != "" {
		if a.caller = a.before.findUser(user); a.caller == nil || a.caller.revoked {
			return nil, fieldError(pb.ErrorKind_ERROR_KIND_DENIED, "", "to log in, run: llmos login", "user %q has no access to the cluster", user)
		}
	}
	return a, nil
}

func (a *accessChange) apply(c *pb.ChangeAccess) *pb.Fault {
	switch op := c.GetChange().(type) {
	case *pb.ChangeAccess_Role:
		return a.setRole(op.Role)
	case *pb.ChangeAccess_Admit:
		return a.admitUser(op.Admit)
	case *pb.ChangeAccess_Meet:
		return a.backfillUser(op.Meet)
	case *pb.ChangeAccess_Enter:
		return a.addProviderLogin(op.Enter)
	case *pb.ChangeAccess_ShutNode:
		return a.revokeNode(op.ShutNode)
	case *pb.ChangeAccess_RevokeCredential:
		return a.revokeCredential(op.RevokeCredential)
	}
	if !Allow(a.caller, Administer, RootQueue, "") {
		return a.before.DeniedError(a.caller, Administer, RootQueue)
	}
	switch op := c.GetChange().(type) {
	case *pb.ChangeAccess_Policy:
		return a.setPolicy(op.Policy)
	case *pb.ChangeAccess_Revoke:
		return a.revokeUser(op.Revoke)
	case *pb.ChangeAccess_Close:
		policy := a.clonePolicy()
		if policy.ClosedMs == 0 {
			policy.ClosedMs = a.txn.TimeMS()
			a.txn.PutAccessPolicy(policy)
			a.addEvent("access.closed", "access was closed: certificates without a user record are now rejected%s", a.byCallerSuffix())
		}
		return nil
	}
	return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "change", "", "the request changes nothing")
}

// clonePolicy returns a mutable copy of the current access policy.
func (a *accessChange) clonePolicy() *pb.AccessPolicy {
	if now := a.txn.AccessPolicy(); now != nil {
		return proto.CloneOf(now)
	}
	return &pb.AccessPolicy{}
}

// checkAdminsRemain rejects a change that leaves the cluster without a permanent administrator. It
// also rejects removing the caller's own administrator role, unless GiveUpAdmin is set.
func (a *accessChange) checkAdminsRemain(after *Table, c *pb.ChangeAccess) *pb.Fault {
	if me := after.findUser(c.User); me != nil && !c.GiveUpAdmin && a.caller.hasRole(roleAdmin, RootQueue) && !me.hasRole(roleAdmin, RootQueue) {
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "pass --give-up-admin to confirm, or ask another administrator to make the change",
			"this change would remove your own admin role")
	}
	if after.countPermanentAdmins() == 0 && (a.before.countPermanentAdmins() > 0 || !after.open) {
		if slices.ContainsFunc(after.users, func(p *User) bool { return p.fromProvider && p.hasRole(roleAdmin, RootQueue) }) {
			return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "keep at least one administrator who logs in with a token; to add one, run: llmos user add NAME --role admin",
				"this change would leave no administrator who can log in while the identity provider is down")
		}
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "first give the admin role to a user who has logged in: llmos user role NAME admin",
			"this change would leave the cluster without an administrator")
	}
	return nil
}

// countPermanentAdmins returns the number of administrators with a credential that does not expire.
func (t *Table) countPermanentAdmins() (n int) {
	for _, p := range t.users {
		if p.hasPermanentCredential && p.hasRole(roleAdmin, RootQueue) {
			n++
		}
	}
	return n
}

func (t *Table) findUser(idOrName string) *User {
	for _, p := range t.users {
		if p.ID == idOrName {
			return p
		}
	}
	for _, p := range t.users {
		if p.Name == idOrName {
			return p
		}
	}
	return nil
}

// setPolicy validates p and replaces the grants, tests and identity provider of the access policy.
func (a *accessChange) setPolicy(p *pb.AccessPolicy) *pb.Fault {
	now := a.clonePolicy()
	if p.ModifyIndex != 0 && p.ModifyIndex != now.ModifyIndex {
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "to see the current policy, run: llmos access show", "the access policy has changed since you read it")
	}
	if len(p.GetGrants()) == 0 {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "grants", "add a grant, for example: grants: [{to: [ann], role: member, queue: vision}]", "the access policy has no grants")
	}
	for i, g := range p.GetGrants() {
		field := fmt.Sprintf("grants[%d]", i)
		if f := a.checkRole(field, g.Role, g.Queue); f != nil {
			return f
		}
		if len(g.To) == 0 || g.Role == roleNone {
			return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field, "set both to and role, for example: {to: [ann], role: member, queue: vision}", "the grant has no users or no role")
		}
		for k, name := range g.To {
			if f := a.acceptGrantee(fmt.Sprintf("%s.to[%d]", field, k), name, p.Provider); f != nil {
				return f
			}
		}
	}
	if f := checkProvider(p.Provider); f != nil {
		return f
	}
	now.Grants, now.Tests, now.Provider = p.Grants, p.Tests, p.Provider
	if f := a.putPolicy(now); f != nil {
		return f
	}
	a.addEvent("access.changed", "the access policy was replaced and now has %d grants%s", len(p.Grants), a.byCallerSuffix())
	return nil
}

// acceptGrantee checks that a grant names a valid group or an active user, and clears that user's
// implicit administrator role.
func (a *accessChange) acceptGrantee(field, name string, provider *pb.IdentityProvider) *pb.Fault {
	if group, ok := strings.CutPrefix(name, groupPrefix); ok {
		return checkGroup(field, group, provider)
	}
	p := a.before.findUser(name)
	if p == nil || p.Name != name {
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, field, "to list the users, run: llmos user ls; to add a user, run: llmos token create --for NAME", "there is no user %q", name)
	}
	if p.revoked {
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, field, "remove the user from the grant, or restore their access: "+p.readmitCommand(), "the access of %s was revoked", name)
	}
	a.clearImplicitAdmin(p.ID)
	return nil
}

// clearImplicitAdmin removes the administrator rights that a user has only because no role was
// assigned yet.
func (a *accessChange) clearImplicitAdmin(id string) {
	if rec := a.txn.User(id); rec.GetInherited() {
		rec = proto.CloneOf(rec)
		rec.Inherited = false
		a.txn.PutUser(rec)
	}
}

func (a *accessChange) putPolicy(p *pb.AccessPolicy) *pb.Fault {
	if n := proto.Size(p); n > maxPolicyBytes {
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", "use fewer grants, for example by granting roles on a parent queue", "the access policy would be %d bytes long; the limit is %d", n, maxPolicyBytes)
	}
	a.txn.PutAccessPolicy(p)
	return nil
}

// checkRole returns an error if role cannot be granted on queue.
func (a *accessChange) checkRole(field string, role pb.AccessRole, queue string) *pb.Fault {
	if _, known := pb.AccessRole_name[int32(role)]; !known {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field+".role", "", "unknown role %d", role)
	}
	if queue == "" {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field+".queue", "specify a queue, or / for all queues", "no queue is specified for the role")
	}
	if roleIncludes(role, pb.AccessRole_ACCESS_ROLE_GATEWAY) && queue != RootQueue {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field+".queue", "omit the queue, or specify /", "the role %s applies to the whole cluster and cannot be granted on queue %s", RoleName(role), queue)
	}
	if queue != RootQueue && a.txn.Queue(queue) == nil {
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, field+".queue", "to list the queues, run: llmos queue ls", "there is no queue %q", queue)
	}
	return nil
}

// runPolicyTest evaluates one of the policy's own tests, which assert the actions that a user may
// and may not perform.
func (t *Table) runPolicyTest(i int, test *pb.AccessTest) *pb.Fault {
	field := fmt.Sprintf("tests[%d]", i)
	user := t.findUser(test.Who)
	if user == nil {
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, field+".who", "to list the users, run: llmos user ls", "there is no user %q", test.Who)
	}
	queue := cmp.Or(test.Queue, RootQueue)
	for _, word := range slices.Concat(test.May, test.MayNot) {
		act, must := actionByName(word), slices.Contains(test.May, word)
		if act == nil {
			return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field, "use one of: "+actionNameList(), "unknown action %q", word)
		}
		if Allow(user, act, queue, "") != must {
			text := map[bool]string{true: "would not be allowed to", false: "would be allowed to"}[must]
			return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, field, "change the grants or the test", "%s %s %s %s", user.Name, text, act.description, formatScope(queue))
		}
	}
	return nil
}

func actionNameList() (out string) {
	for i, a := range policyActions() {
		if i > 0 {
			out += ", "
		}
		out += a.name
	}
	return out
}

func fieldError(kind pb.ErrorKind, field, hint, format string, args ...any) *pb.Fault {
	f := state.NewFault(kind, hint, format, args...)
	f.Field = field
	return f
}

func (a *accessChange) byCallerSuffix() string {
	if a.caller.Name == "" {
		return ""
	}
	return ", by " + a.caller.Name
}

func (a *accessChange) addEvent(kind, format string, args ...any) {
	addEvent(a.txn, kind, format, args...)
}

func addEvent(txn *state.Txn, kind, format string, args ...any) {
	txn.AddEvent(&pb.Event{Kind: kind, Message: txn.Textf(format, args...)})
}
