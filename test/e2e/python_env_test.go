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
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	venv := filepath.Join(t.TempDir(), "venv")
	if err := os.MkdirAll(filepath.Join(venv, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"bin/python3": "#!/bin/sh\necho \"own python, $(basename $VIRTUAL_ENV)\"\n", "../job.yaml": "command: [python3]\n"} {
		if err := os.WriteFile(filepath.Join(venv, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	shell := []string{"LLMOS_CLIENT_DIR=" + c.ClientDir(), "VIRTUAL_ENV=" + venv, "PATH=" + venv + "/bin:" + os.Getenv("PATH")}
	file := filepath.Join(venv, "../job.yaml")
	for _, args := range [][]string{{"--", "python3"}, {file}} {
		if s := runProgram(t, shell, c.LLMOS(), append([]string{"run", "--follow"}, args...)...); s.code != 0 || !strings.Contains(s.stdout, "own python, venv") {
			t.Errorf("llmos run %v returned %v, want the output of the virtual environment's Python", args, s)
		}
	}
	if s := runProgram(t, shell, c.LLMOS(), "plan", file); !strings.Contains(s.stdout, "the tasks use your active virtual environment "+venv) {
		t.Errorf("llmos plan returned %v, want a note about the active virtual environment", s)
	}
	if err := os.RemoveAll(venv); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		return // the remaining checks need a system Python
	}
	if s := runProgram(t, shell, c.LLMOS(), "run", "--follow", "--", "python3", "-c", "print('another')"); s.code != 127 || strings.Contains(s.stdout, "another") ||
		!strings.Contains(s.stderr, "VIRTUAL_ENV: the Python environment "+venv+" does not exist on node") {
		t.Errorf("llmos run with a deleted virtual environment returned %v, want exit code 127 and \"does not exist on node\"", s)
	}
	if s := runProgram(t, shell, c.LLMOS(), "run", "--follow", "--no-environment", "--", "python3", "-c", "print('another')"); s.code != 0 || !strings.Contains(s.stdout, "another") {
		t.Errorf("llmos run --no-environment returned %v, want the output of the system's Python", s)
	}
}

// TestPythonOutputIsUnbuffered checks that the progress line of a running Python task is received
// although the program does not flush its output.
func TestPythonOutputIsUnbuffered(t *testing.T) {
	skipIfShort(t)
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		t.Skip("python3 is not installed")
	}
	c := startCluster(t, 1, 1, "none")
	job := c.newJobSpec("prints", 1, 0)
	job.Roles[0].Command = []string{"/usr/bin/python3", "-c", "import os, time\nprint('@llmos step=3 steps=4')\nwhile not os.path.exists(os.environ['END']): time.sleep(0.05)"}
	id := c.submit(job)
	c.WaitForJob(id, "step 3", func(v *pb.JobView) bool { return len(v.Progress) == 1 && v.Progress[0].GetStep() == 3 })
	c.finishJob("prints")
	c.waitForSuccess(id)
}
