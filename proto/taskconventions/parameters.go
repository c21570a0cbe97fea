package taskconventions

import (
	"path"
	"slices"
	"strings"
	"unicode"

	"llmos/proto/util/lazyregexp"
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

// ShellScriptIndexes returns the indexes of all arguments that a shell parses as a script. Unlike
// IsShellCommand, it also recognizes a shell with options, arguments or a wrapper, as in
// "timeout 1h bash -euo pipefail -c SCRIPT NAME".
func ShellScriptIndexes(command []string) (scripts []int) {
	for i, arg := range command {
		if !slices.Contains(scriptShells, path.Base(arg)) {
			continue
		}
		if at := scriptAfterOptions(command[i+1:]); at >= 0 {
			scripts = append(scripts, i+1+at)
		}
	}
	return scripts
}

var (
	// codeOptionPattern matches an option whose value may be code.
	codeOptionPattern = lazyregexp.New(`^(-[A-Za-z]*c|--command)$`)
	// shellOptionsPattern matches common combinations of a shell's short options that include -c.
	shellOptionsPattern = lazyregexp.New(`^-[eilux]*c[eilux]*$`)
	// codeRunnerPattern matches the wrappers, interpreters and other shells that run the value of -c.
	codeRunnerPattern = lazyregexp.New(`^(su|runuser|sg|flock|script|nix-shell|busybox|fish|nu|pwsh|xonsh|elvish|rbash|yash|psql|(python|ipython|pypy)[0-9.]*t?)$`)
)

func isCodeRunner(arg string) bool {
	name := path.Base(arg)
	return slices.Contains(scriptShells, name) || codeRunnerPattern().MatchString(name)
}

// ParameterInCode returns the first parameter variable whose value would be inserted into an argument
// that a program may run as code, or "". The script of a known shell is safe, because the agent
// leaves the references in that script for the shell.
//
// The value of -c counts as code if the value has white space, if a known wrapper, shell or
// interpreter precedes the option, or if the option may belong to a shell that is the image's
// entrypoint. Any other value is taken for a file name, as in "train -c configs/${NAME}.yaml".
func ParameterInCode(command []string) string {
	scripts := ShellScriptIndexes(command)
	entrypointScript := scriptAfterOptions(command)
	afterRunner := false
	for i, arg := range command {
		previous := ""
		if i > 0 {
			previous = command[i-1]
		}
		isCode := false
		switch hasSpace := strings.ContainsFunc(arg, unicode.IsSpace); {
		case slices.Contains(scripts, i):
		case i == entrypointScript && slices.ContainsFunc(command[:i], shellOptionsPattern().MatchString):
			isCode = true
		case codeOptionPattern().MatchString(previous):
			isCode = afterRunner || hasSpace || i == 1
		case strings.HasPrefix(arg, "--command="):
			isCode = afterRunner || hasSpace || i == 0
		case strings.HasPrefix(arg, "-c"): // the value is attached to the option
			isCode = isCodeRunner(previous)
		}
		if isCode {
			names := EnvReferences(arg)
			if at := slices.IndexFunc(names, IsParameterEnv); at >= 0 {
				return names[at]
			}
		}
		// The options after a Python script belong to the script.
		isPythonScript := strings.HasSuffix(arg, ".py") && strings.HasPrefix(path.Base(previous), "python")
		afterRunner = afterRunner && !isPythonScript || isCodeRunner(arg)
	}
	return ""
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
