package web

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/oauth2"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/api"
	"llmos/server/audit"
	"llmos/server/oidc"
	"llmos/transport"
)

// This file signs a browser in through the cluster's identity provider. The server obtains an ID
// token on the browser's behalf and passes the token to LoginService, as llmos login does for the
// CLI. The browser never receives the provider's tokens.
//
// The server uses the authorization code flow if the provider accepts the console's redirect URI,
// and the device flow otherwise. The redirect URI is a console page, which posts the provider's
// response to ssoFinishPath. Every step that changes state is therefore a same-origin POST, with
// SameSite=Strict cookies and the usual cross-origin check.
const (
	ssoPath         = "/session/sso" // GET reports whether SSO is configured
	ssoStartPath    = ssoPath + "/start"
	ssoFinishPath   = ssoPath + "/finish"
	ssoCallbackPath = "/sso/callback" // path of the redirect URI

	maxConcurrentSSORequests = 32       // requests that wait for the provider
	maxSSOBodyBytes          = 16 << 10 // holds a page URL or an authorization code
	maxReturnPathBytes       = 2000     // the path must fit in the cookie
	defaultPollSeconds       = 5        // RFC 8628, section 3.2
	loginReplicationTimeout  = 5 * time.Second

	signInAgainHint = "sign in again"
)

// ssoStartRequest is the body of a request to ssoStartPath.
type ssoStartRequest struct {
	// Page is the URL of the console page in the browser. Behind a reverse proxy, the server has no
	// other reliable source for the console's address.
	Page string `json:"page"`
}

// ssoStartResponse tells the browser where the user signs in. Only the device flow sets the fields
// after URL.
type ssoStartResponse struct {
	URL         string `json:"url"`
	UserCode    string `json:"user_code,omitempty"`
	State       string `json:"state,omitempty"`
	PollSeconds int64  `json:"poll_seconds,omitempty"`
}

// ssoFinishRequest is the body of a request to ssoFinishPath. The fields are the query parameters of
// the provider's redirect. A poll of the device flow has only State.
type ssoFinishRequest struct {
	State            string `json:"state"`
	Code             string `json:"code"`
	Error            string `json:"error"`
	ErrorDescription string `json:"error_description"`
}

// ssoFinishResponse is the result of a request to ssoFinishPath.
type ssoFinishResponse struct {
	Status     string `json:"status"` // signed_in, authorization_pending or slow_down
	ReturnPath string `json:"return_path,omitempty"`
}

// tryServeSSO serves a request to one of the SSO paths. For any other path, it writes nothing and
// returns false.
func (ah *apiHandler) tryServeSSO(w http.ResponseWriter, r *http.Request) bool {
	method, handle := http.MethodPost, ah.startSSO
	switch r.URL.Path {
	case ssoStartPath:
	case ssoFinishPath:
		handle = ah.finishSSO
	case ssoPath:
		method, handle = http.MethodGet, ah.describeSSO
	default:
		return false
	}
	w.Header().Set("Cache-Control", "no-store")
	if r.Method != method {
		w.Header().Set("Allow", method)
		writeErrorWithStatus(w, http.StatusMethodNotAllowed, invalidf("method not allowed: use %s", method))
		return true
	}
	ctx, cancel := context.WithTimeout(transport.ContextWithPeer(rpcContext(r), transport.AuthInfo{}, remoteAddr(r.RemoteAddr)), callTimeout)
	defer cancel()
	resp, err := handle(w, r.WithContext(ctx))
	if err != nil {
		writeError(w, err)
		return true
	}
	body, _ := json.Marshal(resp) // cannot fail for strings, numbers and bools
	writeJSON(w, http.StatusOK, body)
	return true
}

func (ah *apiHandler) describeSSO(http.ResponseWriter, *http.Request) (any, error) {
	return map[string]bool{"enabled": ah.src.LocalState().AccessPolicy().GetProvider() != nil}, nil
}

// beginSSORequest decodes the request's body into body and returns the provider's settings. It also
// reserves one of the slots that limit requests to the provider. The caller must call release.
func (ah *apiHandler) beginSSORequest(w http.ResponseWriter, r *http.Request, body any) (settings *pb.IdentityProvider, release func(), err error) {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(readBodyTimeout))
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxSSOBodyBytes)).Decode(body); err != nil {
		return nil, nil, invalidf("cannot read the sign-in request: %w", err)
	}
	if settings = ah.src.LocalState().AccessPolicy().GetProvider(); settings == nil {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "this cluster has no identity provider configured").
			Hint("ask an administrator to create a sign-in link with: llmos console link")
	}
	select {
	case ah.ssoSlots <- struct{}{}:
		return settings, func() { <-ah.ssoSlots }, nil
	default:
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "too many concurrent sign-ins; the limit is %d", maxConcurrentSSORequests).Hint("try again")
	}
}

