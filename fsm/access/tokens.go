package access

import (
	"crypto/sha256"
	"crypto/subtle"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	// MaxJoinTokens is the maximum number of join tokens that a cluster stores.
	MaxJoinTokens = 10_000

	maxTimeMS      = int64(1) << 52 // same limit as in package fsm
	maxQuotedBytes = 80             // bytes of user input quoted in an error
)

var memberRoleText = map[pb.MemberRole]string{
	pb.MemberRole_MEMBER_ROLE_SERVER: "a server",
	pb.MemberRole_MEMBER_ROLE_AGENT:  "an agent",
	pb.MemberRole_MEMBER_ROLE_USER:   "a user",
}

func invalidFieldError(field, format string, args ...any) *pb.Fault {
	return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field, "", format, args...)
}

func deniedError(hint, format string, args ...any) *pb.Fault {
	return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, hint, format, args...)
}

// CreateToken validates and stores a join token.
func CreateToken(txn *state.Txn, k *pb.JoinToken) *pb.Fault {
	return createTokenForUser(txn, k, "", k.GetCreator())
}

func createTokenForUser(txn *state.Txn, k *pb.JoinToken, person, creator string) *pb.Fault {
	switch {
	case !state.IsValidID(k.GetId()):
		return invalidFieldError("token.id", "invalid token ID %q", truncateText(k.GetId()))
	case len(k.SecretSha256) != sha256.Size:
		return invalidFieldError("token.secret_sha256", "the hash of the secret is %d bytes long, expected %d", len(k.SecretSha256), sha256.Size)
	case memberRoleText[k.Role] == "":
		return invalidFieldError("token.role", "unknown member role %d", k.Role)
	case k.ExpiresMs <= txn.TimeMS():
		return invalidFieldError("token.expires_ms", "the expiry time of the token is in the past")
	case k.ExpiresMs > maxTimeMS:
		return invalidFieldError("token.expires_ms", "the expiry time of the token is too far in the future")
	case k.UsedBy != "":
		return invalidFieldError("token.used_by", "a new token must not be marked as used")
	case txn.Token(k.Id) != nil:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "create the token again to get a new ID", "token %s already exists", k.Id)
	case txn.TokenCount() >= MaxJoinTokens:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_LIMIT, "wait until some tokens have expired", "the cluster has reached the limit of %d join tokens", txn.TokenCount())
	}
	stored := &pb.JoinToken{Id: k.Id, SecretSha256: k.SecretSha256, Role: k.Role, CreatedMs: txn.TimeMS(), ExpiresMs: k.ExpiresMs, Person: person}
	if supportsLimits(txn) {
		stored.Creator, stored.LoginTtlMs, stored.ExpireLogin = truncateText(creator), min(max(k.LoginTtlMs, 0), credentialRetentionMS), k.ExpireLogin
	}
	grantee := memberRoleText[k.Role]
	if k.Reusable != nil {
		if f := checkPresets(k); f != nil {
			return f
		}
		stored.Reusable, grantee = proto.CloneOf(k.Reusable), "any number of agents"
	}
	if len(k.NodeQueues) > 0 {
		if f := checkNodeQueues(k); f != nil {
			return f
		}
		stored.NodeQueues = slices.Compact(slices.Sorted(slices.Values(k.NodeQueues)))
	}
	txn.PutToken(stored)
	if person != "" {
		grantee = txn.User(person).Name
	}
	addEvent(txn, "token.created", "join token %s was created for %s", k.Id, grantee)
	return nil
}

// DeleteAnonymousUserTokens deletes the unused tokens that would make an administrator without naming a user.
func DeleteAnonymousUserTokens(txn *state.Txn) {
	for _, k := range slices.Collect(txn.Tokens()) {
		if k.Role == pb.MemberRole_MEMBER_ROLE_USER && k.Person == "" && k.UsedBy == "" {
			txn.DeleteToken(k.Id)
			addEvent(txn, "token.revoked", "join token %s was revoked, because it names no user", k.Id)
		}
	}
}

