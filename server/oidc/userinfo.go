package oidc

import (
	"context"
	"fmt"
	"net/http"

	"golang.org/x/oauth2"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// fetchGroupsClaim returns the groups claim from the provider's userinfo endpoint, or nil if the
// endpoint provides none. subject is the subject of the verified ID token.
func (p *Provider) fetchGroupsClaim(ctx context.Context, accessToken, subject string) (any, error) {
	if accessToken == "" || p.UserInfoEndpoint() == "" {
		return nil, nil
	}
	if len(accessToken) > maxTokenBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the access token must be at most %d bytes long, but is %d bytes long", maxTokenBytes, len(accessToken)).At("access_token", 0)
	}
	p.lastStatus = 0
	info, err := p.UserInfo(p.ClientContext(ctx), oauth2.StaticTokenSource(&oauth2.Token{AccessToken: accessToken}))
	claims := map[string]any{}
	if err == nil {
		err = info.Claims(&claims)
	}
	if err != nil {
		return nil, p.userInfoError()
	}
	// The client chooses the access token, so the token may belong to another user (OpenID Connect
	// Core 1.0, section 5.3.2).
	if info.Subject != subject {
		return nil, tokenDeniedError("the access token and the ID token belong to different users")
	}
	return claims[p.groupsClaim()], nil
}

// userInfoError returns the error for a failed userinfo request. It omits the library's error, which
// quotes the response and may therefore contain the access token.
//
// The result is nil if the endpoint rejected the request. Some providers issue access tokens that
// their userinfo endpoint does not accept, and their users log in without groups. A temporary
// failure must fail the login, because a login without groups removes the user's group roles.
func (p *Provider) userInfoError() error {
	cause := fmt.Sprintf("returned an unusable response with status %d", p.lastStatus)
	switch status := p.lastStatus; {
	case status == 0:
		cause = "is unreachable"
	case status/100 == 4 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests:
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot read your groups: the userinfo endpoint of the identity provider at %s %s", p.settings.Issuer, cause).
		Hint("try again, or ask an administrator to add the claim %q to the ID token", p.groupsClaim())
}
