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
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the ID token must be from 1 to %d bytes long, but is %d bytes long", maxTokenBytes, len(raw)).At("id_token", 0)
	}
	// The library checks only the signature. The claims are checked below, for clearer error
	// messages.
	verifier := p.VerifierContext(p.ClientContext(ctx), &oidc.Config{SkipClientIDCheck: true, SkipExpiryCheck: true, SkipIssuerCheck: true})
	token, err := verifier.Verify(ctx, raw)
	if err != nil && strings.Contains(err.Error(), "fetching keys") {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot fetch the signing keys of the identity provider at %s: %s", p.settings.Issuer, SanitizeForTerminal(err.Error())).Hint("try again")
	}
	if err != nil {
		return nil, tokenDeniedError("the ID token has no valid signature from the identity provider at %s: %s", p.settings.Issuer, SanitizeForTerminal(err.Error()))
	}
	claims := map[string]any{}
	if err := token.Claims(&claims); err != nil {
		return nil, tokenDeniedError("cannot parse the ID token: %s", SanitizeForTerminal(err.Error()))
	}
	azp, _ := claims["azp"].(string)
	switch client := p.settings.ClientId; {
	case token.Issuer != p.settings.Issuer:
		return nil, tokenDeniedError("the ID token was issued by %s, but this cluster's identity provider is %s", SanitizeForTerminal(token.Issuer), p.settings.Issuer)
	case !slices.Contains(token.Audience, client):
		return nil, tokenDeniedError("the ID token was issued for %s, but this cluster's client ID is %s", SanitizeForTerminal(strings.Join(token.Audience, ", ")), client)
	case azp != "" && azp != client:
		return nil, tokenDeniedError("the ID token was issued to the client %s, but this cluster's client ID is %s", SanitizeForTerminal(azp), client)
	case token.Subject == "":
		return nil, tokenDeniedError("the ID token has no subject (sub) claim")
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
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, format, args...).Hint("to log in again, run: llmos login")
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
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the identity provider's clock is %s %s this server's clock, so the age of the ID token cannot be verified", skew, side).
			Hint("synchronize both clocks with NTP; until then, administrators can log in with a token")
	}
	switch {
	case age < -allowedClockSkew:
		return tokenDeniedError("the ID token's issue time is %s in the future", -age)
	case age > maxTokenAge:
		return tokenDeniedError("the ID token was issued %s ago; the maximum age is %s", age, maxTokenAge)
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
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the identity provider omitted your groups from the ID token, because you belong to too many groups").
			Hint("configure the identity provider to include only the groups that are assigned to llmos")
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
