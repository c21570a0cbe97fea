package e2e

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/manual"
	"llmos/test/rig"
)

// jupyter is a fake JupyterLab that serves HTTP on the port given by --port.
const jupyter = `#!/bin/sh
for word; do case $word in --port=*) port=${word#*=};; esac; done
exec python3 -m http.server --bind 127.0.0.1 "$port"
`

// day simulates a user who runs commands in a working directory with an active Python environment.
type day struct {
	*desk
	env []string
	at  string
}

func (d *day) command(line string) *exec.Cmd {
	cmd := exec.CommandContext(d.ctx, "sh", "-c", "exec "+line)
	cmd.Dir, cmd.Env = d.at, d.env
	return cmd
}

func (d *day) enter(line string) string {
	d.t.Helper()
	out, err := d.command(line).CombinedOutput()
	if err != nil {
		d.t.Errorf("%s: %v\n%s", line, err, out)
	}
	return string(out)
}

// visit runs a notebook command, waits until the notebook responds, and then sends Ctrl-C.
func (d *day) visit(line string) string {
	d.t.Helper()
	cmd := d.command(line)
	out, err := cmd.StdoutPipe()
	var errs strings.Builder
	cmd.Stderr = &errs
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		d.t.Fatal(err)
	}
	address, none := bufio.NewReader(out).ReadString('\n')
	_ = cmd.Process.Signal(os.Interrupt)
	if err := errors.Join(none, cmd.Wait()); err != nil || !strings.Contains(address, "/lab?token=") {
		d.t.Errorf("%s: %v, %q\n%s", line, err, address, &errs)
	}
	return address + errs.String()
}

// readExamples returns the blocks of a manual page that have the attribute test=name, in page order.
func readExamples(t *testing.T, path, name string) (blocks []manual.Block) {
	t.Helper()
	for _, block := range readBlocks(t, path) {
		if block.Attributes["test"] == name {
			blocks = append(blocks, block)
		}
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no block with test=%s", path, name)
	}
	return blocks
}

// readBlocks returns all code blocks of a manual page.
func readBlocks(t *testing.T, path string) []manual.Block {
	t.Helper()
	page, err := manual.Read(path)
	if err != nil {
		t.Fatal(err)
	}
	return page.Blocks
}

// runBlock runs one example and records the output of each shell command in outputs. A Python block
// must print the text of its comment.
func (d *day) runBlock(block manual.Block, outputs map[string]string) {
	d.t.Helper()
	if name := block.Attributes["file"]; name != "" {
		if err := os.WriteFile(filepath.Join(d.at, name), []byte(block.Text), 0o644); err != nil {
			d.t.Fatal(err)
		}
		return
	}
	if block.Language == "python" {
		cmd := d.command("python -")
		cmd.Stdin = strings.NewReader(block.Text)
		out, err := cmd.CombinedOutput()
		_, want, _ := strings.Cut(block.Text, "# ")
		if err != nil || strings.TrimSpace(string(out)) != strings.TrimSpace(want) {
			d.t.Errorf("%s: %v: got %s, want %s", block.Position(), err, out, want)
		}
		return
	}
	for line := range strings.Lines(block.Text) {
		line, _, _ = strings.Cut(line, "  #")
		if line = strings.TrimSpace(line); strings.HasPrefix(line, "llmos notebook") {
			outputs[line] = d.visit(line)
		} else if line != "" {
			outputs[line] = d.enter(line)
		}
	}
}

// TestEverydayWorkflowExamplesRun runs the manual's examples of everyday work on one cluster: jobs,
// logs, a shell, a notebook and a sweep. The examples have the attribute test=day.
func TestEverydayWorkflowExamplesRun(t *testing.T) {
	slow(t)
	python := withCloudpickle(t)
	python, err := filepath.EvalSymlinks(python)
	if err != nil {
		t.Fatal(err)
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	d := &day{desk: sit(t, 1, "4xH100-80GB"), at: t.TempDir()}
	bin := filepath.Join(d.at, "venv", "bin")
	if err := errors.Join(os.MkdirAll(bin, 0o755), os.WriteFile(filepath.Join(bin, "jupyter-lab"), []byte(jupyter), 0o755),
		os.WriteFile(filepath.Join(bin, "python"), []byte("#!/bin/sh\nexec "+python+" \"$@\"\n"), 0o755), os.Symlink("python", filepath.Join(bin, "python3")),
		os.Symlink(d.c.LLMOS(), filepath.Join(bin, "llmos"))); err != nil {
		t.Fatal(err)
	}
	d.env = append(os.Environ(), "LLMOS_CLIENT_DIR="+d.c.ClientDir(), "VIRTUAL_ENV="+filepath.Dir(bin), "PATH="+bin+":"+os.Getenv("PATH"), "DISPLAY=",
		"PYTHONPATH="+filepath.Join(root, "agent/sdk/python/src")+":"+os.Getenv("PYTHONPATH"))
	outputs := map[string]string{}
	for _, page := range []string{"docs/jobs/submit.md", "docs/jobs/interactive.md", "docs/jobs/python-functions.md"} {
		for _, block := range readExamples(t, page, "day") {
			d.runBlock(block, outputs)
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
