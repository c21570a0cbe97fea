// Package sso is a fake OpenID Connect provider for tests. It serves the device flow and the
// authorization code flow on loopback, and can be configured to misbehave.
package sso

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// ClientID and ClientSecret are the cluster's OAuth credentials. The provider requires both in every
// request of the device flow (RFC 8628, sections 3.1 and 3.4).
const (
	ClientID     = "llmos"
	ClientSecret = "known-to-many"
)

// AccessToken is the only access token that the provider issues and accepts.
const AccessToken = "access-token"

const codeLifetimeSeconds = 300 // lifetime of a device code

// Behavior configures how the provider responds to logins.
type Behavior struct {
	Claims    map[string]any // claims that override the ID token's defaults
	Denied    bool           // the user denies the request on the provider's page
	Forged    bool           // sign the ID token with an unpublished key
	ClockSkew time.Duration  // how far the provider's clock runs ahead
	Expired   bool
	NoPKCE    bool // the provider rejects PKCE instead of requiring it

	RedirectURI string // the client's registered redirect URI; if empty, only the device flow works

	UserInfo     map[string]any // claims that override the userinfo endpoint's defaults
	UserInfoDown bool           // the userinfo endpoint responds with 503
}

// Provider is a running identity provider. Its URL is the issuer.
type Provider struct {
	*httptest.Server
	keys [2]*ecdsa.PrivateKey // the second key is unpublished and signs forged tokens

	mu             sync.Mutex
	behavior       Behavior
	codes          map[string]deviceGrant // by user code
	authorizations map[string]url.Values  // query of each authorization request, by authorization code
}

// deviceGrant is a login for which the provider has not issued a token yet.
type deviceGrant struct {
	challenge string // PKCE code challenge
	entered   bool   // the user has entered the code
	expires   time.Time
}

const (
	deviceCodePrefix                     = "device-" // precedes the user code in a device code
	deviceGrantType                      = "urn:ietf:params:oauth:grant-type:device_code"
	minVerifierLength, maxVerifierLength = 43, 128 // RFC 7636, section 4.1
)

// Start starts a provider. The caller must close it.
func Start() (*Provider, error) {
	p := &Provider{codes: map[string]deviceGrant{}, authorizations: map[string]url.Values{}}
	for i := range p.keys {
		var err error
		if p.keys[i], err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
			return nil, err
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		discovery := map[string]any{"issuer": p.URL, "authorization_endpoint": p.URL + "/authorize", "token_endpoint": p.URL + "/token",
			"device_authorization_endpoint": p.URL + "/code", "jwks_uri": p.URL + "/keys", "userinfo_endpoint": p.URL + "/userinfo",
			"id_token_signing_alg_values_supported": []string{"ES256"}, "token_endpoint_auth_methods_supported": []string{"client_secret_post"}}
		if !p.currentBehavior().NoPKCE {
			discovery["code_challenge_methods_supported"] = []string{"S256"}
		}
		p.writeJSON(w, http.StatusOK, discovery)
	})
	mux.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) {
		p.writeJSON(w, http.StatusOK, jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: p.keys[0].Public(), KeyID: "1", Algorithm: "ES256", Use: "sig"}}})
	})
	mux.HandleFunc("GET /authorize", p.handleAuthorize)
	mux.HandleFunc("POST /code", p.handleCode)
	mux.HandleFunc("POST /device", p.handleDevice)
	mux.HandleFunc("POST /token", p.handleToken)
	mux.HandleFunc("GET /userinfo", p.handleUserInfo)
	p.Server = httptest.NewServer(mux)
	return p, nil
}

// Set sets the behavior for subsequent logins.
func (p *Provider) Set(a Behavior) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.behavior = a
}

func (p *Provider) currentBehavior() Behavior {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.behavior
}

func (p *Provider) writeJSON(w http.ResponseWriter, status int, what any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Date", time.Now().Add(p.currentBehavior().ClockSkew).UTC().Format(http.TimeFormat))
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(what) // fails only if the client has disconnected
}

