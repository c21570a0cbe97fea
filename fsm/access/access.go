// Package access implements role-based access control. It maps certificates to users, resolves each
// user's roles per queue and authorizes actions. It also applies the commands that change users,
// roles, join tokens, API keys and secrets.
//
// The package is deterministic: the time and the state are passed as arguments.
//
// Roles are additive, and a role on a queue also applies to all descendants of that queue. In a new
// cluster, access is open: a certificate without a user record has administrator rights until an
// administrator closes access.
package access

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// RootQueue is the user-facing name of the root of the queue tree.
const RootQueue = "/"

// Reader provides the records from which a Table is built. State and Txn in package state both
// implement Reader.
type Reader interface {
	Users() iter.Seq[*pb.Person]
	AccessPolicy() *pb.AccessPolicy
}

// User is a caller together with the caller's role bindings.
type User struct {
	ID, Name               string
	Account                string          // the user's own Unix account, or ""
	limit                  *pb.RightsLimit // already applied to Account and bindings
	bindings               []roleBinding
	isServer               bool // a server holds the CA key and may therefore do everything
	unregistered           bool // no user record exists yet
	hasPermanentCredential bool // has a credential that does not expire
	revoked                bool
	implicitAdmin          bool
	fromProvider           bool // logs in through the identity provider
}

type roleBinding struct {
	role  pb.AccessRole
	queue string
}

// ServerUser returns the User for a server. A server is allowed every action, because it could
// issue itself any certificate.
func ServerUser(id string) *User { return &User{ID: id, Name: id, isServer: true} }

// IsUnregistered reports whether the user has no record in the state yet.
func (u *User) IsUnregistered() bool { return u.unregistered }

// Table is an immutable index of the users, credentials and roles in one snapshot of the state.
type Table struct {
	open        bool                  // a certificate without a user record has administrator rights
	credentials map[string]credential // by the member ID in the certificate
	users       []*User               // sorted by name
	byID        map[string]*User
	accounts    map[string]bool // Unix accounts that belong to a user
	issuer      string          // identity provider's issuer URL; empty if none is configured
	// revokedNodes maps each revoked node ID to the key hash with which the node rejoined, if any.
	// Only certificates for that key are accepted.
	revokedNodes map[string][]byte
}

type credential struct {
	user      *User
	limit     *pb.RightsLimit
	expiresMS int64
	revoked   bool
}

// NewTable builds a Table from the users and the access policy in r.
func NewTable(r Reader) *Table {
	policy := r.AccessPolicy()
	t := &Table{open: policy.GetClosedMs() == 0, credentials: map[string]credential{}, byID: map[string]*User{}, accounts: map[string]bool{}, revokedNodes: map[string][]byte{}, issuer: policy.GetProvider().GetIssuer()}
	// Groups holds only the groups named in grants.
	byName, groups := map[string]*User{}, map[string][]*User{}
	for _, g := range policy.GetGrants() {
		for _, name := range g.To {
			if group, ok := strings.CutPrefix(name, groupPrefix); ok {
				groups[group] = nil
			}
		}
	}
	for _, n := range policy.GetShutNodes() {
		t.revokedNodes[n.Id] = n.KeySha256
	}
	for rec := range r.Users() {
		p := &User{ID: rec.Id, Name: rec.Name, Account: rec.Account, revoked: rec.RevokedMs > 0, implicitAdmin: rec.Inherited, fromProvider: rec.Subject != ""}
		if rec.Inherited && !p.revoked {
			p.bindings = append(p.bindings, roleBinding{role: pb.AccessRole_ACCESS_ROLE_ADMIN, queue: RootQueue})
		}
		for _, k := range rec.Credentials {
			revoked := p.revoked || k.RevokedMs > 0
			t.credentials[k.Id] = credential{user: p, limit: k.Limit, expiresMS: k.ExpiresMs, revoked: revoked}
			p.hasPermanentCredential = p.hasPermanentCredential || !revoked && k.ExpiresMs == 0 && k.Limit == nil
		}
		if p.Account != "" {
			t.accounts[p.Account] = true
		}
		t.users = append(t.users, p)
		byName[p.Name], t.byID[p.ID] = p, p
		for _, group := range rec.Groups {
			if _, holds := groups[group]; holds {
				groups[group] = append(groups[group], p)
			}
		}
	}
	slices.SortFunc(t.users, func(a, b *User) int { return cmp.Compare(a.Name, b.Name) })
	for _, g := range policy.GetGrants() {
		for _, name := range g.To {
			to := []*User{byName[name]}
			if group, ok := strings.CutPrefix(name, groupPrefix); ok {
				to = groups[group]
			}
			for _, p := range to {
				if h := (roleBinding{role: g.Role, queue: g.Queue}); p != nil && !p.revoked && !slices.Contains(p.bindings, h) {
					p.bindings = append(p.bindings, h)
				}
			}
		}
	}
	return t
}