// startSSO selects a flow, starts the flow, and stores the flow's secrets in the browser's cookie.
func (ah *apiHandler) startSSO(w http.ResponseWriter, r *http.Request) (any, error) {
	var req ssoStartRequest
	settings, release, err := ah.beginSSORequest(w, r, &req)
	if err != nil {
		return nil, err
	}
	defer release()
	page, err := url.Parse(req.Page)
	if err != nil || !oidc.IsSecureURL(req.Page) {
		return nil, invalidf("single sign-on requires an HTTPS connection to the console").Hint("open the console at an https:// address")
	}
	provider, err := oidc.Discover(r.Context(), settings)
	if err != nil {
		return nil, err
	}
	redirectURI := page.Scheme + "://" + page.Host + ssoCallbackPath
	flow := ssoFlow{State: rand.Text(), ReturnPath: returnPath(page), ExpiresAt: ah.src.Now().Add(ssoFlowTTL).Unix()}
	var resp ssoStartResponse
	if provider.Endpoint().DeviceAuthURL == "" || provider.AcceptsRedirect(r.Context(), redirectURI) {
		flow.RedirectURI, flow.Nonce, flow.Verifier = redirectURI, rand.Text(), oauth2.GenerateVerifier()
		resp.URL = provider.AuthorizationURL(redirectURI, flow.State, flow.Nonce, flow.Verifier)
	} else {
		code, verifier, err := provider.StartDeviceFlow(r.Context())
		if err != nil {
			return nil, explainProviderError(settings, redirectURI, err)
		}
		flow.DeviceCode, flow.Verifier, flow.ReturnPath = code.DeviceCode, verifier, "" // the browser stays on its page
		resp = ssoStartResponse{URL: cmp.Or(code.VerificationURIComplete, code.VerificationURI), UserCode: oidc.SanitizeForTerminal(code.UserCode),
			State: flow.State, PollSeconds: cmp.Or(max(code.Interval, 0), defaultPollSeconds)}
	}
	if !oidc.IsSecureURL(resp.URL) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the sign-in page of the identity provider at %s does not use HTTPS", settings.Issuer).
			Hint("ask an administrator to check the public URL that is configured at the identity provider")
	}
	return resp, ah.setFlowCookie(w, settings, flow)
}

// returnPath returns the path and query of page, or "/" if the browser must not return to page. A
// browser reads a path that starts with two slashes as the address of another host.
func returnPath(page *url.URL) string {
	path := page.RequestURI()
	if !strings.HasPrefix(path, "/") || strings.HasPrefix(path, "//") || page.Path == ssoCallbackPath || len(path) > maxReturnPathBytes {
		return "/"
	}
	return path
}

// finishSSO redeems the flow's authorization code or device code, and creates a session.
func (ah *apiHandler) finishSSO(w http.ResponseWriter, r *http.Request) (any, error) {
	var req ssoFinishRequest
	settings, release, err := ah.beginSSORequest(w, r, &req)
	if err != nil {
		return nil, err
	}
	defer release()
	reject := func(err error) (any, error) {
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
			ah.src.AuditHTTPAuthFailure(remoteHost(r), audit.FailureLogin, "")
		}
		return nil, err
	}
	flow, ok := ah.readFlowCookie(r, settings)
	if !ok || subtle.ConstantTimeCompare([]byte(flow.State), []byte(req.State)) != 1 {
		return reject(deniedf("this sign-in has expired, or was started in another tab or browser").
			Hint("sign in again, and finish within %d minutes; the browser must accept cookies from the console", int(ssoFlowTTL/time.Minute)))
	}
	if req.Error != "" {
		return reject(explainProviderError(settings, flow.RedirectURI, &oauth2.RetrieveError{ErrorCode: req.Error, ErrorDescription: req.ErrorDescription}))
	}
	provider, err := oidc.Discover(r.Context(), settings)
	if err != nil {
		return nil, err
	}
	var token *oauth2.Token
	if flow.RedirectURI != "" {
		token, err = provider.OAuthConfig(flow.RedirectURI).Exchange(provider.ClientContext(r.Context()), req.Code, oauth2.VerifierOption(flow.Verifier))
	} else {
		token, err = provider.PollDeviceFlow(r.Context(), flow.DeviceCode, flow.Verifier)
	}
	var answer *oauth2.RetrieveError
	if errors.As(err, &answer) && (answer.ErrorCode == "authorization_pending" || answer.ErrorCode == "slow_down") {
		return ssoFinishResponse{Status: answer.ErrorCode}, nil
	}
	if err != nil {
		return reject(explainProviderError(settings, flow.RedirectURI, err))
	}
	clearFlowCookie(w)
	idToken, _ := token.Extra("id_token").(string)
	if idToken == "" {
		return reject(fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the identity provider at %s did not return an ID token", settings.Issuer).
			Hint("ask an administrator to allow the openid scope for client %s at the identity provider", settings.ClientId))
	}
	if flow.RedirectURI != "" && !oidc.HasNonce(idToken, flow.Nonce) {
		return reject(deniedf("the ID token belongs to another sign-in").Hint(signInAgainHint))
	}
	session, err := ah.loginWithIDToken(r.Context(), idToken, token.AccessToken)
	if err != nil {
		return nil, explainLoginError(err) // the Login call has its own audit entry
	}
	ah.setSessionCookie(w, session)
	return ssoFinishResponse{Status: "signed_in", ReturnPath: flow.ReturnPath}, nil
}