// authenticateClient reports whether the request has the client's credentials. If not, it writes an
// error response.
func (p *Provider) authenticateClient(w http.ResponseWriter, r *http.Request) bool {
	var problem string
	switch {
	case r.PostFormValue("client_id") != ClientID:
		problem = "unknown client " + r.PostFormValue("client_id")
	case r.PostFormValue("client_secret") != ClientSecret:
		problem = "the secret is missing"
	case r.Header.Get("Authorization") != "":
		problem = "the request uses two authentication methods" // RFC 6749, section 2.3
	default:
		return true
	}
	p.writeJSON(w, http.StatusUnauthorized, map[string]any{"error": "invalid_client", "error_description": problem})
	return false
}

// handleAuthorize serves the authorization endpoint. The user responds at once, without a page.
func (p *Provider) handleAuthorize(w http.ResponseWriter, r *http.Request) {
	query, behavior := r.URL.Query(), p.currentBehavior()
	if query.Get("client_id") != ClientID || behavior.RedirectURI == "" || query.Get("redirect_uri") != behavior.RedirectURI {
		http.Error(w, "unknown client or redirect URI", http.StatusBadRequest)
		return
	}
	response := url.Values{"state": {query.Get("state")}}
	switch {
	case query.Get("response_type") != "code" || query.Get("code_challenge_method") != "S256" || !slices.Contains(strings.Fields(query.Get("scope")), "openid"):
		response.Set("error", "invalid_request")
	case query.Get("prompt") == "none":
		response.Set("error", "login_required")
	case behavior.Denied:
		response.Set("error", "access_denied")
	default:
		response.Set("code", rand.Text())
		p.mu.Lock()
		p.authorizations[response.Get("code")] = query
		p.mu.Unlock()
	}
	http.Redirect(w, r, behavior.RedirectURI+"?"+response.Encode(), http.StatusFound)
}

// redeemAuthorizationCode consumes the request's authorization code. It returns the nonce of the
// authorization request, or an OAuth error code.
func (p *Provider) redeemAuthorizationCode(r *http.Request) (nonce, errorCode string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	query, known := p.authorizations[r.PostFormValue("code")]
	delete(p.authorizations, r.PostFormValue("code"))
	if !known || query.Get("redirect_uri") != r.PostFormValue("redirect_uri") || !acceptsVerifier(query.Get("code_challenge"), r.PostFormValue("code_verifier")) {
		return "", "invalid_grant"
	}
	return query.Get("nonce"), ""
}

// handleCode issues a device code.
func (p *Provider) handleCode(w http.ResponseWriter, r *http.Request) {
	if !p.authenticateClient(w, r) {
		return
	}
	challenge, noPKCE := r.PostFormValue("code_challenge"), p.currentBehavior().NoPKCE
	if noPKCE != (challenge == "") || !noPKCE && r.PostFormValue("code_challenge_method") != "S256" {
		p.writeJSON(w, http.StatusBadRequest, map[string]any{"error": "invalid_request", "error_description": "the PKCE parameters do not match the discovery document"})
		return
	}
	if !slices.Contains(strings.Fields(r.PostFormValue("scope")), "openid") {
		p.writeJSON(w, http.StatusBadRequest, map[string]any{"error": "invalid_scope"})
		return
	}
	code := rand.Text()[:8]
	p.mu.Lock()
	p.codes[code] = deviceGrant{challenge: challenge, expires: time.Now().Add(codeLifetimeSeconds * time.Second)}
	p.mu.Unlock()
	p.writeJSON(w, http.StatusOK, map[string]any{"device_code": deviceCodePrefix + code, "user_code": code, "verification_uri": p.URL + "/device", "expires_in": codeLifetimeSeconds, "interval": 1})
}

// handleDevice serves the page where the user enters a device code.
func (p *Provider) handleDevice(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	grant, known := p.codes[r.FormValue("code")]
	if !known {
		http.Error(w, "no such code", http.StatusNotFound)
		return
	}
	grant.entered = true
	p.codes[r.FormValue("code")] = grant
}

