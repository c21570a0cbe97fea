package e2e

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"maps"
	"math/big"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/server/audit"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// auditLines returns the entries that llmos audit prints for the given flags.
func auditLines(t *testing.T, c *testCluster, flags ...string) (lines []audit.Line) {
	t.Helper()
	for text := range strings.Lines(mustRun(t, c, append([]string{"audit", "--json"}, flags...)...)) {
		var l audit.Line
		if err := json.Unmarshal([]byte(text), &l); err != nil {
			t.Fatal(err)
		}
		lines = append(lines, l)
	}
	return lines
}

// requestWithHeader sends an HTTP request with one header to the first server, and returns the
// status.
func requestWithHeader(t *testing.T, c *testCluster, path, header, value string) (statusCode int) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+c.Servers[0].Addr+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set(header, value)
	resp, err := (&http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode
}

func TestAuditRecordsEachArtifactPullOnce(t *testing.T) {
	c := startCluster(t, 1, 1, "none")
	file := filepath.Join(t.TempDir(), "job.yaml")
	job := "name: make\ncommand: [sh, -c, 'head -c 20000000 /dev/urandom > model.bin']\noutputs: [{path: model.bin, artifact: model}]\n"
	if err := os.WriteFile(file, []byte(job), 0o600); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "run", "--wait", file)
	token := strings.TrimSpace(mustRun(t, c, "token", "create", "--for", "ci", "--role", "admin", "--ttl", "90d", "--quiet"))
	mustRun(t, c, "data", "pull", "model", t.TempDir())
	mustRun(t, c, "data", "pull", "model", t.TempDir())
	if status := requestWithHeader(t, c, "/api/v1/jobs/make/outputs/model", "Authorization", "Bearer "+token); status != http.StatusOK {
		t.Fatalf("the download of the job's output returned status %d, want 200", status)
	}
	lines := auditLines(t, c, "--method", "ReadContent")
	if len(lines) != 3 || lines[0].Actor != lines[1].Actor || lines[0].Actor == lines[2].Actor || lines[0].Object != "model@1" || lines[2].Object != "model@1" {
		t.Errorf("llmos audit listed %+v, want two pulls by the CLI and one over HTTP", lines)
	}
}

func TestAuditRecordsFailedAuthentication(t *testing.T) {
	c := startCluster(t, 1, 0, "none")
	server, dave := c.Servers[0], filepath.Join(t.TempDir(), "dave")
	token := strings.TrimSpace(mustRun(t, c, "token", "create", "--for", "dave", "--role", "viewer", "--queue", "/", "--quiet"))
	mustRun(t, c, "login", token, "--server", server.Addr, "--client-dir", dave)
	mustRun(t, c, "user", "revoke", "dave")
	checkRejected(t, c, "revoked", "ps", "--client-dir", dave)
	if runCLI(t, c, "login", token, "--server", server.Addr, "--client-dir", t.TempDir()).code == 0 {
		t.Fatal("llmos login with a used token succeeded, want a failure")
	}
	for header, value := range map[string]string{"Authorization": "Bearer " + token, "Cookie": "__Host-llmos=hunter2", "Accept": "*/*"} {
		if status := requestWithHeader(t, c, "/api/v1/jobs", header, value); status != http.StatusUnauthorized {
			t.Fatalf("GET /api/v1/jobs with only the header %s returned status %d, want 401", header, status)
		}
	}
	presentSelfSignedCertificate(t, server.Addr)

	server.Stop(wait.Timeout) // a server writes its counts every minute, and when it stops
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitLeader(c.Ctx); err != nil {
		t.Fatal(err)
	}
	got := map[string]bool{}
	for _, l := range auditLines(t, c) {
		if l.AuthFailure != "" && l.Method != "GetStatus" { // the CLI requests the status to diagnose an error
			got[l.Method+" "+l.AuthFailure] = true
		}
	}
	if want := map[string]bool{"ListJobs revoked": true, "Join token": true, "HTTP token": true, "HTTP cookie": true, "TLS certificate": true}; !maps.Equal(got, want) {
		t.Errorf("llmos audit listed the authentication failures %v, want %v", got, want)
	}
	if text := mustRun(t, c, "audit", "--json"); strings.Contains(text, token) || strings.Contains(text, "hunter2") {
		t.Errorf("llmos audit printed a token or a cookie, want no credentials:\n%s", text)
	}
}

// presentSelfSignedCertificate connects to addr and waits until the server rejects the handshake.
func presentSelfSignedCertificate(t *testing.T, addr string) {
	t.Helper()
	key, template := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{transport.ProtoGRPC},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
		}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Read(make([]byte, 1)); err == nil {
		t.Fatal("the server accepted a self-signed certificate, want a failed handshake")
	}
	_, _ = io.Copy(io.Discard, conn.NetConn()) // the server records the failure before it closes
}
