package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const clientGenerator = "openapi-python-client==0.29.1"

// TestGeneratedOpenAPIClientRunsJob generates a Python client from the OpenAPI document. The client
// submits a job, waits for it and reads its metrics.
func TestGeneratedOpenAPIClientRunsJob(t *testing.T) {
	if os.Getenv("LLMOS_TEST_CLIENT") == "" {
		t.Skip("make e2e-client runs this test, because the generator takes a minute to install")
	}
	dir := t.TempDir()
	env := []string{"PYTHONPATH=" + filepath.Join(dir, "packages") + ":" + dir}
	install := runProgram(t, env, "python3", "-m", "pip", "install", "-q", "--disable-pip-version-check", "--root-user-action", "ignore", "--target", filepath.Join(dir, "packages"), clientGenerator)
	if install.code != 0 {
		t.Skip("the generator cannot be installed:", install.stderr)
	}
	c := startCluster(t, 1, 1, "none")
	w := newHTTPAPIClient(t, c, c.Servers[0].Addr)
	_, document := w.do("GET", "/api/openapi.json", "")
	described := filepath.Join(dir, "openapi.json")
	if err := os.WriteFile(described, document, 0o600); err != nil {
		t.Fatal(err)
	}
	if made := runProgram(t, env, "python3", "-m", "openapi_python_client", "generate", "--path", described, "--meta", "none", "--output-path", filepath.Join(dir, "llmos_api")); made.code != 0 {
		t.Fatalf("openapi_python_client generate returned %v, want exit code 0", made)
	}
	ran := runProgram(t, env, "python3", filepath.Join("testdata", "client.py"), w.addr, filepath.Join(c.ClientDir(), "tls"))
	if want := "made-1 JOB_STATE_SUCCEEDED loss [2.5]\n"; ran.stdout != want || ran.code != 0 {
		t.Errorf("the generated client printed %q, want %q\n%s", ran.stdout, want, ran.stderr[max(0, len(ran.stderr)-2000):])
	}
	if !strings.Contains(string(document), `"/api/v1/jobs/{job_id}/series"`) {
		t.Error("the OpenAPI document lacks the path /api/v1/jobs/{job_id}/series")
	}
}
