package oidc

import (
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig/sso"
)

func startTestProvider(t *testing.T) (*sso.Provider, *pb.IdentityProvider) {
	t.Helper()
	p, err := sso.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p, &pb.IdentityProvider{Issuer: p.URL, ClientId: sso.ClientID}
}

// TestIDTokenIsVerifiedAndClaimsAreExtracted checks the claims of valid ID tokens and the full
// error message for invalid ones. In the expected text, URL stands for the provider's address.
func TestIDTokenIsVerifiedAndClaimsAreExtracted(t *testing.T) {
	sso1, settings := startTestProvider(t)
	for _, c := range []struct {
		what   string
		answer sso.Behavior
		want   string
	}{
		{"all is well", sso.Behavior{Claims: map[string]any{"groups": []string{"vision", "eng"}}}, "7 carol [vision eng]"},
		{"one group, and an e-mail address for a name", sso.Behavior{Claims: map[string]any{"groups": "vision", "preferred_username": "", "email": "c@example.org"}}, "7 c@example.org [vision]"},
		{"clocks that differ a little", sso.Behavior{ClockSkew: time.Minute}, "7 carol []"},
		{"another issuer", sso.Behavior{Claims: map[string]any{"iss": "https://evil.example.org"}},
			"the ID token was issued by https://evil.example.org, but this cluster's identity provider is URL (hint: to log in again, run: llmos login)"},
		{"another audience", sso.Behavior{Claims: map[string]any{"aud": []string{"wiki", "mail"}}},
			"the ID token was issued for wiki, mail, but this cluster's client ID is llmos (hint: to log in again, run: llmos login)"},
		{"given to another program", sso.Behavior{Claims: map[string]any{"azp": "wiki"}},
			"the ID token was issued to the client wiki, but this cluster's client ID is llmos (hint: to log in again, run: llmos login)"},
		{"nobody", sso.Behavior{Claims: map[string]any{"sub": ""}}, "the ID token has no subject (sub) claim (hint: to log in again, run: llmos login)"},
		{"another key", sso.Behavior{Forged: true},
			"the ID token has no valid signature from the identity provider at URL: failed to verify signature: failed to verify id token signature (hint: to log in again, run: llmos login)"},
		{"expired", sso.Behavior{Expired: true}, "the ID token expired 1h0m0s ago (hint: to log in again, run: llmos login)"},
		{"too many groups", sso.Behavior{Claims: map[string]any{"_claim_names": map[string]string{"groups": "src1"}, "_claim_sources": map[string]any{"src1": map[string]string{"endpoint": "https://example.org"}}}},
			"the identity provider omitted your groups from the ID token, because you belong to too many groups (hint: configure the identity provider to include only the groups that are assigned to llmos)"},
	} {
		t.Run(c.what, func(t *testing.T) {
			found, err := Discover(t.Context(), settings)
			if err != nil {
				t.Fatal(err)
			}
			raw, err := sso1.Token(c.answer)
			if err != nil {
				t.Fatal(err)
			}
			got := ""
			if who, err := found.VerifyIDToken(t.Context(), raw, "", time.Now().Truncate(time.Second)); err != nil {
				got = strings.ReplaceAll(err.Error(), sso1.URL, "URL")
			} else {
				got = strings.Join([]string{who.Subject, who.Name, "[" + strings.Join(who.Groups, " ") + "]"}, " ")
			}
			if got != c.want {
				t.Errorf("VerifyIDToken() =\n%s\nwant\n%s", got, c.want)
			}
		})
	}
}

// TestStaleOrFutureIDTokenIsRejected checks that an ID token is accepted only for a short time
// after it is issued, and that the error points out clock skew.
func TestStaleOrFutureIDTokenIsRejected(t *testing.T) {
	p, settings := startTestProvider(t)
	for _, c := range []struct {
		clock, later time.Duration
		want         string
	}{
		{0, 11 * time.Minute, "the ID token was issued 11m0s ago; the maximum age is 10m0s"},
		{0, -time.Hour, "the ID token's issue time is 1h0m0s in the future"},
		{-time.Hour, 0, "the identity provider's clock is 1h0m0s behind this server's clock, so the age of the ID token cannot be verified"},
		{time.Hour, 0, "the identity provider's clock is 1h0m0s ahead of this server's clock, so the age of the ID token cannot be verified"},
	} {
		p.Set(sso.Behavior{ClockSkew: c.clock})
		found, err := Discover(t.Context(), settings)
		if err != nil {
			t.Fatal(err)
		}
		made := time.Now().Truncate(time.Second)
		raw, err := p.Token(sso.Behavior{ClockSkew: c.clock, Claims: map[string]any{"iat": made.Add(c.clock).Unix()}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := found.VerifyIDToken(t.Context(), raw, "", made.Add(c.later)); err == nil || !strings.HasPrefix(err.Error(), c.want+" (hint: ") {
			t.Errorf("VerifyIDToken() with clock skew %s, %s after issuance, returned %v, want %s", c.clock, c.later, err, c.want)
		}
	}
}

// TestDiscoverReportsMisconfiguredProvider checks that a wrong issuer or an unreachable provider is
// reported before a user tries to log in.
func TestDiscoverReportsMisconfiguredProvider(t *testing.T) {
	p, settings := startTestProvider(t)
	down, _ := startTestProvider(t)
	down.Close()
	var errorTexts []string
	for _, issuer := range []string{p.URL + "/", p.URL + "/nothing", down.URL} {
		settings.Issuer = issuer
		_, err := Discover(t.Context(), settings)
		if err == nil {
			t.Fatalf("Discover(%s) succeeded, want an error", issuer)
		}
		errorTexts = append(errorTexts, strings.NewReplacer(p.URL, "URL", down.URL, "DOWN", strings.TrimPrefix(down.URL, "http://"), "DOWN").Replace(err.Error()))
	}
	if want := []string{
		"the identity provider at URL/ reports a different issuer URL, URL (hint: ask an administrator to set provider.issuer in the access policy to the provider's exact issuer URL; to see the policy, run: llmos access show)",
		"the identity provider at URL/nothing returned an invalid OIDC discovery response: 404 Not Found: 404 page not found (hint: try again; while the identity provider is down, administrators can log in with a token)",
		`cannot reach the identity provider at DOWN: Get "DOWN/.well-known/openid-configuration": dial tcp DOWN: connect: connection refused (hint: try again; while the identity provider is down, administrators can log in with a token)`,
	}; !slices.Equal(errorTexts, want) {
		t.Errorf("Discover() errors =\n%s\nwant\n%s", strings.Join(errorTexts, "\n"), strings.Join(want, "\n"))
	}
	if err := ValidateCAPEM("/etc/ssl/lab.pem"); err == nil || !strings.HasPrefix(err.Error(), "provider.ca: the value contains no PEM certificate") {
		t.Errorf("ValidateCAPEM() of a file name = %v, want a \"no PEM certificate\" error", err)
	}
}
