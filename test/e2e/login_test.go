package e2e

import (
	"bufio"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"llmos/cmd/llmos/credentials"
	"llmos/test/rig"
	"llmos/test/rig/sso"
	"llmos/transport"
)

var asksForCode = regexp.MustCompile(`open (\S+) in any browser and enter this code`)

// browse runs llmos login and acts as the user, who opens the printed URL and enters the device
// code.
func browse(t *testing.T, c *rig.Cluster, args ...string) said {
	t.Helper()
	cmd := c.Command(t.Context(), append([]string{"login"}, args...)...)
	var out strings.Builder
	cmd.Stdout = &out
	pipe, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var errs strings.Builder
	page := ""
	for lines := bufio.NewScanner(io.TeeReader(pipe, &errs)); lines.Scan(); {
		line := strings.TrimSpace(lines.Text())
		if found := asksForCode.FindStringSubmatch(line); found != nil {
			page = found[1]
		} else if page != "" && line != "" {
			resp, err := http.PostForm(page, url.Values{"code": {line}})
			if err != nil || resp.StatusCode != http.StatusOK {
				t.Errorf("the page does not take the code %q: %v", line, err)
			} else {
				resp.Body.Close()
			}
			page = ""
		}
	}
	_ = cmd.Wait() // the exit code is returned to the caller
	return said{out: out.String(), err: errs.String(), code: cmd.ProcessState.ExitCode()}
}

