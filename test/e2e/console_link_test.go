package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/wait"
)

// TestConsoleLoginLinkWorksOnlyOnce checks that a single-use link gives a browser without a client
// certificate a viewer session. The session works on every server until the user's access is
// revoked.
func TestConsoleLoginLinkWorksOnlyOnce(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 2, 1, "2xA100-40GB")
	output, err := c.Run(c.Ctx, "console", "link")
	if err != nil {
		t.Fatal(err)
	}
	link, _, _ := strings.Cut(output, "\n")
	home, code, found := strings.Cut(link, "/#")
	if !found || !strings.HasPrefix(home, "https://127.0.0.1:") || !strings.Contains(output, "works only on this machine") {
		t.Fatalf("llmos console link printed %q, want a loopback link with a code and a warning that the link is local", output)
	}
	ca, err := os.ReadFile(filepath.Join(c.ClientDir(), "tls", "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	browser := &http.Client{Timeout: wait.Timeout, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	cookie := ""
	send := func(method, url, body string) (int, string, *http.Response) {
		t.Helper()
		r, err := http.NewRequest(method, url, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Cookie", cookie)
		r.Header.Set("Origin", home)
		resp, err := browser.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(text), resp
	}
	want := func(status int, text string) func(int, string, *http.Response) {
		return func(got int, output string, _ *http.Response) {
			t.Helper()
			if got != status || !strings.Contains(output, text) {
				t.Errorf("the request returned %d %s, want %d and text that contains %q", got, output, status, text)
			}
		}
	}
	want(401, "the request has no credentials")(send("GET", home+"/api/v1/jobs", ""))
	status, text, resp := send("POST", home+"/session", `{"code":"`+code+`"}`)
	if status != 204 || len(resp.Cookies()) != 1 {
		t.Fatalf("POST /session returned %d %s, want 204 and one cookie", status, text)
	}
	want(403, "this login link has expired or was already used")(send("POST", home+"/session", `{"code":"`+code+`"}`))
	cookie = resp.Cookies()[0].Name + "=" + resp.Cookies()[0].Value
	for _, s := range c.Servers { // every server accepts a session that another server created
		home = "https://" + s.Addr
		want(200, `"user":"guest"`)(send("GET", home+"/session", ""))
		want(200, `"read_only":true`)(send("GET", home+"/session", ""))
		want(200, `"jobs":[`)(send("GET", home+"/api/v1/jobs", ""))
		want(403, "guest")(send("POST", home+"/api/v1/jobs", `{"spec": {"name": "x", "roles": [{"name": "worker", "count": 1, "command": ["true"]}]}}`))
	}
	if _, err := c.Run(c.Ctx, "user", "revoke", "guest"); err != nil {
		t.Fatal(err)
	}
	// This server rejects the request, or the leader does if the revocation has not replicated here
	// yet.
	if status, text, _ := send("GET", home+"/api/v1/jobs", ""); status != 401 && status != 403 || !strings.Contains(text, "access") {
		t.Errorf("GET /api/v1/jobs as a revoked guest returned %d %s, want 401 or 403 and an error about access", status, text)
	}
	if output, err := c.Run(c.Ctx, "console", "link", "--for", "alice"); err == nil || !strings.Contains(err.Error(), "user alice does not exist yet") {
		t.Errorf("llmos console link for an unknown user returned %q, %v; want an error that the user does not exist", output, err)
	}
	if again, err := c.Run(c.Ctx, "console", "link"); err != nil || !strings.Contains(again, "/#") {
		t.Errorf("llmos console link after the guest was revoked returned %q, %v; want a new link", again, err)
	}
}
