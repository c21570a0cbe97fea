// Package e2e tests llmos as a user would: it runs the built binaries as real processes and checks
// their output. The tests do not inspect the internals of any package.
package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/harness/wait"
)

const testTimeout = 5 * time.Minute

// skipIfShort skips the test in `make test`, which passes -short. `make test-all` runs it. Call
// skipIfShort in a test that takes more than a few seconds or that keeps the CPUs busy.
func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
}

// commandResult is the standard output, standard error and exit code of a command.
type commandResult struct {
	stdout, stderr string
	code           int
}

func (r commandResult) String() string {
	return fmt.Sprintf("exit code %d, stdout %q and stderr %q", r.code, r.stdout, r.stderr)
}

// runProgram runs a program with additional environment variables, and fails the test if the
// program runs longer than wait.Timeout.
func runProgram(t testing.TB, env []string, name string, args ...string) commandResult {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var out, errs strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	if ctx.Err() != nil {
		t.Fatalf("%s %v: still running after %s\n%s%s", filepath.Base(name), args, wait.Timeout, out.String(), errs.String())
	}
	s := commandResult{stdout: out.String(), stderr: errs.String(), code: 0}
	if exit, ok := err.(*exec.ExitError); ok {
		s.code = exit.ExitCode()
	} else if err != nil {
		t.Fatal(err)
	}
	return s
}

// runCLI runs an llmos command against the cluster.
func runCLI(t testing.TB, c *testCluster, args ...string) commandResult {
	t.Helper()
	return runProgram(t, []string{"LLMOS_CLIENT_DIR=" + c.ClientDir()}, c.LLMOS(), args...)
}

// mustRun runs an llmos command, fails the test if the command fails, and returns its output.
func mustRun(t *testing.T, c *testCluster, args ...string) (output string) {
	t.Helper()
	s := runCLI(t, c, args...)
	if s.code != 0 {
		t.Fatalf("llmos %s exited with code %d, want 0:\n%s%s", strings.Join(args, " "), s.code, s.stdout, s.stderr)
	}
	return s.stdout
}
