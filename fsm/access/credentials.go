package access

import (
	"cmp"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file lists and revokes single tokens and logins.

// CredentialReader provides the records from which credentials are listed. State and Txn in package
// state both implement CredentialReader.
type CredentialReader interface {
	Reader
	Token(id string) *pb.JoinToken
	Tokens() iter.Seq[*pb.JoinToken]
}

// ListedCredential is a valid token or login.
type ListedCredential struct {
	View            *pb.CredentialView
	UserID, Creator string // user IDs; UserID is empty for a token that names no user
}

func isValidCredential(k *pb.Credential, nowMS int64) bool {
	return k.RevokedMs == 0 && (k.ExpiresMs == 0 || nowMS < k.ExpiresMs)
}

// ListCredentials returns all valid tokens and logins, sorted by user name and then by age. t must
// be the table of r.
func (t *Table) ListCredentials(r CredentialReader, nowMS int64) (out []ListedCredential) {
	for k := range r.Tokens() {
		if k.Person == "" && k.UsedBy == "" && nowMS < k.ExpiresMs {
			out = append(out, ListedCredential{Creator: k.Creator,
				View: &pb.CredentialView{Id: k.Id, Role: k.Role, Creator: cmp.Or(t.UserName(k.Creator), k.Creator), IssuedMs: k.CreatedMs, ExpiresMs: k.ExpiresMs, Reusable: k.Reusable, NodeQueues: k.NodeQueues}})
		}
	}
	for rec := range r.Users() {
		for _, k := range rec.Credentials {
			if rec.RevokedMs == 0 && isValidCredential(k, nowMS) {
				out = append(out, ListedCredential{UserID: rec.Id, Creator: k.Creator,
					View: &pb.CredentialView{Id: k.Id, Login: r.Token(k.Id) == nil, Role: pb.MemberRole_MEMBER_ROLE_USER, Person: rec.Name,
						Creator: cmp.Or(t.UserName(k.Creator), k.Creator), IssuedMs: k.IssuedMs, ExpiresMs: k.ExpiresMs, Limit: k.Limit}})
			}
		}
	}
	slices.SortStableFunc(out, func(a, b ListedCredential) int {
		return cmp.Or(cmp.Compare(a.View.Person, b.View.Person), cmp.Compare(a.View.IssuedMs, b.View.IssuedMs))
	})
	return out
}

// CanRevoke reports whether user may see and revoke a credential. Users manage their own
// credentials and those that they created. Operators also manage the credentials of users whose
// roles they could all grant. A limited credential manages nothing, because its holder may not be
// the user.
func (t *Table) CanRevoke(user *User, k ListedCredential) bool {
	owner := t.byID[k.UserID]
	switch {
	case user.Limit() != nil:
		return false
	case Allow(user, Administer, RootQueue, ""), user.ID == k.UserID, user.ID == k.Creator:
		return true
	case owner == nil:
		return k.View.Role == pb.MemberRole_MEMBER_ROLE_AGENT && user.CanManageNodes()
	}
	return len(owner.bindings) > 0 && canManageUser(user, owner)
}

// CredentialNotFoundError returns the error for a credential that is missing, invalid or hidden.
func CredentialNotFoundError(id string) *pb.Fault {
	return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "id", "only an administrator can revoke every credential; to list the tokens and logins that you can revoke, run: llmos token ls",
		"no valid token or login has the ID %q", truncateText(id))
}

// revokeCredential revokes one token or login. A user's credential record is kept, so that its
// certificates are not treated as unregistered while access is open.
func (a *accessChange) revokeCredential(id string) *pb.Fault {
	all := a.before.ListCredentials(a.txn, a.txn.TimeMS())
	i := slices.IndexFunc(all, func(k ListedCredential) bool { return k.View.Id == id })
	if i < 0 || !a.before.CanRevoke(a.caller, all[i]) {
		return CredentialNotFoundError(id)
	}
	if a.txn.Token(id) != nil {
		a.txn.DeleteToken(id)
	}
	if rec := a.txn.User(all[i].UserID); rec != nil {
		rec = proto.CloneOf(rec)
		findCredential(rec, id).RevokedMs = a.txn.TimeMS()
		a.txn.PutUser(rec)
	}
	a.addEvent("access.revoked", "credential %s was revoked%s", id, a.byCallerSuffix())
	return nil
}

// findCredential returns the user's credential with the given ID, or nil.
func findCredential(rec *pb.Person, id string) *pb.Credential {
	if i := slices.IndexFunc(rec.Credentials, func(k *pb.Credential) bool { return k.Id == id }); i >= 0 {
		return rec.Credentials[i]
	}
	return nil
}

func supportsLimits(txn *state.Txn) bool { return txn.Supports(stateversion.Tenants) }
