package cli

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

func TestEveryErrorKindHasExitCode(t *testing.T) {
	for number, name := range pb.ErrorKind_name {
		kind := pb.ErrorKind(number)
		code, known := clibase.ExitCodeByKind[kind]
		if !known {
			t.Errorf("error kind %s has no entry in exitCodeByKind", name)
		}
		a, _, errOut := clitest.NewTestApp()
		if kind == pb.ErrorKind_ERROR_KIND_UNSPECIFIED {
			continue
		}
		if got := a.ReportError(context.Background(), fault.New(kind, "a sentence").Hint("a way out")); got != code ||
			got == clibase.ExitOK {
			t.Errorf("reportError(%s) = %d, want the nonzero exit code %d", name, got, code)
		}
		if want := "llmos: a sentence\nhint: a way out\n"; errOut.String() != want {
			t.Errorf("reportError(%s) printed %q, want %q", name, errOut, want)
		}
	}
	a, _, errOut := clitest.NewTestApp()
	if got := a.ReportError(context.Background(), nil); got != clibase.ExitOK {
		t.Errorf("reportError(nil) = %d, want 0", got)
	}
	if got := a.ReportError(context.Background(), clibase.ExitStatus(42)); got != 42 || errOut.Len() > 0 {
		t.Errorf("reportError(exitStatus(42)) returned %d and printed %q, want 42 and no output", got, errOut)
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(signalError{Signal: os.Interrupt})
	if got := a.ReportError(ctx, context.Canceled); got != clibase.ExitInterrupted ||
		errOut.String() != "llmos: stopped by signal: interrupt\n" {
		t.Errorf("reportError() after an interrupt returned %d and printed %q, want %d and \"stopped by signal\"",
			got, errOut, clibase.ExitInterrupted)
	}
	errOut.Reset()
	if got := a.ReportError(ctx, errors.New("the disk is full")); got != clibase.ExitFailed || !strings.Contains(errOut.String(), "disk") {
		t.Errorf("reportError() for a disk error during an interrupt returned %d and printed %q, want %d and that error",
			got, errOut, clibase.ExitFailed)
	}
}

// TestEveryCommandHasHelpExampleAndArgCheck checks that every command has a summary, an example and
// argument validation, and that no help line is too long.
func TestEveryCommandHasHelpExampleAndArgCheck(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if c.Short == "" || !strings.Contains(c.Example, "llmos "+strings.TrimPrefix(c.CommandPath(), "llmos ")) && c.Name() != "llmos" {
			t.Errorf("%s has the summary %q and the example %q, want a summary and an example of the command",
				c.CommandPath(), c.Short, c.Example)
		}
		if c.Args == nil {
			t.Errorf("%s has no Args validator, want one on every command", c.CommandPath())
		}
		for _, line := range strings.Split(c.Long+"\n"+c.Example, "\n") {
			if len([]rune(line)) > 120 {
				t.Errorf("the help of %s has a line of %d characters, want at most 120: %s", c.CommandPath(), len([]rune(line)), line)
			}
		}
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(rootCommand(a))
}

func TestDurationsAreFormattedCompactly(t *testing.T) {
	for want, d := range map[string]time.Duration{"0s": -time.Second, "12s": 12 * time.Second, "3m": 3 * time.Minute, "3m5s": 185 * time.Second,
		"45m": 45*time.Minute + 9*time.Second, "2h5m": 125 * time.Minute, "30h": 30 * time.Hour, "4d": 100 * time.Hour} {
		if got := clibase.FormatDuration(d); got != want {
			t.Errorf("formatDuration(%v) = %s, want %s", d, got, want)
		}
	}
}

func TestMetricValuesAreFormattedForDisplay(t *testing.T) {
	for want, v := range map[string]float64{"1.831": 1.83112, "5400": 5400.4, "54.0k": 54000, "-2.50M": -2.5e6, "1e+09": 1e9, "0.0003": 0.0003, "0": 0, "-12.5": -12.5} {
		if got := clibase.FormatMetricValue(v); got != want {
			t.Errorf("formatMetricValue(%v) = %s, want %s", v, got, want)
		}
	}
}

func TestServerAddressListsAreMerged(t *testing.T) {
	for _, c := range []struct{ known, named, want string }{
		{"a b", "", "a b"}, {"a", "b c a", "a b c"}, {"a b", "b c", "b c"}, {"", "x", "x"},
	} {
		if got := strings.Join(credentials.MergeServerAddrs(strings.Fields(c.known), strings.Fields(c.named)), " "); got != c.want {
			t.Errorf("MergeServerAddrs(%q, %q) = %q, want %q", c.known, c.named, got, c.want)
		}
	}
}

func TestClientDirSourcesFollowPrecedenceOrder(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	vars := map[string]string{}
	a.LookupEnv = func(name string) (string, bool) { v, ok := vars[name]; return v, ok }
	if _, err := credentials.ResolveClientDir(a.Getenv, ""); err == nil {
		t.Error("ResolveClientDir() succeeded without HOME, want an error")
	}
	for _, step := range []struct{ name, value, want string }{
		{"HOME", "/h", "/h/.config/llmos"}, {"XDG_CONFIG_HOME", "/x", "/x/llmos"}, {"LLMOS_CLIENT_DIR", "/l", "/l"},
	} {
		vars[step.name] = step.value
		if got, err := credentials.ResolveClientDir(a.Getenv, ""); err != nil || got != step.want {
			t.Errorf("ResolveClientDir() with %s = %s, %v; want %s", step.name, got, err, step.want)
		}
	}
	if got, _ := credentials.ResolveClientDir(a.Getenv, "/flag"); got != "/flag" {
		t.Errorf("ResolveClientDir(/flag) = %s, want /flag", got)
	}
}
