package cli

import (
	"slices"
	"strings"
	"testing"
)

// TestRootCommandBuildsOnlyInvokedSubcommand checks that rootCommand constructs only the subcommand
// named in the arguments, and that each subcommand is registered under its own name.
func TestRootCommandBuildsOnlyInvokedSubcommand(t *testing.T) {
	a := newApp()
	all := a.rootCommand().Commands()
	if len(all) < 50 {
		t.Errorf("llmos has %d verbs", len(all))
	}
	for _, want := range all {
		got := a.rootCommand(want.Name(), "--help").Commands()
		if len(got) != 1 || got[0].Name() != want.Name() || got[0].GroupID != want.GroupID {
			t.Errorf("llmos %s makes %d verbs", want.Name(), len(got))
		}
	}
	for _, args := range [][]string{{"--help"}, {"help", "ps"}, {"pss"}} {
		if got := a.rootCommand(args...).Commands(); len(got) != len(all) {
			t.Errorf("llmos %s knows %d verbs of %d", args, len(got), len(all))
		}
	}
}

func TestUnknownCommandFailsWithSuggestion(t *testing.T) {
	rig := newFlagRig(t, "")
	for line, want := range map[string]string{
		"submit": "llmos run?", "jobs": "llmos ps?", "kill train": "llmos stop?", "describe": "llmos why?",
		"service restart": "the subcommand install", "service install gateway": "server or agent",
	} {
		if got := rig.observe(t, strings.Fields(line)); got.code != exitInvalid || !strings.Contains(got.errors, want) {
			t.Errorf("llmos %s: exit code %d and %q, want %q", line, got.code, got.errors, want)
		}
	}
}

func TestVersionFlagMatchesVersionCommand(t *testing.T) {
	rig := newFlagRig(t, "")
	got, want := rig.observe(t, []string{"--version"}), rig.observe(t, []string{"version"})
	if got.code != 0 || got.output != want.output {
		t.Errorf("exit code %d and %q, want %q", got.code, got.output, want.output)
	}
}

func TestPSCommandSendsFiltersToServer(t *testing.T) {
	rig := newFlagRig(t, "ps")
	got := rig.observe(t, strings.Fields("ps --user ann --queue vision --state failed"))
	for _, want := range []string{"ann", "vision", "state"} {
		if !slices.ContainsFunc(got.requests, func(field string) bool { return strings.Contains(field, want) }) {
			t.Errorf("the request %q lacks %q", got.requests, want)
		}
	}
	if got := rig.observe(t, strings.Fields("ps --state done")); got.code != exitInvalid || !strings.Contains(got.errors, "succeeded") {
		t.Errorf("an unknown state gave exit code %d and %q", got.code, got.errors)
	}
}
