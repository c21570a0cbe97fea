package web

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/api"
	"llmos/transport"
)

// A browser without a client certificate logs in with a link from llmos console link. The link's
// URL fragment holds a user's login token. When the browser submits the token, the browser becomes
// one of that user's credentials, as a client does after llmos login. The user's roles are looked
// up on every call, and revoking the user ends the session. Instead of a certificate, the browser
// gets a signed cookie, which any server can verify without storing it. A browser can also get
// the cookie through the identity provider; see sso.go.
const (
	sessionPath         = "/session"
	sessionCookieName   = "__Host-llmos"
	sessionTTL          = 12 * time.Hour
	maxLoginBodyBytes   = 4 << 10 // body of a login request
	browserMemberPrefix = "web-"  // prefix of a browser's member ID
)

// DeriveSessionKey derives the cookie signing key from the secret that all servers of a cluster
// share.
func DeriveSessionKey(secret []byte) []byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("web session\x00"))
	return mac.Sum(nil)
}

// browserSession is the content of a session cookie.
type browserSession struct {
	userID, memberID string
	expiresAt        time.Time
}

func (ah *apiHandler) signSession(g browserSession) string {
	text := g.userID + "|" + g.memberID + "|" + strconv.FormatInt(g.expiresAt.Unix(), 10)
	mac := hmac.New(sha256.New, ah.src.SessionKey())
	mac.Write([]byte(text))
	return text + "|" + base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// verifySession parses a session cookie. ok is false unless a server of this cluster signed the
// cookie.
func (ah *apiHandler) verifySession(text string) (g browserSession, ok bool) {
	parts := strings.Split(text, "|")
	if len(parts) != 4 {
		return g, false
	}
	seconds, err := strconv.ParseInt(parts[2], 10, 64)
	g = browserSession{parts[0], parts[1], time.Unix(seconds, 0)}
	return g, err == nil && hmac.Equal([]byte(ah.signSession(g)), []byte(text))
}

// authenticateSession identifies the sender of a request by the session cookie. has is false if
// there is no cookie.
func (ah *apiHandler) authenticateSession(r *http.Request) (who transport.AuthInfo, has bool, err error) {
	cookie, err := r.Cookie(sessionCookieName)
	if err != nil {
		return who, false, nil
	}
	g, ok := ah.verifySession(cookie.Value)
	expiredHint, revokedHint := "ask for a new login link, or run this command on a machine where you are logged in: llmos console", "contact the user who sent you the login link"
	if ok && strings.HasPrefix(g.memberID, transport.SSOLoginPrefix) {
		expiredHint, revokedHint = signInAgainHint, signInAgainHint
	}
	if !ok || !ah.src.Now().Before(g.expiresAt) {
		return who, true, deniedf("your session has expired").Hint("%s", expiredHint)
	}
	// Until CloseAccess is called, a member ID without a record has administrator rights. A browser
	// session must therefore have a record.
	if !ah.isSessionActive(r.Context(), g) {
		return who, true, deniedf("your access to this cluster has expired or was revoked").Hint("%s", revokedHint)
	}
	return transport.TokenAuthInfo(ah.src.ClusterID(), g.memberID), true, nil
}

// isSessionActive reports whether the session is an unrevoked credential of an unrevoked user. It
// waits briefly, because a new record may not have been replicated yet.
func (ah *apiHandler) isSessionActive(ctx context.Context, g browserSession) bool {
	ctx, cancel := context.WithTimeout(ctx, replicationLagTimeout)
	defer cancel()
	in := false
	api.WaitForState(ctx, ah.src, func(st *state.State) bool {
		user := st.User(g.userID)
		i := slices.IndexFunc(user.GetCredentials(), func(c *pb.Credential) bool { return c.Id == g.memberID })
		in = i >= 0 && user.RevokedMs == 0 && user.Credentials[i].RevokedMs == 0
		return i >= 0
	})
	return in
}

// serveSession handles sessionPath. POST redeems a login link, GET describes the current user, and
// DELETE signs out. who and err are the results of authenticate.
func (ah *apiHandler) serveSession(w http.ResponseWriter, r *http.Request, who transport.AuthInfo, err error) {
	switch {
	case r.Method == http.MethodPost:
		ah.createSession(w, r)
	case err != nil:
		writeErrorWithStatus(w, http.StatusUnauthorized, err)
	case r.Method == http.MethodDelete:
		ah.deleteSession(w, r, who)
	case r.Method != http.MethodGet:
		writeErrorWithStatus(w, http.StatusMethodNotAllowed, invalidf("method not allowed: use GET to read the session, POST to create a session, or DELETE to sign out"))
	default:
		user, f := access.NewTable(ah.src.LocalState()).Authenticate(who.Peer.MemberID, ah.src.Now().UnixMilli())
		if f != nil {
			writeError(w, fault.Of(f))
			return
		}
		readOnly := !slices.ContainsFunc(user.Roles(), func(g *pb.AccessGrant) bool { return g.Role != pb.AccessRole_ACCESS_ROLE_VIEWER })
		body, _ := json.Marshal(map[string]any{"user": user.Name, "cluster_id": ah.src.ClusterID(), "read_only": readOnly, "can_sign_out": ah.isSessionCaller(r, who)}) // cannot fail for strings and bools
		writeJSON(w, http.StatusOK, body)
	}
}

// isSessionCaller reports whether the request was authenticated by its session cookie, and not by
// a bearer token or a client certificate.
func (ah *apiHandler) isSessionCaller(r *http.Request, who transport.AuthInfo) bool {
	cookie, err := r.Cookie(sessionCookieName)
	if err != nil {
		return false
	}
	g, ok := ah.verifySession(cookie.Value)
	return ok && g.memberID == who.Peer.MemberID
}

// deleteSession revokes the session's credential, so that copies of the cookie also stop working,
// and deletes the cookie. If the revocation fails, the browser keeps the cookie and can try again.
func (ah *apiHandler) deleteSession(w http.ResponseWriter, r *http.Request, who transport.AuthInfo) {
	if !ah.isSessionCaller(r, who) {
		writeError(w, invalidf("the request does not use a browser session").Hint("to revoke a token or a login, run: llmos token revoke ID"))
		return
	}
	ctx, cancel := context.WithTimeout(transport.ContextWithPeer(rpcContext(r), who, remoteAddr(r.RemoteAddr)), callTimeout)
	defer cancel()
	// An empty request revokes the caller's own credential.
	if _, err := ah.services.CallUnary(ctx, pb.AccessService_RevokeCredential_FullMethodName, func(proto.Message) error { return nil }); err != nil {
		writeError(w, err)
		return
	}
	setCookie(w, sessionCookieName, "", -1)
	w.WriteHeader(http.StatusNoContent)
}

func (ah *apiHandler) createSession(w http.ResponseWriter, r *http.Request) {
	var payload struct {
		Code string `json:"code"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxLoginBodyBytes)).Decode(&payload); err != nil {
		writeErrorWithStatus(w, http.StatusBadRequest, invalidf("cannot read the login code from the request: %w", err).At("code", 0))
		return
	}
	g, err := ah.redeemLoginLink(r, payload.Code)
	if err != nil {
		ah.auditRejectedToken(r, payload.Code)
		writeError(w, err)
		return
	}
	ah.setSessionCookie(w, g)
	w.WriteHeader(http.StatusNoContent)
}

func (ah *apiHandler) setSessionCookie(w http.ResponseWriter, g browserSession) {
	setCookie(w, sessionCookieName, ah.signSession(g), int(sessionTTL/time.Second))
}

// setCookie sets a cookie that scripts cannot read and that other sites cannot send. A negative
// maxAgeSeconds deletes the cookie.
func setCookie(w http.ResponseWriter, name, value string, maxAgeSeconds int) {
	http.SetCookie(w, &http.Cookie{Name: name, Value: value, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode, MaxAge: maxAgeSeconds})
}

// newThrowawayCSR returns a certificate signing request whose key is discarded. Join and Login
// require a CSR, but a browser does not use the certificate.
func newThrowawayCSR() ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	return x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
}

// redeemLoginLink consumes the token of a login link. It calls Join on the browser's behalf, as
// llmos login does for the CLI.
func (ah *apiHandler) redeemLoginLink(r *http.Request, code string) (g browserSession, err error) {
	used := deniedf("this login link has expired or was already used").Hint("ask the sender for a new link")
	token, err := transport.ParseToken(code)
	if err != nil {
		return g, deniedf("this login link is incomplete").Hint("copy the entire link, including the part after the #")
	}
	known := ah.lookupToken(r.Context(), token.ID)
	if known.GetPerson() == "" || known.UsedBy != "" {
		return g, used
	}
	csr, err := newThrowawayCSR()
	if err != nil {
		return g, err
	}
	g = browserSession{userID: known.Person, memberID: browserMemberPrefix + strings.ToLower(rand.Text()), expiresAt: ah.src.Now().Add(sessionTTL)}
	ctx := transport.ContextWithPeer(rpcContext(r), transport.AuthInfo{}, remoteAddr(r.RemoteAddr))
	req := &pb.JoinRequest{TokenId: token.ID, Secret: token.Secret, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberId: g.memberID, CsrDer: csr}
	_, err = pb.NewJoinServiceClient(ah.services).Join(ctx, req)
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED {
		return g, used
	}
	return g, cmp.Or(err, nil)
}
