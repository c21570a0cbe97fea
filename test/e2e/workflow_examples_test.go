package e2e

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/manual"
)

// fakeJupyterScript is a fake JupyterLab that serves HTTP on the port given by --port.
const fakeJupyterScript = `#!/bin/sh
for word; do case $word in --port=*) port=${word#*=};; esac; done
exec python3 -m http.server --bind 127.0.0.1 "$port"
`

// userSession simulates a user who runs commands in a working directory with an active Python
// environment.
type userSession struct {
	*testCluster
	env     []string
	workdir string
}

func (u *userSession) command(line string) *exec.Cmd {
	cmd := exec.CommandContext(u.Ctx, "sh", "-c", "exec "+line)
	cmd.Dir, cmd.Env = u.workdir, u.env
	return cmd
}

func (u *userSession) runLine(line string) (output string) {
	u.T.Helper()
	out, err := u.command(line).CombinedOutput()
	if err != nil {
		u.T.Errorf("%s failed: %v\n%s", line, err, out)
	}
	return string(out)
}

// runNotebook runs a notebook command, waits until the notebook responds, and then sends Ctrl-C.
func (u *userSession) runNotebook(line string) (output string) {
	u.T.Helper()
	cmd := u.command(line)
	out, err := cmd.StdoutPipe()
	var errs strings.Builder
	cmd.Stderr = &errs
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		u.T.Fatal(err)
	}
	address, none := bufio.NewReader(out).ReadString('\n')
	_ = cmd.Process.Signal(os.Interrupt)
	if err := errors.Join(none, cmd.Wait()); err != nil || !strings.Contains(address, "/lab?token=") {
		u.T.Errorf("%s returned error %v and printed %q, want a JupyterLab URL\n%s", line, err, address, &errs)
	}
	return address + errs.String()
}

// readExamples returns the blocks of a manual page that have the attribute test=name, in page
// order.
func readExamples(t *testing.T, path, name string) (blocks []manual.Block) {
	t.Helper()
	for _, block := range readCodeBlocks(t, path) {
		if block.Attributes["test"] == name {
			blocks = append(blocks, block)
		}
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no block with test=%s", path, name)
	}
	return blocks
}

// readCodeBlocks returns all code blocks of a manual page.
func readCodeBlocks(t *testing.T, path string) []manual.Block {
	t.Helper()
	page, err := manual.Read(path)
	if err != nil {
		t.Fatal(err)
	}
	return page.Blocks
}

// runBlock runs one example and records the output of each shell command in outputs. A Python block
// must print the text of its comment.
func (u *userSession) runBlock(block manual.Block, outputs map[string]string) {
	u.T.Helper()
	if name := block.Attributes["file"]; name != "" {
		if err := os.WriteFile(filepath.Join(u.workdir, name), []byte(block.Text), 0o644); err != nil {
			u.T.Fatal(err)
		}
		return
	}
	if block.Language == "python" {
		cmd := u.command("python -")
		cmd.Stdin = strings.NewReader(block.Text)
		out, err := cmd.CombinedOutput()
		_, want, _ := strings.Cut(block.Text, "# ")
		if err != nil || strings.TrimSpace(string(out)) != strings.TrimSpace(want) {
			u.T.Errorf("%s: the Python example returned error %v and printed %s, want %s", block.Position(), err, out, want)
		}
		return
	}
	for line := range strings.Lines(block.Text) {
		line, _, _ = strings.Cut(line, "  #")
		if line = strings.TrimSpace(line); strings.HasPrefix(line, "llmos notebook") {
			outputs[line] = u.runNotebook(line)
		} else if line != "" {
			outputs[line] = u.runLine(line)
		}
	}
}

// TestEverydayWorkflowExamplesRun runs the manual's examples of everyday work on one cluster: jobs,
// logs, a shell, a notebook and a sweep. The examples have the attribute test=day.
func TestEverydayWorkflowExamplesRun(t *testing.T) {
	skipIfShort(t)
	python := pythonWithCloudpickle(t)
	python, err := filepath.EvalSymlinks(python)
	if err != nil {
		t.Fatal(err)
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	u := &userSession{testCluster: startCluster(t, 1, 1, "4xH100-80GB"), workdir: t.TempDir()}
	bin := filepath.Join(u.workdir, "venv", "bin")
	if err := errors.Join(os.MkdirAll(bin, 0o755), os.WriteFile(filepath.Join(bin, "jupyter-lab"), []byte(fakeJupyterScript), 0o755),
		os.WriteFile(filepath.Join(bin, "python"), []byte("#!/bin/sh\nexec "+python+" \"$@\"\n"), 0o755), os.Symlink("python", filepath.Join(bin, "python3")),
		os.Symlink(u.LLMOS(), filepath.Join(bin, "llmos"))); err != nil {
		t.Fatal(err)
	}
	u.env = append(os.Environ(), "LLMOS_CLIENT_DIR="+u.ClientDir(), "VIRTUAL_ENV="+filepath.Dir(bin), "PATH="+bin+":"+os.Getenv("PATH"), "DISPLAY=",
		"PYTHONPATH="+filepath.Join(root, "agent/sdk/python/src")+":"+os.Getenv("PYTHONPATH"))
	outputs := map[string]string{}
	for _, page := range []string{"docs/jobs/submit.md", "docs/jobs/interactive.md", "docs/jobs/python-functions.md"} {
		for _, block := range readExamples(t, page, "day") {
			u.runBlock(block, outputs)
		}
	}
	for command, want := range map[string]string{
		"llmos ps -a":                     "100% loss 1.83",
		"llmos why train":                 "train-1 succeeded",
		"llmos logs -t --since 12h train": "Z @llmos step=400",
		`llmos shell --gpus 1 -- python3 -c "print(6 * 7)"`: "\n42\n",
		"llmos notebook --gpus 1":                           "notebook-1 is still running",
		"llmos stop notebook-1":                             "stop requested for notebook-1",
		"llmos logs sweep_2":                                "learning at 0.3",
	} {
		if got := "\n" + strings.ReplaceAll(outputs[command], "+00:00", "Z"); !strings.Contains(got, want) {
			t.Errorf("the output of %s does not contain %q:%s", command, want, got)
		}
	}
}