// MemberIDs returns a user's ID followed by the member IDs of the user's credentials. user is a
// name or an ID. If no record matches, the result contains only user.
func MemberIDs(r Reader, user string) []string {
	for p := range r.Users() {
		if p.Name != user && p.Id != user {
			continue
		}
		ids := []string{p.Id}
		for _, k := range p.Credentials {
			ids = append(ids, k.Id)
		}
		return ids
	}
	return []string{user}
}

// IsOpen reports whether a certificate without a user record has administrator rights.
func (t *Table) IsOpen() bool { return t.open }

// HasRestrictions reports whether access control is in effect: access is closed, or some user was
// assigned a role or revoked.
func (t *Table) HasRestrictions() bool {
	return !t.open || slices.ContainsFunc(t.users, func(p *User) bool { return !p.implicitAdmin })
}

// Authenticate returns the user who owns the certificate with the given member ID, with the
// credential's limit applied. It returns an error for a revoked or expired credential.
func (t *Table) Authenticate(member string, nowMS int64) (*User, *pb.Fault) {
	k, known := t.credentials[member]
	switch {
	case !known && isProviderID(member):
		// The record of a login is written before the certificate is issued. A missing record has
		// not been replicated to this server yet, or was deleted because the login expired.
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "try again in a moment; if the error persists, run: llmos login",
			"this server has no record of your login")
	case !known && t.open:
		return &User{ID: member, Name: member, unregistered: true, implicitAdmin: true, bindings: []roleBinding{{role: pb.AccessRole_ACCESS_ROLE_ADMIN, queue: RootQueue}}}, nil
	case !known:
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, t.contactAdminHint("restore your access", "llmos token create --for NAME --role ROLE --queue QUEUE"),
			"certificate %s does not belong to a registered user, and unregistered certificates are rejected since llmos access close was run", member)
	case k.revoked:
		text := "the access of " + k.user.Name + " was revoked"
		if !k.user.revoked {
			text = fmt.Sprintf("certificate %s of user %s was revoked", member, k.user.Name)
		}
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, t.contactAdminHint("restore your access", k.user.readmitCommand()), "%s", text)
	case k.expiresMS > 0 && nowMS >= k.expiresMS && k.user.fromProvider:
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "log in again: llmos login", "the login of %s has expired", k.user.Name)
	case k.expiresMS > 0 && nowMS >= k.expiresMS:
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, t.contactAdminHint("create a new token", "llmos token create --for "+k.user.Name),
			"the token of %s has expired", k.user.Name)
	}
	return k.user.Within(k.limit), nil
}

// ResolveOwner returns the user with the given owner ID, or an error if that user was revoked. No
// valid credential is required, because jobs outlive certificates.
func (t *Table) ResolveOwner(id string) (*User, *pb.Fault) {
	p := t.byID[id]
	switch {
	case p == nil && t.open:
		return &User{ID: id, Name: id, unregistered: true, implicitAdmin: true, bindings: []roleBinding{{role: pb.AccessRole_ACCESS_ROLE_ADMIN, queue: RootQueue}}}, nil
	case p == nil:
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, t.contactAdminHint("restore the owner's access", "llmos token create --for NAME --role ROLE --queue QUEUE"),
			"the owner %q is not a registered user, and unregistered users have no rights since llmos access close was run", id)
	case p.revoked:
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, t.contactAdminHint("restore the owner's access", "llmos token create --for "+p.Name), "the access of the owner %s was revoked", p.Name)
	}
	return p, nil
}