// redeemDeviceCode consumes the request's device code and returns "", or returns the OAuth error
// code that explains why the provider issues no token.
func (p *Provider) redeemDeviceCode(r *http.Request) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	code, isDeviceCode := strings.CutPrefix(r.PostFormValue("device_code"), deviceCodePrefix)
	grant, known := p.codes[code]
	switch {
	case r.PostFormValue("grant_type") != deviceGrantType:
		return "unsupported_grant_type"
	case !isDeviceCode || !known || !acceptsVerifier(grant.challenge, r.PostFormValue("code_verifier")):
		return "invalid_grant"
	case time.Now().After(grant.expires):
		return "expired_token"
	case !grant.entered:
		return "authorization_pending"
	case p.behavior.Denied:
		return "access_denied"
	}
	delete(p.codes, code)
	return ""
}

func acceptsVerifier(challenge, verifier string) bool {
	if challenge == "" {
		return verifier == ""
	}
	sum := sha256.Sum256([]byte(verifier))
	return len(verifier) >= minVerifierLength && len(verifier) <= maxVerifierLength && base64.RawURLEncoding.EncodeToString(sum[:]) == challenge
}

func (p *Provider) handleToken(w http.ResponseWriter, r *http.Request) {
	if !p.authenticateClient(w, r) {
		return
	}
	behavior, errorCode := p.currentBehavior(), ""
	if r.PostFormValue("grant_type") == "authorization_code" {
		claims := map[string]any{}
		claims["nonce"], errorCode = p.redeemAuthorizationCode(r)
		maps.Copy(claims, behavior.Claims)
		behavior.Claims = claims
	} else {
		errorCode = p.redeemDeviceCode(r)
	}
	if errorCode != "" {
		p.writeJSON(w, http.StatusBadRequest, map[string]any{"error": errorCode})
		return
	}
	token, err := p.Token(behavior)
	if err != nil {
		p.writeJSON(w, http.StatusInternalServerError, map[string]any{"error": fmt.Sprint(err)})
		return
	}
	p.writeJSON(w, http.StatusOK, map[string]any{"access_token": AccessToken, "token_type": "Bearer", "id_token": token})
}

// handleUserInfo serves the userinfo endpoint. Like some providers, it quotes the request's token
// in errors.
func (p *Provider) handleUserInfo(w http.ResponseWriter, r *http.Request) {
	behavior, given := p.currentBehavior(), r.Header.Get("Authorization")
	switch {
	case behavior.UserInfoDown:
		http.Error(w, "cannot check "+given, http.StatusServiceUnavailable)
	case given != "Bearer "+AccessToken:
		http.Error(w, "invalid token: "+given, http.StatusUnauthorized)
	default:
		claims := map[string]any{"sub": "7"}
		if subject, ok := behavior.Claims["sub"]; ok {
			claims["sub"] = subject
		}
		maps.Copy(claims, behavior.UserInfo)
		p.writeJSON(w, http.StatusOK, claims)
	}
}

// Token returns a signed ID token.
func (p *Provider) Token(a Behavior) (string, error) {
	now := time.Now().Add(a.ClockSkew)
	claims := map[string]any{"iss": p.URL, "aud": ClientID, "sub": "7", "preferred_username": "carol", "iat": now.Unix(), "exp": now.Add(time.Hour).Unix()}
	if a.Expired {
		claims["exp"] = now.Add(-time.Hour).Unix()
	}
	maps.Copy(claims, a.Claims)
	text, err := json.Marshal(claims)
	if err != nil {
		return "", err
	}
	key := p.keys[0]
	if a.Forged {
		key = p.keys[1]
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "1"}}, nil)
	if err != nil {
		return "", err
	}
	signed, err := signer.Sign(text)
	if err != nil {
		return "", err
	}
	return signed.CompactSerialize()
}
