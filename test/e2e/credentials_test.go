package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/transport"
)

// TestCredentialsCanBeListedAndRevoked lists and revokes tokens and logins, logs out, and maps a
// Unix account.
func TestCredentialsCanBeListedAndRevoked(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 0, "none")
	dir := filepath.Join(t.TempDir(), "client")
	asAnn := func(args ...string) commandResult {
		return runProgram(t, []string{"LLMOS_CLIENT_DIR=" + dir}, c.LLMOS(), args...)
	}
	want := func(s commandResult, code int, text string) {
		t.Helper()
		if s.code != code || !strings.Contains(s.stdout+s.stderr, text) {
			t.Fatalf("the command returned %v, want exit code %d and output that contains %q", s, code, text)
		}
	}
	newToken := func(args ...string) string {
		return strings.TrimSpace(mustRun(t, c, append([]string{"token", "create", "--quiet"}, args...)...))
	}
	want(runCLI(t, c, "token", "create", "--role", "user"), 2, "use --for NAME --role member --queue QUEUE")
	want(runCLI(t, c, "token", "create", "--expire-login"), 2, "--for NAME")

	login := newToken("--for", "ann", "--role", "operator", "--queue", "default", "--ttl", "2h", "--expire-login")
	want(asAnn("login", login, "--server", c.ServerAddrs()), 0, "cluster")
	creds, err := transport.LoadCredentials(filepath.Join(dir, "tls"))
	if err != nil || creds.NotAfter().Sub(creds.NotBefore()).Hours() > 4 {
		t.Fatalf("the login certificate is valid for more than 4 hours or cannot be loaded (error: %v), want it to expire with its 2-hour token", err)
	}
	want(asAnn("token", "ls"), 0, "login (current)")
	ci := strings.TrimSpace(asAnn("token", "create", "--quiet", "--for", "ci", "--role", "member", "--queue", "default").stdout)
	withToken := func() commandResult {
		return runProgram(t, []string{"LLMOS_TOKEN=" + ci, "LLMOS_SERVER=" + c.ServerAddrs()}, c.LLMOS(), "ps")
	}
	want(withToken(), 0, "")
	want(asAnn("token", "revoke", ci), 0, "Revoked token")
	want(withToken(), 4, "token")

	want(asAnn("key", "create", "--queue", "default"), 0, "")
	want(asAnn("user", "account", "ann", "ann"), 4, "admin")
	want(runCLI(t, c, "user", "account", "ann", "ann"), 0, "ann has the Unix account ann")
	want(runCLI(t, c, "user", "ls"), 0, "Unix account ann")
	want(runCLI(t, c, "user", "account", "ann", "--remove"), 0, "ann has no Unix account")

	stolen := filepath.Join(t.TempDir(), "copy")
	if err := os.CopyFS(stolen, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(filepath.Join(stolen, "tls", "node.key"), 0o600); err != nil {
		t.Fatal(err)
	}
	want(asAnn("logout"), 0, "Logged out")
	want(asAnn("ps"), 5, "you are not logged in to a cluster")
	want(runProgram(t, []string{"LLMOS_CLIENT_DIR=" + stolen}, c.LLMOS(), "ps"), 4, "certificate")
	want(runCLI(t, c, "logout"), 6, "You are still logged in")

	want(runCLI(t, c, "user", "revoke", "ann"), 0, "--revoke-created")
	want(runCLI(t, c, "user", "revoke", "ann", "--revoke-created"), 0, "Also revoked")
}
