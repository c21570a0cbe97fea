package oidc

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/rig/sso"
)

func TestGroupsAreReadFromUserInfoEndpoint(t *testing.T) {
	type claims = map[string]any
	provider, settings := startTestProvider(t)
	vision := claims{"groups": []string{"vision"}}
	const otherUser = "the access token and the ID token belong to different users (hint: to log in again, run: llmos login)"
	for _, c := range []struct {
		name, accessToken, groupsClaim string
		behavior                       sso.Behavior
		want                           string
	}{
		{"ID token without groups", sso.AccessToken, "", sso.Behavior{UserInfo: vision}, "[vision]"},
		{"custom claim", sso.AccessToken, "teams", sso.Behavior{UserInfo: claims{"teams": "eng", "groups": "vision"}}, "[eng]"},
		{"distributed claim", sso.AccessToken, "", sso.Behavior{Claims: claims{"_claim_names": claims{"groups": "a"}, "_claim_sources": claims{"a": claims{}}}, UserInfo: vision}, "[vision]"},
		{"ID token with groups", sso.AccessToken, "", sso.Behavior{Claims: claims{"groups": "eng"}, UserInfo: vision}, "[eng]"},
		{"ID token with an empty list", sso.AccessToken, "", sso.Behavior{Claims: claims{"groups": []string{}}, UserInfo: vision}, "[]"},
		{"no access token", "", "", sso.Behavior{UserInfo: vision}, "[]"},
		{"rejected access token", "other", "", sso.Behavior{UserInfo: vision}, "[]"},
		{"another subject", sso.AccessToken, "", sso.Behavior{UserInfo: claims{"sub": "8", "groups": "admins"}}, otherUser},
		{"no subject", sso.AccessToken, "", sso.Behavior{UserInfo: claims{"sub": nil, "groups": "admins"}}, otherUser},
		{"outage", sso.AccessToken, "", sso.Behavior{UserInfoDown: true},
			`cannot read your groups: the userinfo endpoint of the identity provider at URL returned an unusable response with status 503 (hint: try again, or ask an administrator to add the claim "groups" to the ID token)`},
	} {
		t.Run(c.name, func(t *testing.T) {
			provider.Set(c.behavior)
			settings.GroupsClaim = c.groupsClaim
			found, err := Discover(t.Context(), settings)
			if err != nil {
				t.Fatal(err)
			}
			idToken, err := provider.Token(c.behavior)
			if err != nil {
				t.Fatal(err)
			}
			var got string
			if who, err := found.VerifyIDToken(t.Context(), idToken, c.accessToken, time.Now()); err != nil {
				got = strings.ReplaceAll(err.Error(), provider.URL, "URL")
			} else {
				got = fmt.Sprint(who.Groups)
			}
			if got != c.want {
				t.Errorf("VerifyIDToken() returned the groups or error %s\nwant %s", got, c.want)
			}
		})
	}
}
