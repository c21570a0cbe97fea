package main

import (
	"regexp"
	"strings"
	"testing"
)

// TestListOfThirdPartyTrainingScriptsIsValid checks that each listed script has a repository, a
// commit, a command and a first-step pattern, and that none is listed twice.
func TestListOfThirdPartyTrainingScriptsIsValid(t *testing.T) {
	all, err := parseScripts()
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for _, s := range all {
		if len(s.commit) != 40 || strings.Count(s.repository, "/") != 1 || s.command == "" || s.step.MatchString("") {
			t.Errorf("script %s has the command %q, the commit %q and the first-step pattern %q, want OWNER/NAME, a command, a 40-digit commit and a pattern that needs output", s.link(), s.command, s.commit, s.step)
		}
		if key := s.repository + s.dir + s.command; seen[key] {
			t.Errorf("script %s with the command %q is listed twice, want once", s.link(), s.command)
		} else {
			seen[key] = true
		}
	}
}

func TestScriptOutcomeIsClassifiedFromOutput(t *testing.T) {
	for _, c := range []struct{ printed, want string }{
		{"loading\nepoch 1 loss 2\nError at the end", "first step"},
		{"urllib.error.URLError: <urlopen error [Errno -3] Temporary failure in name resolution>\nfailed", "stops for a download"},
		{"RuntimeError: Found no NVIDIA driver on your system.\nfailed", "stops for a GPU"},
		{"KeyError: 'LOCAL_RANK'\nend of it\n", "**ends: KeyError: 'LOCAL_RANK'**"},
		{"ready\nend of it\n", "**ends: end of it**"},
		{"", "**ends: nothing**"},
	} {
		stops := 0
		s := script{step: regexp.MustCompile(`epoch \d`)}
		last, stepped := scanOutput(strings.NewReader(c.printed), s.step, func() { stops++ })
		if got := describeOutcome(last, stepped); got != c.want || stepped != (stops == 1) {
			t.Errorf("describeOutcome() for the output %q = %s with %d stops, want %s and one stop only after a first step", c.printed, got, stops, c.want)
		}
	}
}
