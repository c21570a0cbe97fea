package taskconventions

import (
	"strings"
	"testing"
)

func TestShellScriptIndex(t *testing.T) {
	for command, want := range map[string]int{
		"sh -c SCRIPT":                          2,
		"/bin/bash -lc SCRIPT name argument":    2,
		"timeout 1h bash -euo pipefail -c TEXT": 6,
		"bash --norc --rcfile rc -c -e -- TEXT": 7,
		"bash train.sh -c config":               -1,
		"python -c PROGRAM":                     -1,
		"sh -c":                                 -1,
		"train --shell sh output zsh -c SCRIPT": 6,
	} {
		if got := ShellScriptIndex(strings.Fields(command)); got != want {
			t.Errorf("ShellScriptIndex(%q) = %d, want %d", command, got, want)
		}
	}
}