// provided starts a fake OIDC provider and configures the cluster to accept its logins.
func provided(t *testing.T, c *rig.Cluster) *sso.Provider {
	t.Helper()
	p, err := sso.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	file := filepath.Join(t.TempDir(), "access.yaml")
	policy := "grants:\n- {to: [ann], role: admin}\n- {to: ['group:vision'], role: member, queue: vision}\nprovider:\n  issuer: " + p.URL + "\n  client_id: llmos\n  client_secret: " + sso.ClientSecret + "\n"
	if err := os.WriteFile(file, []byte(policy), 0o600); err != nil {
		t.Fatal(err)
	}
	queues := filepath.Join(t.TempDir(), "queues.yaml")
	if err := os.WriteFile(queues, []byte("queues:\n- name: vision\n- name: language\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	did(t, c, "queue", "apply", queues)
	me, _, _ := strings.Cut(strings.Split(did(t, c, "user", "ls"), "\n")[1], " ")
	did(t, c, "user", "role", me, "--name", "ann")
	if dry := llmos(t, c, "access", "apply", file, "--dry-run"); !strings.Contains(dry.err, `warning: no member of group "vision" has logged in yet`) {
		t.Errorf("a dry run says nothing of a group that nobody has seen: %s%s", dry.out, dry.err)
	}
	if out := did(t, c, "access", "apply", file); !strings.Contains(out, "users log in through "+p.URL) {
		t.Errorf("the policy was applied with %q", out)
	}
	changed := jobFile(t, strings.Replace(policy, "client_id: llmos", "client_id: other", 1))
	if out, want := did(t, c, "access", "apply", changed, "--dry-run"), "provider.client_id changes from llmos to other\n"; out != want {
		t.Errorf("llmos access apply --dry-run printed %q, want %q", out, want)
	}
	return p
}

// entrance returns the login address that llmos status prints.
func entrance(t *testing.T, c *rig.Cluster) string {
	t.Helper()
	_, address, found := strings.Cut(did(t, c, "status"), "if the cluster uses single sign-on, log in with: llmos login ")
	if !found {
		t.Fatal("the status does not say how people enter")
	}
	return strings.TrimSpace(address)
}

// TestOIDCLoginGrantsRolesFromGroups checks that a user who logs in through the OIDC provider has
// the roles of their groups until their access is revoked.
func TestOIDCLoginGrantsRolesFromGroups(t *testing.T) {
	ctx, c := start(t, 3, 1, "1xH100-80GB")
	address := entrance(t, c)
	leader, err := c.Leader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Servers {
		if s != leader { // a follower must also accept logins
			address = s.Addr + address[strings.IndexByte(address, '#'):]
		}
	}
	if s := browse(t, c, address, "--client-dir", filepath.Join(t.TempDir(), "early")); !strings.Contains(s.err, "this cluster has no identity provider configured, so login requires a token") {
		t.Errorf("without a provider: %s", s.err)
	}
	p := provided(t, c)
	p.Set(sso.Behavior{UserInfo: map[string]any{"groups": []string{"vision"}}}) // the ID token has no groups
	carol := filepath.Join(t.TempDir(), "carol")
	if s := browse(t, c, address, "--client-dir", carol); s.code != 0 || !strings.Contains(s.out, "logged in as carol to cluster ") || !strings.Contains(s.out, "; roles: member in vision\n") {
		t.Fatalf("logged in: %s%s", s.out, s.err)
	}
	did(t, c, "run", "--queue", "vision", "--client-dir", carol, "--", "true")
	refuses(t, c, "carol is not allowed to submit jobs: this requires the role member in queue language", "run", "--queue", "language", "--client-dir", carol, "--", "true")
	refuses(t, c, "cannot create a token for carol, who logs in through the identity provider", "token", "create", "--for", "carol")
	lasts(t, c, carol)
	audited := regexp.MustCompile(`(?s) ann .* SetAccess .* carol .* Login .*done`)
	waitFor(t, "the audit log to tell of the policy and the login", func() bool { return audited.MatchString(llmos(t, c, "audit").out) })

	// A second login maps to the same user, with the roles from the provider's current groups.
	p.Set(sso.Behavior{Claims: map[string]any{"preferred_username": "caroline\x1b[31m"}})
	if s := browse(t, c, "--client-dir", carol); s.code != 0 || !strings.Contains(s.out, "logged in as carol to cluster ") || !strings.Contains(s.out, "; roles: none\n") {
		t.Fatalf("logged in again: %s%s", s.out, s.err)
	}
	if out := did(t, c, "whoami", "--client-dir", carol); !strings.Contains(out, "user:     carol\n") || !strings.Contains(out, "roles:    none\n") {
		t.Errorf("llmos whoami printed %q, want the user carol without roles", out)
	}
	refuses(t, c, "carol is not allowed to submit jobs", "run", "--queue", "vision", "--client-dir", carol, "--", "true")
	refuses(t, c, "contains long-lived credentials from a token", "login", address)

	did(t, c, "user", "revoke", "carol")
	refuses(t, c, "the access of carol was revoked", "ps", "--client-dir", carol)
	if s := browse(t, c, address, "--client-dir", carol); s.code != 4 || !strings.Contains(s.err, "the access of carol was revoked") {
		t.Errorf("who was shut out logs in: %s%s", s.out, s.err)
	}
}

// lasts checks that a login certificate expires after twelve hours, even if it is renewed.
func lasts(t *testing.T, c *rig.Cluster, folder string) {
	t.Helper()
	creds, err := transport.LoadCredentials(filepath.Join(folder, "tls"))
	if err != nil {
		t.Fatal(err)
	}
	ends := creds.NotAfter()
	if left := time.Until(ends); left > 12*time.Hour || left < 11*time.Hour {
		t.Errorf("the certificate lives for %s", left)
	}
	csr, err := creds.CSR()
	if err != nil {
		t.Fatal(err)
	}
	der, err := credentials.RequestRenewal(t.Context(), creds, []string{c.Servers[0].Addr}, csr)
	if err == nil {
		err = creds.ReplaceCertificates(der)
	}
	if err != nil || creds.NotAfter().After(ends.Add(time.Second)) {
		t.Errorf("renewed it lives until %s and not %s: %v", creds.NotAfter(), ends, err)
	}
}

// TestOIDCLoginFailureReportsCause checks that each kind of failed login prints a clear error and
// does not create a client directory.
func TestOIDCLoginFailureReportsCause(t *testing.T) {
	slow(t)
	_, c := start(t, 1, 0, "")
	p := provided(t, c)
	address := entrance(t, c)
	folder := filepath.Join(t.TempDir(), "carol")
	for _, r := range []struct {
		answer sso.Behavior
		want   string
	}{
		{sso.Behavior{Claims: map[string]any{"aud": "wiki"}}, "llmos: the ID token was issued for wiki, but this cluster's client ID is llmos"},
		{sso.Behavior{Forged: true}, "llmos: the ID token has no valid signature from the identity provider at " + p.URL},
		{sso.Behavior{Expired: true}, "llmos: the ID token expired 1h0m"},
		{sso.Behavior{ClockSkew: time.Hour}, "llmos: the identity provider's clock is 1h0m0s ahead of this server's"},
		{sso.Behavior{Denied: true}, "llmos: the login was denied on the identity provider's page\nhint: to try again, run: llmos login"},
	} {
		p.Set(r.answer)
		if s := browse(t, c, address, "--client-dir", folder); s.code == 0 || !strings.Contains(s.err, r.want) {
			t.Errorf("exit %d, said\n%swant\n%s", s.code, s.err, r.want)
		}
	}
	other := address[:len(address)-4] + "aaaa"
	if s := browse(t, c, other, "--client-dir", folder); s.code != 4 || !strings.Contains(s.err, "does not match the fingerprint in the address") {
		t.Errorf("another cluster: exit %d, %s", s.code, s.err)
	}
	refuses(t, c, "invalid cluster fingerprint", "login", "127.0.0.1:1#short", "--client-dir", folder)
	p.Close()
	if s := browse(t, c, address, "--client-dir", folder); s.code != 5 || !strings.Contains(s.err, "llmos: cannot reach the identity provider at "+p.URL) {
		t.Errorf("without the provider: exit %d, %s", s.code, s.err)
	}
	if _, err := os.Stat(folder); err == nil {
		t.Error("a refused login has left a folder")
	}
	did(t, c, "ps") // users with token credentials do not need the provider
}

// TestOIDCLoginWorksWithoutPKCE checks that the CLI sends no PKCE parameters to a provider that
// does not support PKCE. In the other tests, the provider requires PKCE.
func TestOIDCLoginWorksWithoutPKCE(t *testing.T) {
	slow(t)
	_, c := start(t, 1, 1, "none")
	provided(t, c).Set(sso.Behavior{NoPKCE: true, Claims: map[string]any{"groups": []string{"vision"}}})
	if s := browse(t, c, entrance(t, c), "--client-dir", filepath.Join(t.TempDir(), "carol")); s.code != 0 {
		t.Fatalf("login failed: %s%s", s.out, s.err)
	}
}
