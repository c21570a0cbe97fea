package slurmcli

import (
	"path"
	"slices"
	"strings"

	"llmos/cmd/llmos/shellscan"
	"llmos/proto/slurm"
	"llmos/proto/util/lazyregexp"
)

// This file classifies the commands in a script for "llmos slurm check".

// missingCommands holds the replacement for each Slurm command that llmos lacks.
var missingCommands = map[string]string{
	"sacctmgr": "llmos queue and llmos user",
	"sattach":  "llmos logs",
	"sbcast":   "srun cp from a shared file system",
	"scrontab": "a job file with cron",
	"sdiag":    "llmos status",
	"seff":     "llmos report",
	"sgather":  "srun cp to a shared file system",
	"sprio":    "llmos why",
	"sreport":  "llmos queue usage",
	"sshare":   "llmos queue usage",
	"sstat":    "llmos top",
	"strigger": "--mail-type",
}

var (
	// apptainerCommands includes the wrappers that some sites provide.
	apptainerCommands = []string{"apptainer", "singularity", "apptainer_wrapper", "singularity_wrapper"}
	otherRuntimes     = []string{"enroot", "docker", "podman", "podman-hpc", "shifter", "ch-run", "sarus"}
	// wrappers run the command that follows their own arguments.
	wrappers = []string{"command", "env", "exec", "mpiexec", "mpirun", "nice", "nohup", "numactl", "setsid", "stdbuf", "taskset", "time", "timeout"}
	// inertCommands do not run their arguments.
	inertCommands = []string{":", "[", "cd", "echo", "grep", "hash", "ls", "mkdir", "ml", "module", "test", "type", "which"}

	wordPattern = lazyregexp.New(`[\w.-]+`)
)

// isChecked reports whether the report covers the program with the given name.
func isChecked(name string) bool {
	return slurm.CommandNamed(name) != 0 || missingCommands[name] != "" || slices.Contains(apptainerCommands, name) || slices.Contains(otherRuntimes, name)
}

func isScript(name string) bool {
	return slices.Contains([]string{".sh", ".bash", ".sbatch", ".slurm"}, path.Ext(name))
}

func isUnknown(text string) bool { return strings.Contains(text, shellscan.Unknown) }

// Skipped implements shellscan.Visitor.
func (c *checker) Skipped(line int, reason error) {
	c.addf(line, uncertain, "not checked: cannot read the shell commands: %v", reason)
}

// Document implements shellscan.Visitor.
func (c *checker) Document(line int, text string) {
	for _, word := range wordPattern().FindAllString(text, -1) {
		if isChecked(word) {
			c.addf(line, uncertain, "not checked: %s in the input or arguments of another program", word)
		}
	}
}

// Call implements shellscan.Visitor.
func (c *checker) Call(call shellscan.Call) {
	for len(call.Words) > 0 {
		call.Words = c.checkCommand(call)
	}
}

// checkCommand checks one program, and returns the command that this program runs, if any.
func (c *checker) checkCommand(call shellscan.Call) (inner []string) {
	name := path.Base(call.Words[0])
	args := call.Words[1:]
	switch {
	case call.Words[0] == "" || slices.Contains(inertCommands, name):
	case name == "command" && strings.EqualFold(firstWord(args), "-v"):
	case isUnknown(name):
		c.addf(call.Line, uncertain, "not checked: a command that is known only when the job runs")
	case slurm.CommandNamed(name) != 0:
		if path.IsAbs(call.Words[0]) {
			c.addf(call.Line, uncertain, "warning: %s must be a link to llmos on the nodes. Call %s without a directory.", call.Words[0], name)
		}
		return c.checkSlurmCommand(slurm.CommandNamed(name), call)
	case missingCommands[name] != "":
		c.addf(call.Line, blocking, "%s: rejected. llmos does not provide this command. Use %s.", name, missingCommands[name])
	case slices.Contains(apptainerCommands, name):
		c.addf(call.Line, uncertain, "warning: %s starts containers only in an administrator's job, or in a queue with nested_containers: true.", name)
	case slices.Contains(otherRuntimes, name):
		c.addf(call.Line, blocking, "%s: rejected. llmos does not support this container runtime inside a job. Build the image outside the job, and use srun --container-image.", name)
	case name == "sudo":
		c.addf(call.Line, uncertain, "warning: the task sandbox blocks sudo in a member's job.")
		return c.unwrap(call)
	case isShell(name):
		c.checkShell(call)
	case name == "source" || name == ".":
		c.skipFile(call.Line, firstWord(args))
	case isScript(name):
		c.skipFile(call.Line, call.Words[0])
	case slices.Contains(wrappers, name):
		return c.unwrap(call)
	default:
		c.Document(call.Line, strings.Join(args, " "))
	}
	return nil
}

func firstWord(words []string) string {
	if len(words) == 0 {
		return ""
	}
	return words[0]
}

func (c *checker) skipFile(line int, name string) {
	c.addf(line, uncertain, "not checked: the commands in the file %s", name)
}

// unwrap returns the command after a wrapper's options, numbers and assignments.
func (c *checker) unwrap(call shellscan.Call) []string {
	for i := 1; i < len(call.Words); i++ {
		word := call.Words[i]
		name, _, isAssignment := strings.Cut(word, "=")
		if isAssignment && (strings.HasPrefix(name, "SLURM_") || strings.HasPrefix(name, "SRUN_") || strings.HasPrefix(name, "PYXIS_")) {
			c.addf(call.Line, uncertain, "not checked: %s in the arguments of %s", name, call.Words[0])
		}
		if !isAssignment && strings.IndexAny(word, "-0123456789") != 0 {
			return call.Words[i:]
		}
	}
	return nil
}

func (c *checker) checkShell(call shellscan.Call) {
	hasCommand := false
	for i, word := range call.Words[1:] {
		previous := call.Words[i]
		switch {
		case strings.HasPrefix(word, "--"):
		case strings.HasPrefix(previous, "-") && strings.HasSuffix(previous, "o"): // as in -eo pipefail
		case strings.HasPrefix(word, "-"):
			hasCommand = hasCommand || strings.Contains(word, "c")
		case hasCommand:
			call.ScanChild(word)
			return
		default:
			c.skipFile(call.Line, word)
			return
		}
	}
	c.addf(call.Line, uncertain, "not checked: the commands that %s reads from standard input", call.Words[0])
}
