package drills

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// programsEnv names the directory with the third-party programs.
const programsEnv = "LLMOS_TEST_DRILL_PROGRAMS"

// programPathOrSkip returns the path of a third-party program, or skips the test.
func programPathOrSkip(t *testing.T, name string) string {
	if os.Getenv(programsEnv) == "" {
		t.Skip("make e2e-drills installs the programs and runs this test")
	}
	return filepath.Join(os.Getenv(programsEnv), name)
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func freePort(t *testing.T) string {
	port, err := rig.FreePort()
	mustSucceed(t, err)
	return strconv.Itoa(port)
}

// startBackgroundProgram runs a program until the test ends, and logs its output if the test fails.
func startBackgroundProgram(t *testing.T, name string, args ...string) {
	cmd := exec.Command(name, args...)
	var output strings.Builder
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = t.TempDir(), &output, &output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	mustSucceed(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		if _ = cmd.Wait(); t.Failed() {
			t.Logf("%s: %s", name, output.String()[max(0, output.Len()-4000):])
		}
	})
}

type testCluster struct {
	*fixture.Cluster
}

func startCluster(t *testing.T, cfg rig.Config) *testCluster {
	t.Helper()
	return &testCluster{fixture.Start(t, cfg)}
}

func (c *testCluster) mustRunCLI(args ...string) string {
	c.T.Helper()
	out, err := c.Command(c.Ctx, args...).CombinedOutput()
	if err != nil {
		c.T.Fatalf("llmos %s failed with %v, want success; output:\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}
