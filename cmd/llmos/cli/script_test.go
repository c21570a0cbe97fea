package cli

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
)

var rewrite = flag.Bool("rewrite", false, "write what the program says into testdata")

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
		Cmds:                map[string]func(ts *testscript.TestScript, neg bool, args []string){"eventually": eventually},
		UpdateScripts:       *rewrite,
		RequireExplicitExec: true,
	})
}

const (
	eventuallyMost  = time.Minute
	eventuallyEvery = 50 * time.Millisecond
)

// eventually is a script command that repeats a command until it succeeds. With `eventually grep
// PATTERN COMMAND...`, the output must also match PATTERN.
func eventually(ts *testscript.TestScript, neg bool, args []string) {
	pattern := regexp.MustCompile("")
	if len(args) > 2 && args[0] == "grep" {
		pattern, args = regexp.MustCompile(args[1]), args[2:]
	}
	if neg || len(args) == 0 {
		ts.Fatalf("usage: eventually [grep PATTERN] COMMAND [ARGUMENT...]")
	}
	tick := time.NewTicker(eventuallyEvery)
	defer tick.Stop()
	for deadline := time.Now().Add(eventuallyMost); ; <-tick.C {
		err := ts.Exec(args[0], args[1:]...)
		if err == nil && pattern.MatchString(ts.ReadFile("stdout")) {
			return
		}
		if time.Now().After(deadline) {
			ts.Fatalf("%q did not come true: %v", args, err)
		}
	}
}
