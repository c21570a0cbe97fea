package console

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/sso"
)

const keycloakStartTimeout = 10 * time.Minute

const teamQueues = `queues:
- {name: vision, quota: {gpu: 4}}
- {name: language, quota: {gpu: 2}}
- {name: speech, quota: {"gpu:H100-80GB": 2}}
- {name: guests, quota: {gpu: 0}}
- {name: scratch}
`

// startTeamCluster starts a cluster with teamQueues and one job in each queue. The groups /vision
// and /language are members of their queues. provider is the YAML of the identity provider.
func startTeamCluster(t *testing.T, servers int, provider string) *fixture.Cluster {
	c := fixture.Start(t, rig.Config{Servers: servers, Agents: 1, Devices: "10xH100-80GB"})
	llmos := func(args ...string) string {
		out, err := c.Run(c.Ctx, args...)
		c.Must(err)
		return out
	}
	apply := func(command, text string) {
		file := filepath.Join(t.TempDir(), command+".yaml")
		c.Must(os.WriteFile(file, []byte(text), 0o600))
		llmos(command, "apply", file)
	}
	apply("queue", teamQueues)
	admin, _, _ := strings.Cut(strings.Split(llmos("user", "ls"), "\n")[1], " ")
	apply("access", fmt.Sprintf(`grants:
- {to: [%s], role: admin}
- {to: ["group:/vision"], role: member, queue: vision}
- {to: ["group:/language"], role: member, queue: language}
provider: %s
`, admin, provider))
	for queue, gpus := range map[string]string{"vision": "4", "language": "3", "speech": "1", "guests": "1", "scratch": "1"} {
		llmos("run", "--name", "train-"+queue, "--queue", queue, "--gpus", gpus, "--workdir", "/", "--", "sleep", "infinity")
	}
	return c
}

// startLoadBalancer starts a reverse proxy that sends each request to the next server, and returns
// the proxy's URL. The proxy replaces the Host header and adds no X-Forwarded headers.
func startLoadBalancer(t *testing.T, c *fixture.Cluster) string {
	ca, err := os.ReadFile(filepath.Join(c.ClientDir(), "tls", "ca.crt"))
	c.Must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	var requests atomic.Int64
	proxy := httptest.NewUnstartedServer(&httputil.ReverseProxy{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}},
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "https", Host: c.Servers[int(requests.Add(1))%len(c.Servers)].Addr})
		},
	})
	proxy.Config.ErrorLog = log.New(io.Discard, "", 0) // Chromium aborts its first handshakes with an untrusted certificate
	proxy.StartTLS()
	t.Cleanup(proxy.Close)
	return proxy.URL + "/"
}

func TestWebConsoleSignsInWithSSOAndShowsQuotasAndUsage(t *testing.T) {
	f := findBrowserTools(t)
	t.Parallel()
	p, err := sso.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	c := startTeamCluster(t, 1, fmt.Sprintf("{issuer: %q, client_id: %s, client_secret: %s}", p.URL, sso.ClientID, sso.ClientSecret))
	home := "https://" + c.Servers[0].Addr + "/"
	p.Set(sso.Behavior{RedirectURI: home + "sso/callback", Claims: map[string]any{"groups": []string{"/vision"}}})
	link := startAndReadLink(t, c.Command(context.Background(), "console", "--listen", fixture.FreeAddr(t)))
	f.runBrowserScript(t, "teams", link, "SERVER="+home, "LLMOS="+c.LLMOS(), "LLMOS_CLIENT_DIR="+c.ClientDir())
}

func TestWebConsoleSignsInThroughKeycloak(t *testing.T) {
	archive := os.Getenv("LLMOS_TEST_KEYCLOAK")
	if archive == "" {
		t.Skip("make e2e-sso sets LLMOS_TEST_KEYCLOAK to a Keycloak archive and runs this test")
	}
	f := findBrowserTools(t)
	keycloak := startKeycloak(t, archive)
	c := startTeamCluster(t, 3, fmt.Sprintf("{issuer: %q, client_id: llmos}", keycloak+"/realms/lab"))
	f.runBrowserScript(t, "keycloak", startLoadBalancer(t, c), "KEYCLOAK="+keycloak)
}

// startKeycloak starts Keycloak with the realm in testdata, and returns its URL. The URL's host is
// localhost, so that the browser treats Keycloak and the console as different sites.
func startKeycloak(t *testing.T, archive string) string {
	dir := t.TempDir()
	if out, err := exec.Command("tar", "xzf", archive, "-C", dir, "--strip-components=1").CombinedOutput(); err != nil {
		t.Fatalf("cannot unpack %s: %v\n%s", archive, err, out)
	}
	if err := os.CopyFS(filepath.Join(dir, "data", "import"), os.DirFS("testdata")); err != nil {
		t.Fatal(err)
	}
	// Java resolves the host's name at startup, and the test's network namespace has no DNS.
	hostname, _ := os.Hostname()
	hosts := filepath.Join(dir, "hosts")
	if err := os.WriteFile(hosts, []byte("127.0.0.1 localhost "+hostname+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(fixture.FreeAddr(t))
	base := "http://localhost:" + port
	ctx, stop := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, filepath.Join(dir, "bin", "kc.sh"), "start-dev", "--import-realm", "--http-host", "127.0.0.1", "--http-port", port, "--hostname", base)
	cmd.Env = append(os.Environ(), "KC_BOOTSTRAP_ADMIN_USERNAME=admin", "KC_BOOTSTRAP_ADMIN_PASSWORD=admin", "JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1 -Djdk.net.hosts.file="+hosts)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	t.Cleanup(func() {
		stop()
		_ = cmd.Wait() // reports the kill
	})
	if err != nil {
		t.Fatal(err)
	}
	defer time.AfterFunc(keycloakStartTimeout, stop).Stop()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if strings.Contains(lines.Text(), "Listening on:") {
			go io.Copy(io.Discard, out)
			return base
		}
		t.Log(lines.Text())
	}
	t.Fatalf("Keycloak exited, or did not start within %s", keycloakStartTimeout)
	return ""
}
