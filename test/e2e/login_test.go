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
	"llmos/test/harness/rig/sso"
	"llmos/test/harness/wait"
	"llmos/transport"
)

var deviceCodePrompt = regexp.MustCompile(`open (\S+) in any browser and enter this code`)

// loginWithBrowser runs llmos login and acts as the user, who opens the printed URL and enters the
// device code.
func loginWithBrowser(t *testing.T, c *testCluster, args ...string) commandResult {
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
		if found := deviceCodePrompt.FindStringSubmatch(line); found != nil {
			page = found[1]
		} else if page != "" && line != "" {
			resp, err := http.PostForm(page, url.Values{"code": {line}})
			if err != nil || resp.StatusCode != http.StatusOK {
				t.Errorf("the provider's page did not accept the device code %q (error: %v), want status 200", line, err)
			} else {
				resp.Body.Close()
			}
			page = ""
		}
	}
	_ = cmd.Wait() // the exit code is returned to the caller
	return commandResult{stdout: out.String(), stderr: errs.String(), code: cmd.ProcessState.ExitCode()}
}

// startOIDCProvider starts a fake OIDC provider and configures the cluster to accept its logins.
func startOIDCProvider(t *testing.T, c *testCluster) *sso.Provider {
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
	mustRun(t, c, "queue", "apply", queues)
	me, _, _ := strings.Cut(strings.Split(mustRun(t, c, "user", "ls"), "\n")[1], " ")
	mustRun(t, c, "user", "role", me, "--name", "ann")
	if dry := runCLI(t, c, "access", "apply", file, "--dry-run"); !strings.Contains(dry.stderr, `warning: no member of group "vision" has logged in yet`) {
		t.Errorf("llmos access apply --dry-run returned %v, want a warning about a group without known members", dry)
	}
	if out := mustRun(t, c, "access", "apply", file); !strings.Contains(out, "users log in through "+p.URL) {
		t.Errorf("llmos access apply printed %q, want the provider's URL", out)
	}
	changed := writeJobFile(t, strings.Replace(policy, "client_id: llmos", "client_id: other", 1))
	if out, want := mustRun(t, c, "access", "apply", changed, "--dry-run"), "provider.client_id changes from llmos to other\n"; out != want {
		t.Errorf("llmos access apply --dry-run printed %q, want %q", out, want)
	}
	return p
}

// loginAddress returns the login address that llmos status prints.
func loginAddress(t *testing.T, c *testCluster) string {
	t.Helper()
	_, address, found := strings.Cut(mustRun(t, c, "status"), "if the cluster uses single sign-on, log in with: llmos login ")
	if !found {
		t.Fatal("llmos status printed no login address, want one")
	}
	return strings.TrimSpace(address)
}

