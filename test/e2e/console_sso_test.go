package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"llmos/test/harness/rig/sso"
	"llmos/test/harness/wait"
)

// publicConsoleURL is the address at which the test's users open the console. No request goes to it.
const publicConsoleURL = "https://llmos.example.com"

// ssoBrowser makes the console's requests, and sends each request to the next server as a load
// balancer does. The servers share the cookies, because cookies ignore ports.
type ssoBrowser struct {
	t        *testing.T
	c        *testCluster
	client   *http.Client
	requests int
}

// ssoReply has the fields of all responses that the test reads.
type ssoReply struct {
	URL, State, Status, User string
	Enabled                  bool
	UserCode                 string `json:"user_code"`
	ReturnPath               string `json:"return_path"`
	Error                    struct{ Message, Hint string }

	body string
}

func newSSOBrowser(t *testing.T, c *testCluster) *ssoBrowser {
	ca, err := os.ReadFile(filepath.Join(c.ClientDir(), "tls", "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	jar, _ := cookiejar.New(nil) // cannot fail without options
	client := &http.Client{Timeout: wait.Timeout, Jar: jar, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	t.Cleanup(client.CloseIdleConnections)
	return &ssoBrowser{t: t, c: c, client: client}
}

// call sends a GET if fields is nil, and otherwise a POST.
func (b *ssoBrowser) call(path string, fields map[string]string) (reply ssoReply) {
	b.t.Helper()
	b.requests++
	target := "https://" + b.c.Servers[b.requests%len(b.c.Servers)].Addr + path
	var resp *http.Response
	var err error
	if fields == nil {
		resp, err = b.client.Get(target)
	} else {
		body, _ := json.Marshal(fields)
		resp, err = b.client.Post(target, "application/json", strings.NewReader(string(body)))
	}
	if err != nil {
		b.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err == nil {
		err = json.Unmarshal(text, &reply)
	}
	if err != nil {
		b.t.Fatalf("%s returned %q: %v", path, text, err)
	}
	reply.body = string(text)
	return reply
}

func (b *ssoBrowser) start(page string) ssoReply {
	b.t.Helper()
	return b.call("/session/sso/start", map[string]string{"page": publicConsoleURL + page})
}

func (b *ssoBrowser) finish(response map[string]string) ssoReply {
	b.t.Helper()
	return b.call("/session/sso/finish", response)
}

// authorize starts the authorization code flow at page, and returns the provider's response.
func (b *ssoBrowser) authorize(page string) map[string]string {
	b.t.Helper()
	started := b.start(page)
	resp, err := b.client.Get(started.URL)
	if err != nil {
		b.t.Fatalf("cannot open the URL in %s: %v", started.body, err)
	}
	resp.Body.Close()
	callback, err := resp.Location()
	if err != nil {
		b.t.Fatalf("the URL in %s returned status %d, want a redirect", started.body, resp.StatusCode)
	}
	query := callback.Query()
	return map[string]string{"state": query.Get("state"), "code": query.Get("code"), "error": query.Get("error")}
}

// TestConsoleSignsInThroughIdentityProvider checks both OAuth flows and their failures. The steps of
// each sign-in run on different servers.
func TestConsoleSignsInThroughIdentityProvider(t *testing.T) {
	c := startCluster(t, 3, 0, "")
	b := newSSOBrowser(t, c)
	wantError := func(got ssoReply, format string, args ...any) {
		t.Helper()
		if want := fmt.Sprintf(format, args...); got.Error.Message+"; "+got.Error.Hint != want {
			t.Errorf("the server returned %s, want the error %q", got.body, want)
		}
	}
	wantError(b.start("/"), "this cluster has no identity provider configured; ask an administrator to create a sign-in link with: llmos console link")
	p := startOIDCProvider(t, c)
	for i := range c.Servers {
		wait.For(t, "every server to offer single sign-on", func() bool { b.requests = i; return b.call("/session/sso", nil).Enabled })
	}
	mustRun(t, c, "run", "--name", "ours", "--queue", "vision", "--", "true")
	mustRun(t, c, "run", "--name", "theirs", "--queue", "language", "--", "true")
	wantSession := func(got ssoReply, returnPath string) {
		t.Helper()
		if got.Status != "signed_in" || got.ReturnPath != returnPath {
			t.Fatalf("the sign-in returned %s, want a session and the return path %q", got.body, returnPath)
		}
		for range c.Servers {
			if jobs := b.call("/api/v1/jobs", nil).body; !strings.Contains(jobs, "ours-1") || strings.Contains(jobs, "theirs-1") {
				t.Errorf("the job list is %s, want only the job in vision", jobs)
			}
		}
	}

	// A client without a redirect URI uses the device flow.
	member := map[string]any{"groups": []string{"vision"}}
	p.Set(sso.Behavior{Claims: member})
	started := b.start("/queues")
	poll := map[string]string{"state": started.State}
	if got := b.finish(poll); got.Status != "authorization_pending" {
		t.Fatalf("the first poll after %s returned %s, want authorization_pending", started.body, got.body)
	}
	resp, err := b.client.PostForm(started.URL, url.Values{"code": {started.UserCode}})
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	const expired = "this sign-in has expired, or was started in another tab or browser; sign in again, and finish within 10 minutes; the browser must accept cookies from the console"
	wantError(newSSOBrowser(t, c).finish(poll), expired)
	wantSession(b.finish(poll), "")

	// A client with the console's redirect URI uses the authorization code flow.
	const redirectURI = publicConsoleURL + "/sso/callback"
	p.Set(sso.Behavior{RedirectURI: redirectURI, Claims: member})
	b = newSSOBrowser(t, c)
	replaced := b.authorize("/")
	response := b.authorize("/jobs/ours-1?rank=2")
	wantError(b.finish(replaced), expired)
	wantError(b.finish(map[string]string{"state": response["state"], "code": replaced["code"]}), "the identity provider at %s did not complete the sign-in: invalid_grant; sign in again", p.URL)
	wantSession(b.finish(response), "/jobs/ours-1?rank=2")
	wantError(b.finish(response), expired)

	failing := newSSOBrowser(t, c)
	for _, tc := range []struct {
		behavior sso.Behavior
		want     string
	}{
		{sso.Behavior{Denied: true}, "the sign-in was denied on the identity provider's page; sign in again and allow access; if the provider does not offer that, ask an administrator for access to client llmos"},
		{sso.Behavior{Claims: map[string]any{"nonce": "other"}}, "the ID token belongs to another sign-in; sign in again"},
		{sso.Behavior{Claims: map[string]any{"aud": "other"}}, "the ID token was issued for other, but this cluster's client ID is llmos; sign in again"},
		{sso.Behavior{Claims: map[string]any{"sub": "8", "preferred_username": "nora"}},
			"you signed in as nora, but you have no role in this cluster; ask an administrator to add you to your team's group, or to run llmos user role nora member --queue QUEUE; then sign in again"},
	} {
		tc.behavior.RedirectURI = redirectURI
		p.Set(tc.behavior)
		wantError(failing.finish(failing.authorize("/")), "%s", tc.want)
		if got := failing.call("/session", nil); got.User != "" {
			t.Errorf("a failed sign-in created the session %s", got.body)
		}
	}
	audited := regexp.MustCompile(` carol .* Login .*done`)
	wait.For(t, "an audit entry for the login", func() bool { return audited.MatchString(runCLI(t, c, "audit").stdout) })

	p.Set(sso.Behavior{RedirectURI: redirectURI, Claims: member})
	mustRun(t, c, "user", "revoke", "carol")
	wait.For(t, "the session to end", func() bool {
		return b.call("/session", nil).Error.Message == "your access to this cluster has expired or was revoked"
	})
	wantError(b.finish(b.authorize("/")), "the access of carol was revoked; ask ann to restore your access: llmos user role carol member --queue QUEUE")

	p.Close()
	if got := b.start("/"); !strings.HasPrefix(got.Error.Message, "cannot reach the identity provider at "+p.URL) {
		t.Errorf("a sign-in without a provider returned %s, want \"cannot reach the identity provider\"", got.body)
	}
}
