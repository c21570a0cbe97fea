package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/test/harness/clitest"
)

func helpText(t *testing.T, args ...string) string {
	t.Helper()
	a, out, errOut := clitest.NewTestApp()
	if code := run(t.Context(), a, append(args, "--help")); code != clibase.ExitOK {
		t.Fatalf("llmos %v --help exited with code %d and printed %q, want code 0", args, code, errOut.String())
	}
	return out.String()
}

func TestRootHelpListsCommandsBeforeExitCodes(t *testing.T) {
	before, _, found := strings.Cut(helpText(t), exitCodesHelp)
	if !found || !strings.Contains(before, "Additional Commands:") {
		t.Errorf("llmos --help printed %q, want the commands and then the exit codes", helpText(t))
	}
	if strings.Contains(helpText(t, "ps"), exitCodesHelp) {
		t.Error("llmos ps --help printed the exit codes, want them only in llmos --help")
	}
}

func TestGroupedHelpListsEveryVisibleFlagOnce(t *testing.T) {
	known := map[string]bool{}
	for _, name := range []string{"run", "plan", "shell", "workspace", "notebook", "serve"} {
		_, usage, _ := strings.Cut(helpText(t, name), "\nUsage:\n")
		headings := regexp.MustCompile(`(?m)^\w.* flags:$`).FindAllString(usage, -1)
		if len(headings) == 0 || headings[0] != "Common flags:" || headings[len(headings)-1] != "Connection flags:" {
			t.Errorf("llmos %s --help has the headings %q, want common flags first and connection flags last", name, headings)
		}
		counts := map[string]int{}
		for _, match := range regexp.MustCompile(`(?m)^  (?:-\w,|   ) --([\w-]+)`).FindAllStringSubmatch(usage, -1) {
			counts[match[1]]++
		}
		cmd := rootCommand(clibase.NewApp(), name).Commands()[0]
		cmd.InitDefaultHelpFlag()
		cmd.Flags().VisitAll(func(flag *pflag.Flag) {
			known[flag.Name] = true
			want := 1
			if flag.Hidden {
				want = 0
			}
			if got := counts[flag.Name]; got != want {
				t.Errorf("llmos %s --help lists --%s %d times, want %d", name, flag.Name, got, want)
			}
		})
	}
	for _, group := range jobsubmit.JobFlagGroups {
		for _, name := range group.Names {
			if !known[name] {
				t.Errorf("the group %q names --%s, which no command has", group.Title, name)
			}
		}
	}
}
