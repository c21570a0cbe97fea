package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"llmos/test/harness/clitest"
	"llmos/test/harness/wait"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"llmos": func() { Main("") }, "jupyter-lab": fakeJupyterMain})
}

// TestCLIBehaviorMatchesTestScripts runs the testscript files in testdata/script, which start llmos as a process.
func TestCLIBehaviorMatchesTestScripts(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	testscript.Run(t, testscript.Params{
		Dir: "testdata/script",
		Setup: func(env *testscript.Env) error {
			env.Setenv("HOME", filepath.Join(env.WorkDir, "home"))
			env.Setenv("NO_COLOR", "1")
			return os.MkdirAll(filepath.Join(env.WorkDir, "home"), 0o700)
		},
		Cmds:                map[string]func(ts *testscript.TestScript, neg bool, args []string){"eventually": retryScriptCommand},
		UpdateScripts:       *clitest.Rewrite,
		RequireExplicitExec: true,
	})
}

// retryScriptCommand implements the script command `eventually`, which repeats a command until it
// succeeds. With `eventually grep PATTERN COMMAND...`, the output must also match PATTERN.
func retryScriptCommand(ts *testscript.TestScript, neg bool, args []string) {
	pattern := regexp.MustCompile("")
	if len(args) > 2 && args[0] == "grep" {
		pattern, args = regexp.MustCompile(args[1]), args[2:]
	}
	if neg || len(args) == 0 {
		ts.Fatalf("usage: eventually [grep PATTERN] COMMAND [ARGUMENT...]")
	}
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	ts.Check(wait.Poll(ctx, func() error {
		if err := ts.Exec(args[0], args[1:]...); err != nil {
			return fmt.Errorf("the command %q failed: %w", args, err)
		}
		if stdout := ts.ReadFile("stdout"); !pattern.MatchString(stdout) {
			return fmt.Errorf("the command %q printed %q, want a match for %q", args, stdout, pattern)
		}
		return nil
	}))
}
