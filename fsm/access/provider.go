package access

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	groupPrefix = "group:" // marks a group in a grant; user names cannot contain a colon
	// loginPrefix starts the member ID of an identity provider login. It must equal
	// transport.SSOLoginPrefix.
	loginPrefix        = "login-"
	providerUserPrefix = "p-" // starts the ID of a user from the identity provider

	maxGroups          = 256 // groups stored per user
	maxClaimBytes      = 256 // length of a group, claim name, scope or client ID
	maxScopes          = 16
	maxSubjectBytes    = 1024 // length of a subject including the issuer
	userIDBytes        = 10
	maxLogins          = 100 // concurrent logins per user; the oldest is dropped
	maxGroupsInMessage = 5   // groups listed in one warning
)

// QualifiedSubject returns the stable identity of an identity provider's user. An email address
// would not do, because addresses can be reassigned. The issuer is included because two providers
// may use the same subject.
func QualifiedSubject(issuer, subject string) string { return issuer + " " + subject }

// isProviderID reports whether id is reserved for the logins and users of the identity provider.
func isProviderID(id string) bool {
	return strings.HasPrefix(id, loginPrefix) || strings.HasPrefix(id, providerUserPrefix)
}

// checkProvider validates the syntax of an identity provider configuration. It inspects only the
// text, because servers of all releases must reach the same result.
func checkProvider(p *pb.IdentityProvider) *pb.Fault {
	bad := func(field, hint, format string, args ...any) *pb.Fault {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "provider."+field, hint, format, args...)
	}
	word := func(s string) bool {
		return len(s) <= maxClaimBytes && !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r == 0x7f })
	}
	switch {
	case p == nil:
		return nil
	case !isSecureURL(p.Issuer):
		return bad("issuer", "use the provider's https:// issuer URL, such as https://sso.example.org/realms/lab; http:// is allowed only for 127.0.0.1",
			"invalid issuer %.80q: not a secure URL", p.Issuer)
	case p.ClientId == "":
		return bad("client_id", "register llmos at the identity provider as a public client with the device flow, and set client_id to its ID", "the identity provider has no client_id")
	case !word(p.ClientId):
		return bad("client_id", "copy the client ID from the identity provider", "invalid client ID %.80q", p.ClientId)
	case !word(p.ClientSecret):
		return bad("client_secret", "copy the client secret from the identity provider", "invalid client secret")
	case !word(p.GroupsClaim):
		return bad("groups_claim", "use a claim name such as groups", "invalid claim name %.80q", p.GroupsClaim)
	case !word(p.NameClaim):
		return bad("name_claim", "use a claim name such as preferred_username", "invalid claim name %.80q", p.NameClaim)
	case len(p.Scopes) > maxScopes || slices.ContainsFunc(p.Scopes, func(s string) bool { return s == "" || !word(s) }):
		return bad("scopes", "use a list such as [profile, groups]", "invalid scopes: must be a list of at most %d single words", maxScopes)
	}
	return nil
}

// isSecureURL reports whether url uses HTTPS, or uses HTTP with a loopback host.
func isSecureURL(url string) bool {
	if strings.ContainsFunc(url, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`?#@\"<>`, r) }) || len(url) > maxSubjectBytes/2 {
		return false
	}
	rest, https := strings.CutPrefix(url, "https://")
	if !https {
		rest, _ = strings.CutPrefix(url, "http://")
	}
	host, _, _ := strings.Cut(rest, "/")
	if at := strings.LastIndexByte(host, ':'); at >= 0 && !strings.HasSuffix(host, "]") {
		host = host[:at]
	}
	return https && host != "" || rest != url && slices.Contains([]string{"127.0.0.1", "localhost", "[::1]"}, host)
}

// addProviderLogin stores the credential for an identity provider login, and creates the user
// record on the first login.
func (a *accessChange) addProviderLogin(c *pb.EnterByProvider) *pb.Fault {
	issuer := a.txn.AccessPolicy().GetProvider().GetIssuer()
	switch {
	case !a.caller.isServer:
		return a.before.DeniedError(a.caller, Administer, RootQueue)
	case issuer == "" || !strings.HasPrefix(c.Subject, QualifiedSubject(issuer, "")):
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "log in again", "you logged in through an identity provider that the cluster does not currently use")
	case len(c.Subject) == len(QualifiedSubject(issuer, "")) || len(c.Subject) > maxSubjectBytes:
		return invalidFieldError("subject", "the subject from the identity provider has an invalid length of %d bytes", len(c.Subject))
	case !strings.HasPrefix(c.MemberId, loginPrefix) || !state.IsValidID(c.MemberId):
		return invalidFieldError("member_id", "invalid member ID %q for a login through the identity provider", truncateText(c.MemberId))
	case c.ExpiresMs <= a.txn.TimeMS() || c.ExpiresMs > maxTimeMS:
		return invalidFieldError("expires_ms", "the expiry time of the login is in the past or too far in the future")
	}
	if _, taken := a.before.credentials[c.MemberId]; taken {
		return deniedError("log in again", "certificate %s already belongs to a user", c.MemberId)
	}
	sum := sha256.Sum256([]byte(c.Subject))
	id := providerUserPrefix + hex.EncodeToString(sum[:userIDBytes])
	rec := a.txn.User(id)
	switch {
	case rec == nil && len(a.before.users) >= maxUsers:
		return tooManyUsersError()
	case rec == nil:
		rec = &pb.Person{Id: id, Name: a.before.uniqueUserName(c.Name), CreatedMs: a.txn.TimeMS(), Subject: c.Subject}
		a.addEvent("access.entered", "%s logged in through the identity provider for the first time", rec.Name)
	case rec.RevokedMs > 0:
		return deniedError(a.before.contactAdminHint("restore your access", a.before.byID[id].readmitCommand()), "the access of %s was revoked", rec.Name)
	}
	rec = proto.CloneOf(rec)
	rec.Groups = limitGroups(c.Groups, a.txn.AccessPolicy().GetGrants())
	// Expired logins can be deleted: their certificates have expired too, and Authenticate rejects
	// a login that has no record.
	rec.Credentials = slices.DeleteFunc(rec.Credentials, func(k *pb.Credential) bool { return k.ExpiresMs <= a.txn.TimeMS() })
	rec.Credentials = rec.Credentials[max(0, len(rec.Credentials)-maxLogins+1):]
	return addCredential(a.txn, rec, &pb.Credential{Id: c.MemberId, IssuedMs: a.txn.TimeMS(), ExpiresMs: c.ExpiresMs})
}

