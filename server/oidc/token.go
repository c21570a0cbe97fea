package oidc

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	maxTokenBytes    = 64 << 10
	maxTokenAge      = 10 * time.Minute // an ID token is issued at login and presented immediately
	allowedClockSkew = 2 * time.Minute  // tolerated between the provider and this server
	maxGroups        = 10_000           // maximum number of groups read from a token
)

// UserInfo describes the user that an ID token identifies.
type UserInfo struct {
	Subject string // permanent ID at the provider
	Name    string // display name; may be empty and is not unique
	Groups  []string
}

// VerifyIDToken verifies an ID token and returns the user. If the ID token has no groups claim and
// accessToken is not empty, the groups come from the userinfo endpoint. now is the server's current
// time.
func (p *Provider) VerifyIDToken(ctx context.Context, raw, accessToken string, now time.Time) (*UserInfo, error) {
	if raw == "" || len(raw) > maxTokenBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "an ID token has at most %d bytes, and this one has %d", maxTokenBytes, len(raw)).At("id_token", 0)
	}
	// The library checks only the signature. The claims are checked below, for clearer error
	// messages.
	verifier := p.VerifierContext(p.ClientContext(ctx), &oidc.Config{SkipClientIDCheck: true, SkipExpiryCheck: true, SkipIssuerCheck: true})
	token, err := verifier.Verify(ctx, raw)
	if err != nil && strings.Contains(err.Error(), "fetching keys") {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the identity provider at %s does not show its keys: %s", p.settings.Issuer, SanitizeForTerminal(err.Error())).Hint("try again")
	}
	if err != nil {
		return nil, tokenDeniedError("the identity provider at %s has not signed the ID token: %s", p.settings.Issuer, SanitizeForTerminal(err.Error()))
	}
	claims := map[string]any{}
	if err := token.Claims(&claims); err != nil {
		return nil, tokenDeniedError("the ID token cannot be read: %s", SanitizeForTerminal(err.Error()))
	}
	azp, _ := claims["azp"].(string)
	switch client := p.settings.ClientId; {
	case token.Issuer != p.settings.Issuer:
		return nil, tokenDeniedError("the ID token is by %s, and people log in here through %s", SanitizeForTerminal(token.Issuer), p.settings.Issuer)
	case !slices.Contains(token.Audience, client) || azp != "" && azp != client:
		return nil, tokenDeniedError("the ID token is for %s, and the provider knows this cluster as %s", SanitizeForTerminal(strings.Join(token.Audience, ", ")), client)
	case token.Subject == "":
		return nil, tokenDeniedError("the ID token does not say whose it is")
	}
	if err := p.checkTokenTimes(token, now); err != nil {
		return nil, err
	}
	if name := p.groupsClaim(); claims[name] == nil {
		if claims[name], err = p.fetchGroupsClaim(ctx, accessToken, token.Subject); err != nil {
			return nil, err
		}
	}
	return p.userFromClaims(token.Subject, claims)
}

func tokenDeniedError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, format, args...).Hint("log in again: llmos login")
}

// checkTokenTimes rejects a token that is expired, too old or issued in the future. If the
// provider's clock is skewed, the error reports the skew as the cause.
func (p *Provider) checkTokenTimes(token *oidc.IDToken, now time.Time) error {
	age := now.Sub(token.IssuedAt).Round(time.Second)
	if age <= maxTokenAge && age >= -allowedClockSkew && now.Before(token.Expiry.Add(allowedClockSkew)) {
		return nil
	}
	if skew := p.clockSkew.Abs().Round(time.Minute); skew > allowedClockSkew { // rounded, because the Date header has only whole seconds
		side := "behind"
		if p.clockSkew > 0 {
			side = "ahead of"
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the identity provider's clock is %s %s this server's, so that it cannot be told whether the login is new", skew, side).
			Hint("let a time server keep both clocks; until then an administrator logs in with a token")
	}
	switch {
	case age < -allowedClockSkew:
		return tokenDeniedError("the ID token will be made in %s only", -age)
	case age > maxTokenAge:
		return tokenDeniedError("the ID token was made %s ago, and serves for %s", age, maxTokenAge)
	}
	return tokenDeniedError("the ID token expired %s ago", now.Sub(token.Expiry).Round(time.Second))
}

func (p *Provider) groupsClaim() string { return cmp.Or(p.settings.GroupsClaim, "groups") }

func (p *Provider) userFromClaims(subject string, claims map[string]any) (*UserInfo, error) {
	out := &UserInfo{Subject: subject}
	for _, name := range []string{cmp.Or(p.settings.NameClaim, "preferred_username"), "email", "name"} {
		if text, _ := claims[name].(string); out.Name == "" {
			out.Name = text
		}
	}
	claim := p.groupsClaim()
	if distributedClaims, _ := claims["_claim_names"].(map[string]any); distributedClaims[claim] != nil && claims[claim] == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the identity provider leaves your groups out of the ID token, because there are too many").
			Hint("at the provider, have the token name only groups that are assigned to llmos")
	}
	switch groups := claims[claim].(type) {
	case string:
		out.Groups = []string{groups}
	case []any:
		for _, g := range groups[:min(len(groups), maxGroups)] {
			if text, ok := g.(string); ok {
				out.Groups = append(out.Groups, text)
			}
		}
	}
	return out, nil
}
