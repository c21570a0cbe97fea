package shellcmd

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/server/jobspec"
)

// TestJupyterExampleMatchesNotebookCommand checks that deploy/jobs/jupyterlab.yaml starts the same
// job as llmos notebook, and that the command recognizes that job as a notebook.
func TestJupyterExampleMatchesNotebookCommand(t *testing.T) {
	path, err := filepath.Abs("../../../../deploy/jobs/jupyterlab.yaml")
	if err != nil {
		t.Fatal(err)
	}
	src, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	spec, err := jobspec.Parse(path, src)
	if err != nil {
		t.Fatal(err)
	}
	role := spec.Roles[0]
	if !slices.Equal(role.Command, []string{"/bin/sh", "-c", jupyterStartScript}) || !slices.Equal(role.Ports, []string{notebookPortName}) || !slices.Equal(spec.May, []string{"submit"}) {
		t.Errorf("the example has the ports %v, permissions %v and command\n%s\nwant those of llmos notebook",
			role.Ports, spec.May, strings.Join(role.Command, " "))
	}
}

// TestNotebookScriptPassesTokenInEnvironment checks that Jupyter receives its token only through
// the environment, and that the CLI obtains the same token through exec. If Jupyter is not
// installed, the script prints how to install it.
func TestNotebookScriptPassesTokenInEnvironment(t *testing.T) {
	dir := t.TempDir()
	key, programs := filepath.Join(dir, "key"), filepath.Join(dir, "bin")
	if err := os.Mkdir(programs, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(key, []byte("secret of the attempt"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"cat", "sha256sum", "cut", "id", "env"} {
		path, err := exec.LookPath(name)
		if err != nil {
			t.Skip(err)
		}
		if err := os.Symlink(path, filepath.Join(programs, name)); err != nil {
			t.Fatal(err)
		}
	}
	run := func(script string) string {
		cmd := exec.Command("/bin/sh", "-c", script)
		cmd.Env = []string{"PATH=" + programs, "LLMOS_ATTEMPT_KEY_FILE=" + key, "LLMOS_PORT_NOTEBOOK=7", "LLMOS_NODE_NAME=gpu-1"}
		out, _ := cmd.CombinedOutput() // the script fails when Jupyter is missing
		return string(out)
	}
	if got, want := run(jupyterStartScript), "JupyterLab is not installed on node gpu-1; run pip install jupyterlab on that node, or use --image with an image that includes JupyterLab\n"; got != want {
		t.Errorf("the start script printed %q without JupyterLab installed, want %q", got, want)
	}
	if err := os.WriteFile(filepath.Join(programs, "jupyter-lab"), []byte("#!/bin/sh\necho \"$@\"\nenv\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	port, token, _ := strings.Cut(strings.TrimSpace(run(jupyterPortAndTokenScript)), " ")
	arguments, environment, _ := strings.Cut(run(jupyterStartScript), "\n")
	if port != "7" || len(token) != 48 || !strings.Contains(environment, "JUPYTER_TOKEN="+token+"\n") || strings.Contains(arguments, token) ||
		!strings.Contains(arguments, "--ip=127.0.0.1 --port=7 ") {
		t.Errorf("Jupyter got port %q, token %q and the arguments %s; want port 7 and a 48-character token only in the environment",
			port, token, arguments)
	}
}

// TestBrowserReceivesURLThroughPrivateFile checks that the URL reaches the browser in a file that
// only the user can read. Other users could read a command line.
func TestBrowserReceivesURLThroughPrivateFile(t *testing.T) {
	dir := t.TempDir()
	pipe, opener := filepath.Join(dir, "pipe"), filepath.Join(dir, "open")
	script := "#!/bin/sh\n{ stat -c %a \"$1\"; echo \"$@\"; cat \"$1\"; } >" + pipe + "\n"
	if err := errors.Join(unix.Mkfifo(pipe, 0o600), os.WriteFile(opener, []byte(script), 0o755)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- openInBrowser(ctx, opener, "http://127.0.0.1:8888/lab?token=secret") }()
	reported, err := os.ReadFile(pipe)
	cancel()
	if err := errors.Join(err, <-ended); err != nil {
		t.Fatal(err)
	}
	lines := strings.SplitN(string(reported), "\n", 3)
	if lines[0] != "600" || strings.Contains(lines[1], "secret") || !strings.Contains(lines[2], "url=http://127.0.0.1:8888/lab?token=secret") {
		t.Errorf("the browser received %q, want a file with mode 600 that has the token only in its content", reported)
	}
	if _, err := os.Stat(lines[1]); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat() of the redirect page returned %v, want the file deleted", err)
	}
}
