package slurm

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const nobody = 65534

// user runs commands on the login node as the user nobody, in a new home directory.
type user struct {
	*testing.T
	home string
	env  []string
}

func newUser(t *testing.T) *user {
	t.Helper()
	// The tests cancel all jobs and kill all processes of the user, so they must not run elsewhere.
	if _, err := os.Stat("/run/slurm-test"); err != nil || os.Getppid() != 1 {
		t.Skip("needs its own Slurm cluster; run make e2e-slurm")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	home, err := os.MkdirTemp("/tmp", "llmos-slurm")
	if err != nil {
		t.Fatal(err)
	}
	u := &user{T: t, home: home, env: []string{"HOME=" + home, "PATH=" + home + "/bin:/usr/bin:/bin"}}
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := u.try("tail -n 40 slurm-*.out state/log/* events")
			t.Log(out)
		}
		u.run("scancel --user nobody")
		wait.For(t, "the end of all Slurm jobs", func() bool { return u.run("squeue -h") == "" })
		_ = os.RemoveAll(home)
	})
	setup := `mkdir "$1/bin" "$1/project" && cp "$2/llmos" "$1/bin" && cp testdata/train.py "$1/project" && chown -R nobody "$1"`
	if out, err := exec.Command("sh", "-c", setup, "sh", home, bin).CombinedOutput(); err != nil {
		t.Fatalf("cannot prepare the home directory: %v\n%s", err, out)
	}
	// Without the upload, the checkpoint directory would be in the shared project directory, and the
	// job could resume without llmos.
	u.write("project/train.yaml", fmt.Sprintf("name: train\ncommand: [python3, train.py]\ncode: upload\nretries: 0\ncheckpoint: {path: out, copies: 1}\nenv: {EVENTS: %s/events}\n", home))
	return u
}

func (u *user) write(name, text string) {
	u.Helper()
	if err := os.WriteFile(filepath.Join(u.home, name), []byte(text), 0o644); err != nil {
		u.Fatal(err)
	}
}

// read returns "" for a missing file.
func (u *user) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(u.home, name))
	return string(text)
}

func (u *user) try(script string) (string, error) {
	cmd := exec.Command("sh", "-c", script)
	cmd.Dir, cmd.Env = u.home, u.env
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (u *user) run(script string) string {
	u.Helper()
	out, err := u.try(script)
	if err != nil {
		u.Fatalf("%s failed with %v, want success:\n%s", script, err, out)
	}
	return out
}

// sbatch submits a script that runs llmos slurm cluster, and returns the Slurm job's ID.
func (u *user) sbatch(slurmFlags, llmosArgs string) string {
	u.Helper()
	u.write("job.sh", "#!/bin/sh\nexec llmos slurm cluster --state-dir state "+llmosArgs+"\n")
	return u.run("sbatch --parsable --open-mode=append " + slurmFlags + " job.sh")
}

func (u *user) output(job string) string { return u.read("slurm-" + job + ".out") }

// waitForText waits until the file contains text, and fails if the Slurm job ends first.
func (u *user) waitForText(job, file, text string) {
	u.Helper()
	wait.NoError(u, func() error {
		ended := u.run("squeue -h -j "+job) == ""
		if strings.Contains(u.read(file), text) {
			return nil
		}
		err := fmt.Errorf("%s does not contain %q, want that text before Slurm job %s ends", file, text, job)
		if ended {
			return wait.Permanent(err)
		}
		return err
	})
}

func (u *user) waitForOutput(job, text string) {
	u.Helper()
	u.waitForText(job, "slurm-"+job+".out", text)
}

func (u *user) waitForEnd(job string) {
	u.Helper()
	wait.For(u, "the end of Slurm job "+job, func() bool { return u.run("squeue -h -j "+job) == "" })
	u.Logf("output of Slurm job %s:\n%s", job, u.output(job))
}

func (u *user) wantExitCode(job string, code int) {
	u.Helper()
	u.waitForEnd(job)
	u.wantText("scontrol show job", u.run("scontrol show job "+job), fmt.Sprintf(" ExitCode=%d:0", code))
}

func (u *user) wantText(what, got, want string) {
	u.Helper()
	if !strings.Contains(got, want) {
		u.Fatalf("%s is\n%s\nwant it to contain %q", what, got, want)
	}
}

// query evaluates a Python expression on x, which is the JSON output of an llmos command.
func (u *user) query(command, expression string) string {
	u.Helper()
	return u.run(fmt.Sprintf(`llmos %s -o json | python3 -c "import json, sys; x = json.load(sys.stdin); print(%s)"`, command, expression))
}
