package taskconventions

import (
	"path"
	"slices"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// This file detects which program a role's command starts. Servers use the result to detect a job's
// framework, and agents to detect a command that launches MPI ranks itself. Only the first program
// is examined, so a launcher inside a wrapper script is not detected.

// shells lists the shells whose -c argument is inspected.
var shells = []string{"sh", "bash", "dash"}

var envAssignmentPattern = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_]*=`)

// IsShellCommand reports whether command has the form sh -c TEXT.
func IsShellCommand(command []string) bool {
	return len(command) == 3 && command[1] == "-c" && slices.Contains(shells, path.Base(command[0]))
}

// ProgramArgs returns the program that command starts and the program's arguments. For a shell
// command, it splits the shell text at whitespace without interpreting quotes. It skips leading
// `exec`, `env` and variable assignments.
func ProgramArgs(command []string) []string {
	words, inShell := command, IsShellCommand(command)
	if inShell {
		words = strings.Fields(command[2])
	}
	for len(words) > 0 && (inShell && words[0] == "exec" || path.Base(words[0]) == "env" || envAssignmentPattern().MatchString(words[0])) {
		words = words[1:]
	}
	return words
}

// IsMPICommand reports whether command starts Open MPI's mpirun under any of its names.
func IsMPICommand(command []string) bool {
	words := ProgramArgs(command)
	return len(words) > 0 && slices.Contains([]string{"mpirun", "mpiexec", "orterun", "prterun"}, path.Base(words[0]))
}

// MayRedirectOutput reports whether command is a shell command that may redirect the program's
// output.
func MayRedirectOutput(command []string) bool {
	return IsShellCommand(command) && strings.ContainsAny(command[2], ">|&`(")
}

// torchrunModules lists the modules that start torchrun through `python -m`.
var torchrunModules = []string{"torch.distributed.run", "torch.distributed.launch", "accelerate.commands.launch"}

// IsTorchrunCommand reports whether command starts PyTorch's torchrun, either directly, as a Python
// module, or through `accelerate launch`. Accelerate falls back to torchrun's settings.
func IsTorchrunCommand(command []string) bool { return startsTorchrun(ProgramArgs(command)) }

func startsTorchrun(words []string) bool {
	if len(words) == 0 {
		return false
	}
	switch path.Base(words[0]) {
	case "torchrun", "accelerate-launch":
		return true
	case "accelerate":
		return len(words) > 1 && words[1] == "launch"
	}
	module := slices.Index(words, "-m")
	return strings.HasPrefix(path.Base(words[0]), "python") && module > 0 && module+1 < len(words) && slices.Contains(torchrunModules, words[module+1])
}

// IsPyTorchLauncher reports whether command starts torchrun, Lightning's `fabric run` or
// DeepSpeed's launcher.
func IsPyTorchLauncher(command []string) bool {
	words := ProgramArgs(command)
	if len(words) == 0 {
		return false
	}
	program := path.Base(words[0])
	return program == "deepspeed" || program == "fabric" && len(words) > 1 && words[1] == "run" || startsTorchrun(words)
}
