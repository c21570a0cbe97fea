package jobsubmit

import (
	"cmp"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/shellword"
	"llmos/proto/slurm"
	"llmos/proto/subjobs"
	"llmos/proto/util/lazyregexp"
)

// This file rejects a job that would run a Slurm script without the resources in its #SBATCH lines.

var (
	// scriptLauncher matches the programs that run their first operand.
	scriptLauncher = lazyregexp.New(`^((ba|da|k|z|t?c)?sh|python[\d.]*|perl|Rscript|julia|source|\.|` +
		`env|exec|time|nice|nohup|timeout|stdbuf|uv|if|then|else|do)$`)
	// launcherArgument matches the options, assignments and numbers before that operand.
	launcherArgument = lazyregexp.New(`^([-+].*|\w+=.*|[\d.]+[smhd]?|pipefail|run)$`)
	// commandStringOption matches the option of a shell whose operand is a list of commands.
	commandStringOption = lazyregexp.New(`^-[a-z]*c[a-z]*$`)
	commandSeparator    = lazyregexp.New(`[;&|()\n]`)
)

// rejectSlurmScripts returns an error if a role without resources runs a local script that has #SBATCH lines.
func (s *Submission) rejectSlurmScripts(a *clibase.App, flags *SpecFlags) error {
	for _, spec := range s.Specs {
		for _, role := range subjobs.Roles(spec) {
			dir := cmp.Or(flags.Sources.Projects[role].Dir, role.Workdir)
			runsLocalFiles := dir != "" || role.Image == ""
			if !runsLocalFiles || proto.Size(role.Resources) > 0 || role.Count > 1 {
				continue
			}
			for _, name := range findPrograms(role.Command) {
				file := name
				if !filepath.IsAbs(file) {
					file = filepath.Join(dir, name)
				}
				if isSlurmScript(a, file) {
					return slurmScriptError(name)
				}
			}
		}
	}
	return nil
}

func slurmScriptError(name string) error {
	return clibase.InvalidInputf("the job would ignore the #SBATCH lines in %s, and requests no resources itself", name).
		Hint("to apply the lines, run: llmos sbatch %s; to ignore them, request resources, as in --cpu 1", shellword.Quote(name))
}

// findPrograms returns the programs and scripts that a command starts. It omits their arguments.
func findPrograms(command []string) (programs []string) {
	for i, word := range command {
		switch {
		case i > 0 && commandStringOption().MatchString(command[i-1]):
			for _, part := range commandSeparator().Split(word, -1) {
				programs = append(programs, findPrograms(strings.Fields(part))...)
			}
			return programs
		case !scriptLauncher().MatchString(path.Base(word)) && !launcherArgument().MatchString(word):
			return []string{strings.Trim(word, `"'`)}
		}
	}
	return nil
}

func isSlurmScript(a *clibase.App, name string) bool {
	const headerBytes = 16 << 10
	file, _ := a.AbsPath(name)
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
		return false
	}
	f, err := os.Open(file)
	if err != nil {
		return false
	}
	defer f.Close()
	header, _ := io.ReadAll(io.LimitReader(f, headerBytes))
	return slurm.HasDirectives(string(header))
}