// TestOIDCLoginGrantsRolesFromGroups checks that a user who logs in through the OIDC provider has
// the roles of their groups until their access is revoked.
func TestOIDCLoginGrantsRolesFromGroups(t *testing.T) {
	c := startCluster(t, 3, 1, "1xH100-80GB")
	address := loginAddress(t, c)
	leader, err := c.Leader(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Servers {
		if s != leader { // a follower must also accept logins
			address = s.Addr + address[strings.IndexByte(address, '#'):]
		}
	}
	if s := loginWithBrowser(t, c, address, "--client-dir", filepath.Join(t.TempDir(), "early")); !strings.Contains(s.stderr, "this cluster has no identity provider configured, so login requires a token") {
		t.Errorf("llmos login without a provider returned %v, want \"no identity provider configured\"", s)
	}
	p := startOIDCProvider(t, c)
	p.Set(sso.Behavior{UserInfo: map[string]any{"groups": []string{"vision"}}}) // the ID token has no groups
	carol := filepath.Join(t.TempDir(), "carol")
	if s := loginWithBrowser(t, c, address, "--client-dir", carol); s.code != 0 || !strings.Contains(s.stdout, "logged in as carol to cluster ") || !strings.Contains(s.stdout, "; roles: member in vision\n") {
		t.Fatalf("llmos login returned %v, want a login as carol with the role member in vision", s)
	}
	mustRun(t, c, "run", "--queue", "vision", "--client-dir", carol, "--", "true")
	checkRejected(t, c, "carol is not allowed to submit jobs: this requires the role member in queue language", "run", "--queue", "language", "--client-dir", carol, "--", "true")
	checkRejected(t, c, "cannot create a token for carol, who logs in through the identity provider", "token", "create", "--for", "carol")
	checkLoginExpiresDespiteRenewal(t, c, carol)
	audited := regexp.MustCompile(`(?s) ann .* SetAccess .* carol .* Login .*done`)
	wait.For(t, "audit entries for the policy and the login", func() bool { return audited.MatchString(runCLI(t, c, "audit").stdout) })

	// A second login maps to the same user, with the roles from the provider's current groups.
	p.Set(sso.Behavior{Claims: map[string]any{"preferred_username": "caroline\x1b[31m"}})
	if s := loginWithBrowser(t, c, "--client-dir", carol); s.code != 0 || !strings.Contains(s.stdout, "logged in as carol to cluster ") || !strings.Contains(s.stdout, "; roles: none\n") {
		t.Fatalf("the second llmos login returned %v, want a login as carol without roles", s)
	}
	if out := mustRun(t, c, "whoami", "--client-dir", carol); !strings.Contains(out, "user:     carol\n") || !strings.Contains(out, "roles:    none\n") {
		t.Errorf("llmos whoami printed %q, want the user carol without roles", out)
	}
	checkRejected(t, c, "carol is not allowed to submit jobs", "run", "--queue", "vision", "--client-dir", carol, "--", "true")
	checkRejected(t, c, "contains long-lived credentials from a token", "login", address)

	mustRun(t, c, "user", "revoke", "carol")
	checkRejected(t, c, "the access of carol was revoked", "ps", "--client-dir", carol)
	if s := loginWithBrowser(t, c, address, "--client-dir", carol); s.code != 4 || !strings.Contains(s.stderr, "the access of carol was revoked") {
		t.Errorf("llmos login of a revoked user returned %v, want exit code 4 and \"was revoked\"", s)
	}
}

// checkLoginExpiresDespiteRenewal checks that a login certificate expires after twelve hours, even if it is
// renewed.
func checkLoginExpiresDespiteRenewal(t *testing.T, c *testCluster, clientDir string) {
	t.Helper()
	creds, err := transport.LoadCredentials(filepath.Join(clientDir, "tls"))
	if err != nil {
		t.Fatal(err)
	}
	ends := creds.NotAfter()
	if left := time.Until(ends); left > 12*time.Hour || left < 11*time.Hour {
		t.Errorf("the login certificate expires in %s, want 11 to 12 hours", left)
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
		t.Errorf("the renewed certificate expires at %s, want %s as before (error: %v)", creds.NotAfter(), ends, err)
	}
}

// TestOIDCLoginFailureReportsCause checks that each kind of failed login prints a clear error and
// does not create a client directory.
func TestOIDCLoginFailureReportsCause(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 0, "")
	p := startOIDCProvider(t, c)
	address := loginAddress(t, c)
	clientDir := filepath.Join(t.TempDir(), "carol")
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
		if s := loginWithBrowser(t, c, address, "--client-dir", clientDir); s.code == 0 || !strings.Contains(s.stderr, r.want) {
			t.Errorf("llmos login returned %v, want a failure with %q", s, r.want)
		}
	}
	other := address[:len(address)-4] + "aaaa"
	if s := loginWithBrowser(t, c, other, "--client-dir", clientDir); s.code != 4 || !strings.Contains(s.stderr, "does not match the fingerprint in the address") {
		t.Errorf("llmos login with a wrong fingerprint returned %v, want exit code 4 and \"does not match the fingerprint\"", s)
	}
	checkRejected(t, c, "invalid cluster fingerprint", "login", "127.0.0.1:1#short", "--client-dir", clientDir)
	p.Close()
	if s := loginWithBrowser(t, c, address, "--client-dir", clientDir); s.code != 5 || !strings.Contains(s.stderr, "llmos: cannot reach the identity provider at "+p.URL) {
		t.Errorf("llmos login with a stopped provider returned %v, want exit code 5 and \"cannot reach the identity provider\"", s)
	}
	if _, err := os.Stat(clientDir); err == nil {
		t.Error("the client directory exists after only failed logins, want no directory")
	}
	mustRun(t, c, "ps") // users with token credentials do not need the provider
}

// TestOIDCLoginWorksWithoutPKCE checks that the CLI sends no PKCE parameters to a provider that
// does not support PKCE. In the other tests, the provider requires PKCE.
func TestOIDCLoginWorksWithoutPKCE(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	startOIDCProvider(t, c).Set(sso.Behavior{NoPKCE: true, Claims: map[string]any{"groups": []string{"vision"}}})
	if s := loginWithBrowser(t, c, loginAddress(t, c), "--client-dir", filepath.Join(t.TempDir(), "carol")); s.code != 0 {
		t.Fatalf("llmos login returned %v, want exit code 0", s)
	}
}