// Allow reports whether user may perform action on an object in queue that belongs to owner. An
// empty owner is treated as another user.
func Allow(user *User, action *Action, queue, owner string) bool {
	if user == nil || user.isServer {
		return user != nil
	}
	if action.clusterWide || queue == "" {
		queue = RootQueue
	}
	needed := action.minRole
	if action.ownerAllowed && owner != "" && owner == user.ID {
		needed = pb.AccessRole_ACCESS_ROLE_MEMBER
	}
	return user.hasRole(needed, queue)
}

func (u *User) hasRole(needed pb.AccessRole, queue string) bool {
	for _, h := range u.bindings {
		if roleIncludes(h.role, needed) && isQueueWithin(queue, h.queue) {
			return true
		}
	}
	return false
}

// isQueueWithin reports whether queue equals above or is a descendant of above.
func isQueueWithin(queue, above string) bool {
	return above == RootQueue || queue != RootQueue && state.IsQueueWithin(queue, above)
}

// AllowInAnyQueue reports whether user may perform action in at least one queue, even if only on
// the user's own objects.
func AllowInAnyQueue(user *User, action *Action) bool {
	if action.clusterWide || user == nil || user.isServer {
		return Allow(user, action, RootQueue, "")
	}
	return slices.ContainsFunc(user.bindings, func(h roleBinding) bool { return Allow(user, action, h.queue, user.ID) })
}

// AllowInSubtree reports whether user may perform action in queue or in any descendant of queue.
func AllowInSubtree(user *User, action *Action, queue string) bool {
	if queue == "" {
		queue = RootQueue
	}
	return Allow(user, action, queue, "") || user != nil && slices.ContainsFunc(user.bindings, func(h roleBinding) bool { return roleIncludes(h.role, action.minRole) && isQueueWithin(h.queue, queue) })
}

// DefaultQueueFor returns the queue to use when a request names no queue. The result is the default
// queue if user may perform action there, and otherwise the first queue that allows the action.
func DefaultQueueFor(user *User, action *Action) string {
	if user != nil && !Allow(user, action, state.DefaultQueue, "") {
		for _, h := range user.bindings {
			if roleIncludes(h.role, action.minRole) {
				return h.queue
			}
		}
	}
	return state.DefaultQueue
}

// CertificateLifetime returns the maximum lifetime of a certificate for member: limit, shortened so
// that the certificate does not outlive its credential.
func CertificateLifetime(r Reader, member string, limit time.Duration, now time.Time) time.Duration {
	for p := range r.Users() {
		for _, k := range p.Credentials {
			if k.Id == member && k.ExpiresMs > 0 {
				return max(time.Second, min(limit, time.UnixMilli(k.ExpiresMs).Sub(now)))
			}
		}
	}
	return limit
}

// CanManageNodes reports whether the user is a cluster operator or an administrator.
func (u *User) CanManageNodes() bool { return Allow(u, ManageNodes, RootQueue, "") }

// IsPersonalAccount reports whether a Unix account is the own account of some user.
func (t *Table) IsPersonalAccount(account string) bool { return t.accounts[account] }

// UserName returns the name of the user with the given ID, or "" if no such user exists.
func (t *Table) UserName(user string) string {
	if p := t.byID[user]; p != nil {
		return p.Name
	}
	return ""
}

// Users iterates over all registered users in name order.
func (t *Table) Users() iter.Seq[*User] { return slices.Values(t.users) }

// IsServer reports whether the caller p is a server.
func IsServer(p *User) bool { return p != nil && p.isServer }
