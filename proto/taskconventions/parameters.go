package taskconventions

import (
	"path"
	"slices"
	"strings"
)

const parameterEnvPrefix = EnvPrefix + "PARAM_"

// ParameterEnvName returns the name of the variable with the value of a sweep's parameter, such as
// LLMOS_PARAM_BATCH_SIZE for the parameter "batch-size".
func ParameterEnvName(name string) string { return parameterEnvPrefix + envNamePart(name) }

// IsParameterEnv reports whether the named variable holds the value of a sweep's parameter.
func IsParameterEnv(name string) bool { return strings.HasPrefix(name, parameterEnvPrefix) }

// scriptShells lists the shells that run the script after -c and expand ${NAME} in the script.
var scriptShells = []string{"sh", "ash", "bash", "csh", "dash", "ksh", "mksh", "tcsh", "zsh"}

// shellOptionsWithValue lists the long shell options that take the next argument as their value.
var shellOptionsWithValue = []string{"--rcfile", "--init-file"}

// ShellScriptIndex returns the index of the argument that a shell parses as a script, or -1. Unlike
// IsShellCommand, it also recognizes a shell with options, arguments or a wrapper, as in
// "timeout 1h bash -euo pipefail -c SCRIPT NAME".
func ShellScriptIndex(command []string) int {
	for i, arg := range command {
		if !slices.Contains(scriptShells, path.Base(arg)) {
			continue
		}
		if at := scriptAfterOptions(command[i+1:]); at >= 0 {
			return i + 1 + at
		}
	}
	return -1
}

// scriptAfterOptions returns the index of a shell's first operand if the options include -c, and
// otherwise -1.
func scriptAfterOptions(args []string) int {
	hasScript := false
	for i := 0; i < len(args); i++ {
		switch arg := args[i]; {
		case slices.Contains(shellOptionsWithValue, arg):
			i++
		case strings.HasPrefix(arg, "--"):
		case strings.HasPrefix(arg, "-"), strings.HasPrefix(arg, "+"):
			hasScript = hasScript || strings.Contains(arg, "c")
			i += strings.Count(strings.ToLower(arg), "o") // -o and -O take an option name
		case hasScript:
			return i
		default:
			return -1
		}
	}
	return -1
}
