package taskconventions

import (
	"slices"
	"strings"
	"testing"
)

func TestShellScriptIndexes(t *testing.T) {
	for command, want := range map[string][]int{
		"sh -c SCRIPT":                          {2},
		"/bin/bash -lc SCRIPT name argument":    {2},
		"timeout 1h bash -euo pipefail -c TEXT": {6},
		"bash --norc --rcfile rc -c -e -- TEXT": {7},
		"bash train.sh -c config":               nil,
		"python -c PROGRAM":                     nil,
		"sh -c WRAPPER sh bash -c SCRIPT":       {2, 6},
		"sh -c":                                 nil,
		"train --shell sh output zsh -c SCRIPT": {6},
	} {
		if got := ShellScriptIndexes(strings.Fields(command)); !slices.Equal(got, want) {
			t.Errorf("ShellScriptIndexes(%q) = %d, want %d", command, got, want)
		}
	}
}

func TestParameterInCode(t *testing.T) {
	// In a command, | separates the arguments and @ is a reference to a parameter.
	for command, want := range map[string]bool{
		"-c|train @":                         true,
		"-c|@":                               true,
		"-euo|pipefail|-c|@":                 true,
		"-ce|train @":                        true,
		"su|ann|-c|@":                        true,
		"su|--command=@":                     true,
		"flock|lock|--command|@":             true,
		"/usr/bin/fish|-c|@":                 true,
		"python3.12|-uc|print(@)":            true,
		"python|-cprint(@)":                  true,
		"unknown|-c|train @":                 true,
		"sh|-c|wrapper|sh|su|-c|@":           true,
		"sh|-c|wrapper|sh|bash|-c|train @":   false,
		"train|-c|@":                         false,
		"timeout|1h|train|-c|configs/@.yaml": false,
		"--epochs|3|-c|@":                    false,
		"-batch|@":                           false,
		"python|-c|program|@":                false,
		"python|-c|print(${RANK}, '$@')":     false,
	} {
		args := strings.Split(strings.ReplaceAll(command, "@", "${LLMOS_PARAM_X}"), "|")
		if got := ParameterInCode(args); (got != "") != want {
			t.Errorf("ParameterInCode(%q) = %q, want a parameter: %t", args, got, want)
		}
	}
}

func TestOptionOfPythonScriptIsNotCode(t *testing.T) {
	if name := ParameterInCode([]string{"python3", "train.py", "-c", "${LLMOS_PARAM_CONFIG}"}); name != "" {
		t.Errorf("ParameterInCode() = %q for an option of a Python script, want none", name)
	}
}