// truncateText shortens user input to maxQuotedBytes for use in an error message.
func truncateText(s string) string { return s[:min(len(s), maxQuotedBytes)] }

// newTokenHint is the common hint for a rejected join token.
const newTokenHint = "create a new token with llmos token create"

// ConsumeToken redeems a join token for a new member. A caller without the token's secret learns
// only whether the token exists. records is true if the state version supports user records.
func ConsumeToken(txn *state.Txn, c *pb.ConsumeToken, records bool) *pb.Fault {
	if !state.IsValidID(c.MemberId) {
		return invalidFieldError("member_id", "invalid member ID %q", truncateText(c.MemberId))
	}
	k := txn.Token(c.Id)
	if f := CheckToken(k, c, txn.TimeMS()); f != nil {
		return f
	}
	if records && k.Role == pb.MemberRole_MEMBER_ROLE_USER {
		if f := addTokenLogin(txn, k, c.MemberId); f != nil {
			return f
		}
	}
	if !NeedsEnrollment(k, txn.Enrollment(c.MemberId)) {
		txn.DeleteEnrollment(c.MemberId) // the latest token determines a node's presets
	} else if f := enrollNode(txn, k, c); f != nil {
		return f
	}
	if k.Reusable == nil {
		readmitNode(txn, c.MemberId, c.KeySha256)
		used := state.CopyJoinToken(k)
		used.UsedBy = c.MemberId
		used.UsedMs = txn.TimeMS()
		txn.PutToken(used)
	}
	addEvent(txn, "member.joined", "%s joined as %s with token %s", c.MemberId, memberRoleText[k.Role], k.Id)
	return nil
}

// CheckToken returns an error if the join token k does not admit the request c.
func CheckToken(k *pb.JoinToken, c *pb.ConsumeToken, nowMS int64) *pb.Fault {
	switch {
	case k == nil:
		return deniedError(newTokenHint, "this cluster has no join token %q", truncateText(c.Id))
	case subtle.ConstantTimeCompare(k.SecretSha256, c.SecretSha256) != 1:
		return deniedError("copy the whole token exactly as llmos token create printed it", "the secret of join token %s is incorrect", k.Id)
	case k.UsedBy != "":
		return deniedError("a join token can be used only once; "+newTokenHint, "join token %s was already used by %s", k.Id, k.UsedBy)
	case nowMS >= k.ExpiresMs:
		return deniedError(newTokenHint+", with a longer --ttl if needed", "join token %s has expired", k.Id)
	case c.Role != k.Role && memberRoleText[c.Role] == "":
		return invalidFieldError("role", "unknown member role %d", c.Role)
	case c.Role != k.Role:
		return deniedError(newTokenHint+" and the matching --role", "join token %s is for %s, not for %s", k.Id, memberRoleText[k.Role], memberRoleText[c.Role])
	}
	return nil
}

// CheckReusableToken is like CheckToken for a request that authenticates with a user's token and
// does not consume the token.
func CheckReusableToken(k *pb.JoinToken, c *pb.ConsumeToken, nowMS int64) *pb.Fault {
	if f := CheckToken(k, c, nowMS); f != nil || k.LoginTtlMs == 0 {
		return f
	}
	return deniedError("for a script, create a token with llmos token create --for NAME", "token %s is valid only for a single login", k.Id)
}

// addTokenLogin stores the credential of a user who logs in with a join token, and revokes the
// token's own credential.
func addTokenLogin(txn *state.Txn, k *pb.JoinToken, member string) *pb.Fault {
	now := NewTable(txn)
	known, taken := now.credentials[member]
	if isProviderID(member) {
		return invalidFieldError("member_id", "invalid member ID %q for a login with a token", truncateText(member))
	}
	if k.Person == "" {
		if taken && !known.revoked || !taken && now.open {
			return (&accessChange{txn: txn, before: now, caller: ServerUser("")}).backfillUser(member)
		}
		return deniedError(now.contactAdminHint("create a token for you", "llmos token create --for NAME --role member --queue QUEUE"), "join token %s does not name a user, which is required since llmos access close was run", k.Id)
	}
	rec := txn.User(k.Person)
	switch {
	case rec == nil || rec.RevokedMs > 0:
		return deniedError(now.contactAdminHint("restore your access", "llmos token create --for "+k.Person), "the access of %s was revoked", k.Person)
	case taken:
		return deniedError("log in again to get a new certificate ID", "certificate %s already belongs to a user", member)
	}
	rec = proto.CloneOf(rec)
	login := &pb.Credential{Id: member, IssuedMs: txn.TimeMS(), ExpiresMs: loginExpiryMS(k, txn.TimeMS())}
	if own := findCredential(rec, k.Id); own != nil { // keep the record, because a certificate may still carry this ID
		own.RevokedMs = txn.TimeMS()
		login.Creator, login.Limit = own.Creator, own.Limit
	}
	return addCredential(txn, rec, login)
}

