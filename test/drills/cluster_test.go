package drills

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/rig"
)

// programsEnv names the directory with the outside programs.
const programsEnv = "LLMOS_TEST_DRILL_PROGRAMS"

const timeout = 10 * time.Minute

// program returns the path of an outside program, or skips the test.
func program(t *testing.T, name string) string {
	if os.Getenv(programsEnv) == "" {
		t.Skip("make e2e-drills installs the programs and runs this test")
	}
	return filepath.Join(os.Getenv(programsEnv), name)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func freePort(t *testing.T) string {
	port, err := rig.FreePort()
	must(t, err)
	return strconv.Itoa(port)
}

// background runs a program until the test ends, and logs its output if the test fails.
func background(t *testing.T, name string, args ...string) {
	cmd := exec.Command(name, args...)
	var output strings.Builder
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = t.TempDir(), &output, &output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		if _ = cmd.Wait(); t.Failed() {
			t.Logf("%s: %s", name, output.String()[max(0, output.Len()-4000):])
		}
	})
}

// waitFor polls check until it returns nil.
func waitFor(t *testing.T, check func() error) {
	t.Helper()
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(timeout / 3); ; <-tick.C {
		if err := check(); err == nil {
			return
		} else if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

type cluster struct {
	*rig.Cluster
	t   *testing.T
	ctx context.Context
}

func startCluster(t *testing.T, cfg rig.Config) *cluster {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	var err error
	cfg.Bin, err = rig.BinDir()
	must(t, err)
	cfg.Dir = t.TempDir()
	c, err := rig.Start(ctx, cfg)
	must(t, err)
	t.Cleanup(c.Close)
	return &cluster{c, t, ctx}
}

func (c *cluster) run(args ...string) string {
	c.t.Helper()
	out, err := c.Command(c.ctx, args...).CombinedOutput()
	if err != nil {
		c.t.Fatalf("llmos %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// waitForOutput repeats an llmos command until its output contains want.
func (c *cluster) waitForOutput(want string, args ...string) {
	c.t.Helper()
	waitFor(c.t, func() error {
		if out, _ := c.Command(c.ctx, args...).CombinedOutput(); !strings.Contains(string(out), want) {
			return fmt.Errorf("llmos %s did not print %q: %s", strings.Join(args, " "), want, out)
		}
		return nil
	})
}