// loginWithIDToken calls Login on the browser's behalf and returns a session for the new login. A
// user without a role gets no session. The login still creates the user, so that an administrator
// can grant a role by name.
func (ah *apiHandler) loginWithIDToken(ctx context.Context, idToken, accessToken string) (g browserSession, err error) {
	csr, err := newThrowawayCSR()
	if err != nil {
		return g, err
	}
	req := &pb.LoginRequest{IdToken: idToken, AccessToken: accessToken, CsrDer: csr}
	login, err := pb.NewLoginServiceClient(ah.services).Login(ctx, req)
	if err != nil {
		return g, err
	}
	if len(login.Roles) == 0 {
		return g, deniedf("you signed in as %s, but you have no role in this cluster", login.Name).
			Hint("ask an administrator to add you to your team's group, or to run llmos user role %s member --queue QUEUE; then sign in again", login.Name)
	}
	cert, err := x509.ParseCertificate(login.GetJoined().GetCertificateDer())
	if err != nil {
		return g, err
	}
	id, err := transport.ParseIdentity(cert)
	if err != nil {
		return g, err
	}
	// The response has no user ID, so read the ID from the login's record.
	ctx, cancel := context.WithTimeout(ctx, loginReplicationTimeout)
	defer cancel()
	var user *access.User
	var f *pb.Fault
	api.WaitForState(ctx, ah.src, func(st *state.State) bool {
		user, f = access.NewTable(st).Authenticate(id.MemberID, ah.src.Now().UnixMilli())
		return f.GetKind() != pb.ErrorKind_ERROR_KIND_UNAVAILABLE
	})
	if f != nil {
		return g, fault.Of(f)
	}
	return browserSession{userID: user.ID, memberID: id.MemberID, expiresAt: ah.src.Now().Add(sessionTTL)}, nil
}

// explainLoginError adapts an error from loginWithIDToken to the console. The provider's code is
// already used, so the result never has a kind that makes the console repeat the request.
func explainLoginError(err error) error {
	f := proto.CloneOf(fault.From(err).Fault)
	if status := httpStatusByKind[f.Kind]; status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout {
		f.Kind = pb.ErrorKind_ERROR_KIND_CONFLICT
	}
	if f.Hint == "" || strings.HasSuffix(f.Hint, "llmos login") {
		f.Hint = signInAgainHint
	}
	return fault.Of(f)
}

// explainProviderError converts the error of an OAuth request to a user-facing error. redirectURI may
// be empty.
func explainProviderError(settings *pb.IdentityProvider, redirectURI string, err error) error {
	var answer *oauth2.RetrieveError
	if !errors.As(err, &answer) || answer.ErrorCode == "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the request to the identity provider at %s failed: %s", settings.Issuer, oidc.SanitizeForTerminal(err.Error())).
			Hint("try again; while the identity provider is down, an administrator can create a sign-in link with: llmos console link")
	}
	detail := oidc.SanitizeForTerminal(answer.ErrorCode + " " + answer.ErrorDescription)
	switch answer.ErrorCode {
	case "access_denied":
		return deniedf("the sign-in was denied on the identity provider's page").
			Hint("sign in again and allow access; if the provider does not offer that, ask an administrator for access to client %s", settings.ClientId)
	case "expired_token":
		return deniedf("the sign-in code expired before it was confirmed").Hint("sign in again to get a new code")
	case "invalid_grant", "temporarily_unavailable", "server_error":
		return deniedf("the identity provider at %s did not complete the sign-in: %s", settings.Issuer, detail).Hint(signInAgainHint)
	}
	allow := "the device flow"
	if redirectURI != "" {
		allow += " or the redirect URI " + oidc.SanitizeForTerminal(redirectURI)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the identity provider at %s rejected client %s: %s", settings.Issuer, settings.ClientId, detail).
		Hint("ask an administrator to allow %s for that client, and to check provider.client_secret in the access policy", allow)
}
