// Package sbatch tests Slurm's commands on an llmos cluster, through the real binary.
package sbatch

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// shell runs scripts that use Slurm's commands, in a directory that the nodes share.
type shell struct {
	*testing.T
	dir string
	env []string
}

// startCluster starts a cluster whose nodes have 2 CPUs and 4 GPUs, in the partition main.
func startCluster(t *testing.T, servers, agents int) (*fixture.Cluster, *shell) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	c := fixture.Start(t, rig.Config{Servers: servers, Agents: agents, Devices: "4xH100-80GB",
		AgentArgs: func(int) []string { return []string{"--cpu", "2", "--label", "partition=main"} }})
	links := t.TempDir()
	c.MustRun("slurm", "install", links)
	return c, &shell{t, t.TempDir(), []string{"LLMOS_CLIENT_DIR=" + c.ClientDir(), "LLMOS_SERVER=" + c.ServerAddrs(), "PATH=" + links + ":" + c.Bin + ":" + os.Getenv("PATH"), "HOME=" + t.TempDir()}}
}

// subtest runs a test in a new directory.
func (s *shell) subtest(name string, test func(s *shell)) {
	s.Run(name, func(t *testing.T) { test(&shell{t, t.TempDir(), s.env}) })
}

// try returns the output and the exit code of a script.
func (s *shell) try(script string) (stdout, stderr string, code int) {
	cmd := exec.CommandContext(s.Context(), "bash", "-ec", script)
	var out, errs strings.Builder
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = s.dir, append(os.Environ(), append(s.env, "LC_ALL=C")...), &out, &errs
	if err := cmd.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		s.Fatal(err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// run returns the words that a successful script prints.
func (s *shell) run(script string) string {
	s.Helper()
	out, errs, code := s.try(script)
	if code != 0 {
		s.Fatalf("%s\nexited with code %d, want 0:\n%s%s", script, code, out, errs)
	}
	return strings.Join(strings.Fields(out), " ")
}

func (s *shell) want(script, want string) {
	s.Helper()
	if got := s.run(script); got != want {
		s.Errorf("%s\nprinted %q, want %q", script, got, want)
	}
}

// waitFor runs a script until it prints the given words.
func (s *shell) waitFor(script, want string) {
	s.Helper()
	wait.NoError(s.T, func() error {
		out, errs, _ := s.try(script)
		if got := strings.Join(strings.Fields(out), " "); got != want {
			return errors.New(script + " printed " + got + errs + ", want " + want)
		}
		return nil
	})
}

func (s *shell) write(name, content string) {
	if err := os.WriteFile(filepath.Join(s.dir, name), []byte(content), 0o644); err != nil {
		s.Fatal(err)
	}
}
