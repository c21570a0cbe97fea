package cli

import (
	"testing"

	"llmos/cmd/llmos/cli/inspectcmd"
	"llmos/test/harness/clitest"
)

// TestFlagsOverrideEnvironmentVariables checks the order of precedence: flags, then environment
// variables, then defaults.
func TestFlagsOverrideEnvironmentVariables(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	a.LookupEnv = func(name string) (string, bool) { return "10.0.0.1:7300,10.0.0.2:7300", name == "LLMOS_JOIN" }
	for _, args := range [][]string{nil, {"--join", "h:1"}} {
		cmd := agentCommand(a)
		if err := cmd.ParseFlags(args); err != nil {
			t.Fatal(err)
		}
		if err := applyEnvToFlags(a, cmd); err != nil {
			t.Fatal(err)
		}
		got, _ := cmd.Flags().GetStringSlice("join")
		if want := 2 - len(args)/2; len(got) != want {
			t.Errorf("the arguments %v selected the servers %v, want %d servers", args, got, want)
		}
	}
	a.LookupEnv = func(name string) (string, bool) { return "soon", name == "LLMOS_PORT_RANGE" || name == "LLMOS_SERVER" }
	if cmd := inspectcmd.PSCommand(a); applyEnvToFlags(a, cmd) != nil {
		t.Error("applyEnvToFlags() rejected the server addresses in the environment, want success")
	}
}
