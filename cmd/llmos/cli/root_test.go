package cli

import (
	"slices"
	"strings"
	"testing"

	"llmos/cmd/llmos/cli/clibase"
)

// TestRootCommandBuildsOnlyInvokedSubcommand checks that rootCommand constructs only the subcommand
// named in the arguments, and that each subcommand is registered under its own name.
func TestRootCommandBuildsOnlyInvokedSubcommand(t *testing.T) {
	a := clibase.NewApp()
	all := rootCommand(a).Commands()
	if len(all) < 50 {
		t.Errorf("rootCommand() has %d subcommands, want at least 50", len(all))
	}
	for _, want := range all {
		got := rootCommand(a, want.Name(), "--help").Commands()
		if len(got) != 1 || got[0].Name() != want.Name() || got[0].GroupID != want.GroupID {
			t.Errorf("rootCommand(%s) built %d subcommands, want only that command, in its usual group", want.Name(), len(got))
		}
	}
	for _, args := range [][]string{{"--help"}, {"help", "ps"}, {"pss"}} {
		if got := rootCommand(a, args...).Commands(); len(got) != len(all) {
			t.Errorf("rootCommand(%q) built %d subcommands, want all %d", args, len(got), len(all))
		}
	}
}

func TestUnknownCommandFailsWithSuggestion(t *testing.T) {
	rig := newCommandRunner(t, "")
	for line, want := range map[string]string{
		"submit": "llmos run?", "jobs": "llmos ps?", "kill train": "llmos stop?", "describe": "llmos why?",
		"service restart": "the subcommand install", "service install gateway": "server or agent",
	} {
		if got := rig.runCommand(t, strings.Fields(line)); got.code != clibase.ExitInvalid || !strings.Contains(got.errors, want) {
			t.Errorf("llmos %s exited with code %d and printed %q, want a usage error that contains %q", line, got.code, got.errors, want)
		}
	}
}

func TestVersionFlagMatchesVersionCommand(t *testing.T) {
	rig := newCommandRunner(t, "")
	got, want := rig.runCommand(t, []string{"--version"}), rig.runCommand(t, []string{"version"})
	if got.code != 0 || got.output != want.output {
		t.Errorf("llmos --version exited with code %d and printed %q, want code 0 and %q", got.code, got.output, want.output)
	}
}

func TestPSCommandSendsFiltersToServer(t *testing.T) {
	rig := newCommandRunner(t, "ps")
	got := rig.runCommand(t, strings.Fields("ps --user ann --queue vision --state failed"))
	for _, want := range []string{"ann", "vision", "state"} {
		if !slices.ContainsFunc(got.requests, func(field string) bool { return strings.Contains(field, want) }) {
			t.Errorf("llmos ps sent the request %q, want it to contain %q", got.requests, want)
		}
	}
	if got := rig.runCommand(t, strings.Fields("ps --state done")); got.code != clibase.ExitInvalid ||
		!strings.Contains(got.errors, "succeeded") {
		t.Errorf("llmos ps --state done exited with code %d and printed %q, want a usage error that lists the states",
			got.code, got.errors)
	}
}
