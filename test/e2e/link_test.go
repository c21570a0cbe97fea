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
)

// TestConsoleLoginLinkWorksOnlyOnce checks that a single-use link gives a browser without a client
// certificate a viewer session. The session works on every server until the user's access is
// revoked.
func TestConsoleLoginLinkWorksOnlyOnce(t *testing.T) {
	slow(t)
	ctx, c := start(t, 2, 1, "2xA100-40GB")
	said, err := c.Run(ctx, "console", "link")
	if err != nil {
		t.Fatal(err)
	}
	link, _, _ := strings.Cut(said, "\n")
	home, code, found := strings.Cut(link, "/#")
	if !found || !strings.HasPrefix(home, "https://127.0.0.1:") || !strings.Contains(said, "works only on this machine") {
		t.Fatalf("the link is %s", said)
	}
	ca, err := os.ReadFile(filepath.Join(c.ClientDir(), "tls", "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	browser := &http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	cookie := ""
	ask := func(method, url, body string) (int, string, *http.Response) {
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
		return func(got int, said string, _ *http.Response) {
			t.Helper()
			if got != status || !strings.Contains(said, text) {
				t.Errorf("%d %s\nwant %d %s", got, said, status, text)
			}
		}
	}
	want(401, "the request has no credentials")(ask("GET", home+"/api/v1/jobs", ""))
	status, text, resp := ask("POST", home+"/session", `{"code":"`+code+`"}`)
	if status != 204 || len(resp.Cookies()) != 1 {
		t.Fatalf("%d %s", status, text)
	}
	want(403, "this login link has expired or was already used")(ask("POST", home+"/session", `{"code":"`+code+`"}`))
	cookie = resp.Cookies()[0].Name + "=" + resp.Cookies()[0].Value
	for _, s := range c.Servers { // every server accepts a session that another server created
		home = "https://" + s.Addr
		want(200, `"user":"guest"`)(ask("GET", home+"/session", ""))
		want(200, `"read_only":true`)(ask("GET", home+"/session", ""))
		want(200, `"jobs":[`)(ask("GET", home+"/api/v1/jobs", ""))
		want(403, "guest")(ask("POST", home+"/api/v1/jobs", `{"spec": {"name": "x", "roles": [{"name": "worker", "count": 1, "command": ["true"]}]}}`))
	}
	if _, err := c.Run(ctx, "user", "revoke", "guest"); err != nil {
		t.Fatal(err)
	}
	// This server rejects the request, or the leader does if the revocation has not replicated here
	// yet.
	if status, text, _ := ask("GET", home+"/api/v1/jobs", ""); status != 401 && status != 403 || !strings.Contains(text, "access") {
		t.Errorf("a guest who was shut out gets %d %s", status, text)
	}
	if said, err := c.Run(ctx, "console", "link", "--for", "alice"); err == nil || !strings.Contains(err.Error(), "user alice does not exist yet") {
		t.Errorf("somebody new without a role is let in: %s %v", said, err)
	}
	if again, err := c.Run(ctx, "console", "link"); err != nil || !strings.Contains(again, "/#") {
		t.Errorf("after a guest was shut out nobody else is let in: %s %v", again, err)
	}
}
