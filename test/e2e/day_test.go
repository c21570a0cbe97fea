package e2e

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/rig"
)

// jupyter stands in for JupyterLab: it answers at the port that it is told.
const jupyter = `#!/bin/sh
for word; do case $word in --port=*) port=${word#*=};; esac; done
exec python3 -m http.server --bind 127.0.0.1 "$port"
`

// training reports a loss and ends.
const training = `print("@llmos step=400 steps=400 loss=1.83")`

// day is a person with a Python environment, in a folder of theirs.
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

// visit opens a notebook until it answers, and presses Ctrl-C.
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

// TestGuideDay types what the page of a day at the terminal says, in its order.
func TestGuideDay(t *testing.T) {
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
	page, err := os.ReadFile(filepath.Join(root, "docs/day.md"))
	if err != nil {
		t.Fatal(err)
	}
	d := &day{desk: sit(t, 1, "4xH100-80GB"), at: t.TempDir()}
	bin := filepath.Join(d.at, "venv", "bin")
	if err := errors.Join(os.MkdirAll(bin, 0o755), os.WriteFile(filepath.Join(bin, "jupyter-lab"), []byte(jupyter), 0o755),
		os.WriteFile(filepath.Join(bin, "python"), []byte("#!/bin/sh\nexec "+python+" \"$@\"\n"), 0o755), os.WriteFile(filepath.Join(d.at, "train.py"), []byte(training), 0o644),
		os.Symlink(d.c.LLMOS(), filepath.Join(bin, "llmos"))); err != nil {
		t.Fatal(err)
	}
	d.env = append(os.Environ(), "LLMOS_CLIENT_DIR="+d.c.ClientDir(), "VIRTUAL_ENV="+filepath.Dir(bin), "PATH="+bin+":"+os.Getenv("PATH"), "DISPLAY=",
		"PYTHONPATH="+filepath.Join(root, "agent/sdk/python/src")+":"+os.Getenv("PYTHONPATH"))
	d.enter("llmos run --wait --gpus 1 --name nightly -- python train.py") // yesterday
	said := ""
	for i, block := range strings.Split(string(page), "\n```") {
		if cell, isPython := strings.CutPrefix(block, "python\n"); isPython {
			cmd := d.command("python -")
			cmd.Stdin = strings.NewReader(cell)
			out, err := cmd.CombinedOutput()
			_, want, _ := strings.Cut(cell, "# ")
			if err != nil || strings.TrimSpace(string(out)) != strings.TrimSpace(want) {
				t.Errorf("%v: the sweep prints %s, and not %s", err, out, want)
			}
			continue
		}
		if i%2 == 0 {
			continue
		}
		for line := range strings.Lines(block) {
			line, _, _ = strings.Cut(line, "  #")
			if line = strings.TrimSpace(line); strings.HasPrefix(line, "llmos notebook") {
				said += d.visit(line)
			} else if line != "" {
				said += d.enter(line)
			}
		}
	}
	for _, want := range []string{"100% loss 1.83", "nightly-1 succeeded", "Z @llmos step=400", "\n42\n", "notebook-1 still runs", "learning at 0.3", "notebook-1 is asked to stop"} {
		if !strings.Contains(strings.ReplaceAll(said, "+00:00", "Z"), want) {
			t.Errorf("the day lacks %q:\n%s", want, said)
		}
	}
}
