package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestJobUsesSubmittersVirtualEnv submits jobs from a shell with an active Python virtual
// environment, before and after the environment's directory is deleted.
func TestJobUsesSubmittersVirtualEnv(t *testing.T) {
	slow(t)
	d := sit(t, 1, "none")
	venv := filepath.Join(t.TempDir(), "venv")
	if err := os.MkdirAll(filepath.Join(venv, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"bin/python3": "#!/bin/sh\necho \"own python, $(basename $VIRTUAL_ENV)\"\n", "../job.yaml": "command: [python3]\n"} {
		if err := os.WriteFile(filepath.Join(venv, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	shell := []string{"LLMOS_CLIENT_DIR=" + d.c.ClientDir(), "VIRTUAL_ENV=" + venv, "PATH=" + venv + "/bin:" + os.Getenv("PATH")}
	file := filepath.Join(venv, "../job.yaml")
	for _, args := range [][]string{{"--", "python3"}, {file}} {
		if s := call(t, shell, d.c.LLMOS(), append([]string{"run", "--follow"}, args...)...); s.code != 0 || !strings.Contains(s.out, "own python, venv") {
			t.Errorf("llmos run %v: %+v", args, s)
		}
	}
	if s := call(t, shell, d.c.LLMOS(), "plan", file); !strings.Contains(s.out, "the tasks use your active virtual environment "+venv) {
		t.Errorf("the plan does not say what goes along: %+v", s)
	}
	if err := os.RemoveAll(venv); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		return // the remaining checks need a system Python
	}
	if s := call(t, shell, d.c.LLMOS(), "run", "--follow", "--", "python3", "-c", "print('another')"); s.code != 127 || strings.Contains(s.out, "another") ||
		!strings.Contains(s.err, "VIRTUAL_ENV: the Python environment "+venv+" does not exist on node") {
		t.Errorf("without its folder: %+v", s)
	}
	if s := call(t, shell, d.c.LLMOS(), "run", "--follow", "--no-environment", "--", "python3", "-c", "print('another')"); s.code != 0 || !strings.Contains(s.out, "another") {
		t.Errorf("left out: %+v", s)
	}
}

// TestPythonOutputIsUnbuffered checks that the progress line of a running Python task is received
// although the program does not flush its output.
func TestPythonOutputIsUnbuffered(t *testing.T) {
	slow(t)
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		t.Skip("there is no Python")
	}
	d := sit(t, 1, "none")
	job := d.job("prints", 1, 0)
	job.Roles[0].Command = []string{"/usr/bin/python3", "-c", "import os, time\nprint('@llmos step=3 steps=4')\nwhile not os.path.exists(os.environ['END']): time.sleep(0.05)"}
	id := d.submit(job)
	d.see(id, "at step 3", func(v *pb.JobView) bool { return len(v.Progress) == 1 && v.Progress[0].GetStep() == 3 })
	d.end("prints")
	d.seeDone(id)
}
