// Package e2e tests llmos as a user would: it runs the built binaries as real processes and checks
// their output. The tests do not inspect the internals of any package.
package e2e

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/rig"
)

const testTimeout = 5 * time.Minute

// patience is the timeout for an expected event. It is generous because a busy machine is many
// times slower, and a passing test does not wait for it.
const patience = 2 * time.Minute

// slow skips the test in `make test`, which passes -short. `make test-all` runs it. Call slow in a
// test that takes more than a few seconds or that keeps the CPUs busy.
func slow(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
}

// eventually polls ok, and reports whether it returned true before the timeout patience.
func eventually(ok func() bool) bool {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); <-tick.C {
		if ok() {
			return true
		}
	}
	return false
}

// start starts a cluster that is shut down when the test ends.
func start(t *testing.T, servers, agents int, devices string) (context.Context, *rig.Cluster) {
	t.Helper()
	return startWith(t, rig.Config{Servers: servers, Agents: agents, Devices: devices})
}

// startWith starts the cluster described by cfg with fast timing in a temporary directory. If the
// test fails, the end of each process's log is printed.
func startWith(t *testing.T, cfg rig.Config) (context.Context, *rig.Cluster) {
	t.Helper()
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	cfg.Bin, cfg.Dir, cfg.Timing = bin, t.TempDir(), "fast"
	c, err := rig.Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			logTails(t, c)
		}
		c.Close()
	})
	return ctx, c
}

func logTails(t *testing.T, c *rig.Cluster) {
	for _, p := range append(append([]*rig.Process{}, c.Servers...), c.Agents...) {
		b, err := os.ReadFile(p.LogFile)
		if err != nil {
			continue
		}
		lines := strings.Split(strings.TrimSpace(string(b)), "\n")
		t.Logf("--- %s\n%s", p.Name, strings.Join(lines[max(0, len(lines)-25):], "\n"))
	}
}

// said is the standard output, standard error and exit code of a command.
type said struct {
	out, err string
	code     int
}

// call runs a program with additional environment variables, and fails the test if the program runs
// longer than patience.
func call(t *testing.T, env []string, name string, args ...string) said {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var out, errs strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	if ctx.Err() != nil {
		t.Fatalf("%s %v: still running after %s\n%s%s", filepath.Base(name), args, patience, out.String(), errs.String())
	}
	s := said{out: out.String(), err: errs.String(), code: 0}
	if exit, ok := err.(*exec.ExitError); ok {
		s.code = exit.ExitCode()
	} else if err != nil {
		t.Fatal(err)
	}
	return s
}

// llmos runs an llmos command against the cluster.
func llmos(t *testing.T, c *rig.Cluster, args ...string) said {
	t.Helper()
	return call(t, []string{"LLMOS_CLIENT_DIR=" + c.ClientDir()}, c.LLMOS(), args...)
}
