// Package sso is a fake OpenID Connect provider for tests. It serves the device flow on loopback
// and can be configured to misbehave.
package sso

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// ClientID and ClientSecret are the cluster's OAuth credentials. Like Google, the provider requires
// the secret in the device flow.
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

	UserInfo     map[string]any // claims that override the userinfo endpoint's defaults
	UserInfoDown bool           // the userinfo endpoint responds with 503
}

// Provider is a running identity provider. Its URL is the issuer.
type Provider struct {
	*httptest.Server
	keys [2]*ecdsa.PrivateKey // the second key is unpublished and signs forged tokens

	mu       sync.Mutex
	behavior Behavior
	codes    map[string]bool // issued codes; true once the user has entered the code
}

// Start starts a provider. The caller must close it.
func Start() (*Provider, error) {
	p := &Provider{codes: map[string]bool{}}
	for i := range p.keys {
		var err error
		if p.keys[i], err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
			return nil, err
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		p.writeJSON(w, http.StatusOK, map[string]any{"issuer": p.URL, "authorization_endpoint": p.URL + "/authorize", "token_endpoint": p.URL + "/token",
			"device_authorization_endpoint": p.URL + "/code", "jwks_uri": p.URL + "/keys", "userinfo_endpoint": p.URL + "/userinfo",
			"id_token_signing_alg_values_supported": []string{"ES256"}})
	})
	mux.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) {
		p.writeJSON(w, http.StatusOK, jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: p.keys[0].Public(), KeyID: "1", Algorithm: "ES256", Use: "sig"}}})
	})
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

// handleCode issues a device code.
func (p *Provider) handleCode(w http.ResponseWriter, r *http.Request) {
	if r.FormValue("client_id") != ClientID {
		p.writeJSON(w, http.StatusUnauthorized, map[string]any{"error": "invalid_client", "error_description": "nobody knows " + r.FormValue("client_id")})
		return
	}
	code := rand.Text()[:8]
	p.mu.Lock()
	p.codes[code] = false
	p.mu.Unlock()
	p.writeJSON(w, http.StatusOK, map[string]any{"device_code": code, "user_code": code, "verification_uri": p.URL + "/device", "expires_in": codeLifetimeSeconds, "interval": 1})
}

// handleDevice serves the page where the user enters a device code.
func (p *Provider) handleDevice(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, known := p.codes[r.FormValue("code")]; !known {
		http.Error(w, "no such code", http.StatusNotFound)
		return
	}
	p.codes[r.FormValue("code")] = true
}

func (p *Provider) handleToken(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	typed := p.codes[r.FormValue("device_code")]
	p.mu.Unlock()
	answer := p.currentBehavior()
	switch {
	case r.PostFormValue("client_secret") != ClientSecret:
		p.writeJSON(w, http.StatusUnauthorized, map[string]any{"error": "invalid_client", "error_description": "the secret is missing"})
		return
	case !typed:
		p.writeJSON(w, http.StatusBadRequest, map[string]any{"error": "authorization_pending"})
		return
	case answer.Denied:
		p.writeJSON(w, http.StatusBadRequest, map[string]any{"error": "access_denied"})
		return
	}
	token, err := p.Token(answer)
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
