package laptop

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// laptop is a project directory and a cluster that cannot see it.
type laptop struct {
	*fixture.Cluster
	dir string
	env []string // additional variables of the CLI
}

// startLaptop starts a cluster. If the test runs as root, tasks run as nobody.
func startLaptop(t *testing.T, agents int, agentArgs ...string) *laptop {
	t.Helper()
	return startLaptopWithPrefix(t, nil, agents, agentArgs...)
}

// startLaptopWithPrefix is like startLaptop, and runs each agent with the command prefix.
func startLaptopWithPrefix(t *testing.T, prefix []string, agents int, agentArgs ...string) *laptop {
	t.Helper()
	cfg := rig.Config{Dir: publicTempDir(t), Servers: 1, Agents: agents, Timing: "fast", NoSharedDir: true, CopyBinaries: os.Geteuid() == 0, AgentPrefix: prefix}
	if os.Geteuid() == 0 {
		agentArgs = append(agentArgs, "--user", "nobody")
	}
	cfg.AgentArgs = func(int) []string { return agentArgs }
	c := fixture.Start(t, cfg)
	// The CLI takes the path of its working directory from PWD. For an agent, this path exists too,
	// but has other content.
	return &laptop{Cluster: c, dir: publicTempDir(t), env: []string{"PWD=/proc/self/cwd"}}
}

// publicTempDir returns a temporary directory that every user can read.
func publicTempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "laptop")
	if err = errors.Join(err, os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// writeProjectFiles creates files in the project from pairs of a name and a content.
func (l *laptop) writeProjectFiles(pairs ...string) {
	l.T.Helper()
	writeFiles(l.T, l.dir, pairs...)
}

// writeFiles creates files in dir from pairs of a name and a content.
func writeFiles(t testing.TB, dir string, pairs ...string) {
	t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		path := filepath.Join(dir, pairs[i])
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(pairs[i+1]), 0o755)); err != nil {
			t.Fatal(err)
		}
	}
}

type commandResult struct {
	t              testing.TB
	command        string
	stdout, stderr string
	code           int
}

// runProgram runs a program in the project directory.
func (l *laptop) runProgram(stdin, program string, args ...string) commandResult {
	l.T.Helper()
	cmd := exec.CommandContext(l.Ctx, program, args...)
	var stdout, stderr bytes.Buffer
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = l.dir, strings.NewReader(stdin), &stdout, &stderr
	cmd.Env = append(append(os.Environ(), "LLMOS_CLIENT_DIR="+l.ClientDir(), "LLMOS_PROGRAM="+l.LLMOS()), l.env...)
	if err := cmd.Run(); cmd.ProcessState == nil {
		l.T.Fatal(err)
	}
	return commandResult{l.T, filepath.Base(program) + " " + strings.Join(args, " "), stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

func (l *laptop) runCLI(args ...string) commandResult {
	l.T.Helper()
	return l.runProgram("", l.LLMOS(), args...)
}

// checkOutput checks the exit code, and that the output contains each text. A text that starts with
// "!" must be absent.
func (r commandResult) checkOutput(code int, texts ...string) commandResult {
	r.t.Helper()
	if r.code != code {
		r.t.Fatalf("%s exited with code %d, want %d; output:\n%s%s", r.command, r.code, code, r.stdout, r.stderr)
	}
	for _, text := range texts {
		if want, absent := strings.CutPrefix(text, "!"); strings.Contains(r.stdout+r.stderr, want) == absent {
			r.t.Errorf("the output of %s contains %q: %t, want %t; output:\n%s%s", r.command, want, absent, !absent, r.stdout, r.stderr)
		}
	}
	return r
}

// packageIndex is a private Python package index with one package, greet.
type packageIndex struct {
	url       string // includes the password
	downloads atomic.Int32
	// beforeDownload, if set, is called with the number of each download before the wheel is sent.
	beforeDownload func(n int32, r *http.Request)
}

const (
	wheelName     = "greet-1.0-py3-none-any.whl"
	indexPassword = "correct-horse-battery"
)

func startPackageIndex(t *testing.T, beforeDownload func(int32, *http.Request)) *packageIndex {
	t.Helper()
	if testing.Short() {
		t.Skip("creating a virtual environment takes several seconds")
	}
	if exec.Command("/usr/bin/python3", "-c", "import ensurepip").Run() != nil {
		t.Skip("the system's Python has no venv module")
	}
	// The line takes one write, because a followed log shows a line in pieces if the task pauses within the line.
	wheel := zipFiles(t, "greet.py", "import sys\ndef main():\n    sys.stdout.write(f'hello from {sys.prefix}\\n')\n",
		"greet-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: greet\nVersion: 1.0\n", "greet-1.0.dist-info/WHEEL", wheelMetadata,
		"greet-1.0.dist-info/entry_points.txt", "[console_scripts]\ngreet = greet:main\n", "greet-1.0.dist-info/RECORD", "")
	x := &packageIndex{beforeDownload: beforeDownload}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch _, password, _ := r.BasicAuth(); {
		case password != indexPassword:
			w.WriteHeader(http.StatusUnauthorized)
		case r.URL.Path == "/greet/":
			w.Header().Set("Content-Type", "text/html")
			fmt.Fprintf(w, `<!DOCTYPE html><a href="/%s">%[1]s</a>`, wheelName)
		case r.URL.Path == "/"+wheelName:
			if r.Method == http.MethodGet && r.Header.Get("Range") == "" {
				if n := x.downloads.Add(1); x.beforeDownload != nil {
					x.beforeDownload(n, r)
				}
			}
			http.ServeContent(w, r, wheelName, time.Time{}, bytes.NewReader(wheel))
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(server.Close)
	x.url = strings.Replace(server.URL, "//", "//user:"+indexPassword+"@", 1)
	return x
}

// storeIndexSecret stores the index's URL as a secret, and returns the flag that passes the secret
// to a job.
func (l *laptop) storeIndexSecret(x *packageIndex) (secretFlag string) {
	l.T.Helper()
	l.runProgram(x.url, l.LLMOS(), "secret", "set", "default/index").checkOutput(0)
	return "--secret=PIP_INDEX_URL=index:env"
}