// loginExpiryMS returns the time at which a login with token k at nowMS ends, or 0 if the login
// does not end.
func loginExpiryMS(k *pb.JoinToken, nowMS int64) int64 {
	switch {
	case k.ExpireLogin && (k.LoginTtlMs == 0 || k.ExpiresMs < nowMS+k.LoginTtlMs):
		return k.ExpiresMs
	case k.LoginTtlMs > 0:
		return nowMS + k.LoginTtlMs
	}
	return 0
}

// addCredential adds a credential to rec and stores rec. It also deletes credentials that expired
// more than credentialRetentionMS ago.
func addCredential(txn *state.Txn, rec *pb.Person, c *pb.Credential) *pb.Fault {
	rec.Credentials = slices.DeleteFunc(rec.Credentials, func(c *pb.Credential) bool {
		return c.ExpiresMs > 0 && c.ExpiresMs+credentialRetentionMS < txn.TimeMS()
	})
	if len(rec.Credentials) >= maxCredentials {
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", "revoke the user's access, and add the user again under another name", "user %s has reached the limit of %d logins and tokens", rec.Name, len(rec.Credentials))
	}
	rec.Credentials = append(rec.Credentials, c)
	txn.PutUser(rec)
	return nil
}

// admitUser creates a join token for a user, and creates the user record if needed.
func (a *accessChange) admitUser(c *pb.AdmitPerson) *pb.Fault {
	if c.GetToken().GetRole() != pb.MemberRole_MEMBER_ROLE_USER {
		return invalidFieldError("token.role", "only a user token can have a user name")
	}
	p := a.before.findUser(c.Name)
	if p != nil && !canManageUser(a.caller, p) {
		return a.before.DeniedError(a.caller, Administer, RootQueue)
	}
	if p != nil && p.fromProvider {
		// A token would remain valid after the identity provider removes the user or changes the
		// user's groups.
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "name", "for a script or program, create a separate user: llmos token create --for NAME --role member --queue QUEUE",
			"cannot create a token for %s, who logs in through the identity provider", p.Name)
	}
	if p == nil {
		if f := a.checkUserName(c.Name); f != nil {
			return f
		}
		if c.Role == roleNone {
			return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "access_role", "to create the user, add: --role member --queue QUEUE", "user %s does not exist yet, and no role was specified", c.Name)
		}
		if len(a.before.users) >= maxUsers {
			return tooManyUsersError()
		}
		p = &User{ID: c.Name, Name: c.Name}
		a.txn.PutUser(&pb.Person{Id: p.ID, Name: p.Name, CreatedMs: a.txn.TimeMS()})
	}
	if c.Role != roleNone {
		if f := a.grantRole(p, c.Role, c.Queue); f != nil {
			return f
		}
	}
	if f := createTokenForUser(a.txn, c.Token, p.ID, a.caller.ID); f != nil {
		return f
	}
	rec := proto.CloneOf(a.txn.User(p.ID))
	rec.RevokedMs = 0
	token := &pb.Credential{Id: c.Token.Id, IssuedMs: a.txn.TimeMS(), ExpiresMs: c.Token.ExpiresMs}
	if supportsLimits(a.txn) {
		token.Creator, token.Limit = a.caller.ID, tokenLimit(a.caller)
	}
	return addCredential(a.txn, rec, token)
}