// limitGroups returns at most maxGroups distinct groups, sorted. Groups named in grants are
// preferred, so that truncation does not cost the user a role.
func limitGroups(groups []string, grants []*pb.AccessGrant) []string {
	granted := map[string]int{}
	for _, g := range grants {
		for _, name := range g.To {
			granted[name] = -1
		}
	}
	out := slices.DeleteFunc(slices.Clone(groups), func(g string) bool { return g == "" || len(g) > maxClaimBytes })
	slices.SortFunc(out, func(a, b string) int {
		return cmp.Or(cmp.Compare(granted[groupPrefix+a], granted[groupPrefix+b]), cmp.Compare(a, b))
	})
	out = slices.Compact(out)
	out = slices.Clip(out[:min(len(out), maxGroups)])
	slices.Sort(out)
	return out
}

// uniqueUserName derives a valid, unused user name from the name that the identity provider
// supplies. The name is chosen once and does not follow later changes at the provider. An
// administrator can rename the user.
func (t *Table) uniqueUserName(wanted string) string {
	name := strings.Map(func(r rune) rune {
		if strings.ContainsRune(nameAlphanumerics+namePunctuation, r) {
			return r
		}
		return '.'
	}, wanted)
	name = strings.TrimLeft(name, namePunctuation)
	name = name[:min(len(name), maxNameBytes-len(".10000"))]
	if looksLikeMemberID(name) {
		name = strings.Replace(name, "-", ".", 1)
	}
	if name == "" {
		name = "person"
	}
	taken := map[string]bool{}
	for _, p := range t.users {
		taken[p.Name], taken[p.ID] = true, true
	}
	free := name
	for n := 2; taken[free]; n++ {
		free = name + "." + strconv.Itoa(n)
	}
	return free
}

// readmitCommand returns the CLI command that restores a revoked user's access. A user from the
// identity provider needs only a role, not a new token.
func (u *User) readmitCommand() string {
	if u.fromProvider {
		return "llmos user role " + u.Name + " member --queue QUEUE"
	}
	return "llmos token create --for " + u.Name
}

// checkGroup validates a group name in a grant, and requires that an identity provider is
// configured. A group that no login has reported yet is accepted: providers cannot list their
// groups, so users would otherwise have to log in once before they could get a role. PolicyWarnings
// reports such groups, because the name may be misspelled.
func checkGroup(field, group string, provider *pb.IdentityProvider) *pb.Fault {
	if provider == nil {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field, "add a provider to the same file, for example: provider: {issuer: https://sso.example.org, client_id: llmos}",
			"group %.80q requires an identity provider, but the access policy has none", group)
	}
	if group == "" || len(group) > maxClaimBytes {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field, "use the form group:NAME, such as group:vision", "invalid group name %.80q", group)
	}
	return nil
}

// PolicyWarnings returns one warning for each granted group that no user's login has reported.
func PolicyWarnings(r Reader) (out []string) {
	var known []string
	for p := range r.Users() {
		known = append(known, p.Groups...)
	}
	slices.Sort(known)
	known = slices.Compact(known)
	shown := "no login has reported any group yet"
	if len(known) > 0 {
		shown = fmt.Sprintf("groups seen in logins so far: %.200q", known[:min(len(known), maxGroupsInMessage)])
		if more := len(known) - maxGroupsInMessage; more > 0 {
			shown += fmt.Sprintf(" and %d more", more)
		}
	}
	var text []string
	for _, g := range r.AccessPolicy().GetGrants() {
		for _, name := range g.To {
			group, ok := strings.CutPrefix(name, groupPrefix)
			if _, seen := slices.BinarySearch(known, group); ok && !seen && !slices.Contains(text, group) {
				text = append(text, group)
				out = append(out, fmt.Sprintf("no member of group %q has logged in yet, so the group may not exist at the identity provider; %s", group, shown))
			}
		}
	}
	return out
}
