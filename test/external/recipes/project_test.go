package recipes

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/manual"
)

const (
	gatewayAddr    = "127.0.0.1:7380" // the address in the page's commands
	pageVirtualEnv = "/opt/venv"
	clusterTimeout = 15 * time.Minute
)

// project is a cluster, and a directory with the files of the page.
type project struct {
	*fixture.Cluster
	dir      string
	path     string            // the PATH setting of the page's commands
	commands map[string]string // the page's shell blocks, by their test attribute
}

// findVirtualEnv returns the virtual environment that a make target has installed, or skips the test.
func findVirtualEnv(t *testing.T, variable, target string) string {
	dir := os.Getenv(variable)
	if dir == "" {
		t.Skipf("make %s installs the programs and runs this test", target)
	}
	return dir
}

// startProject starts a cluster, and writes the page's files with virtualEnv in place of pageVirtualEnv.
func startProject(t *testing.T, virtualEnv string, cfg rig.Config) *project {
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	p := &project{dir: t.TempDir(), commands: map[string]string{}}
	p.path = "PATH=" + strings.Join([]string{bin, filepath.Join(virtualEnv, "bin"), "/usr/bin", "/bin"}, ":")
	cfg.Servers = 1
	cfg.NoSharedDir = true
	cfg.ServerArgs = func(int) []string { return []string{"--gateway", gatewayAddr} }
	p.Cluster = fixture.StartWithTimeout(t, cfg, clusterTimeout)

	page, err := manual.Read("docs/recipes.md")
	p.Must(err)
	for _, block := range page.Blocks {
		text := strings.ReplaceAll(block.Text, pageVirtualEnv, virtualEnv)
		if block.Has("file") {
			p.Must(os.WriteFile(filepath.Join(p.dir, block.Attributes["file"]), []byte(text), 0o644))
		}
		if block.Has("test") {
			p.commands[block.Attributes["test"]] = text
		}
	}
	return p
}

// showLogOnFailure adds the output of a job to the log of a failed test.
func (p *project) showLogOnFailure(job string) {
	p.T.Cleanup(func() {
		if p.T.Failed() {
			out, _ := p.Command(p.Ctx, "logs", "--tail", "50", job).CombinedOutput()
			p.T.Logf("--- end of the output of %s\n%s", job, out)
		}
	})
}

// shell runs a script in the project's directory, and returns its output.
func (p *project) shell(script string) string {
	p.T.Helper()
	cmd := exec.CommandContext(p.Ctx, "sh", "-ec", script)
	cmd.Dir = p.dir
	cmd.Env = append(p.Command(p.Ctx).Environ(), p.path)
	out, err := cmd.CombinedOutput()
	if err != nil {
		p.T.Fatalf("the script failed: %v\n%s\noutput:\n%s", err, script, out)
	}
	return string(out)
}

// runBlock runs the page's shell block that has the given test attribute.
func (p *project) runBlock(name string) string {
	p.T.Helper()
	if p.commands[name] == "" {
		p.T.Fatalf("the page has no block with test=%s", name)
	}
	return p.shell(p.commands[name])
}

// callService sends a request through the gateway, with the API key in the file SERVICE.key. A request
// with a body is a POST.
func (p *project) callService(service, path string, body any) ([]byte, error) {
	key, err := os.ReadFile(filepath.Join(p.dir, service+".key"))
	if err != nil {
		return nil, err
	}
	method := http.MethodGet
	var encoded []byte
	if body != nil {
		method = http.MethodPost
		if encoded, err = json.Marshal(body); err != nil {
			return nil, err
		}
	}
	req, err := http.NewRequestWithContext(p.Ctx, method, "http://"+gatewayAddr+"/services/"+service+path, bytes.NewReader(encoded))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(key)))
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s returned %s: %s", method, path, resp.Status, data)
	}
	return data, err
}
