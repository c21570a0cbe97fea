package processsetup

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/taskfs"
	"llmos/proto/taskconventions"
)

// Exit codes for commands that could not be started, following the shell convention.
const (
	ExitNotExecutable = 126 // the file exists but cannot be executed
	ExitNotFound      = 127 // the file does not exist
)

// maxShebangBytes limits how much of a script is read to find the interpreter. Linux uses the same
// limit.
const maxShebangBytes = 256

// pythonEnvVars are the environment variables that hold the directory of an active Python
// environment.
var pythonEnvVars = []string{"VIRTUAL_ENV", "CONDA_PREFIX"}

// ResolvedCommand is the executable that ResolveCommand found.
type ResolvedCommand struct {
	Path    string
	Warning string // message for the task log; may be empty
}

// CommandError describes why a command cannot be run, and holds the exit code to report.
type CommandError struct {
	Code   int
	Reason string
}

func newCommandError(code int, format string, args ...any) *CommandError {
	return &CommandError{Code: code, Reason: fmt.Sprintf(format, args...)}
}

// Getenv returns the value of name in env, a list of NAME=value entries. The last matching entry
// wins.
func Getenv(env []string, name string) string {
	for _, entry := range slices.Backward(env) {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

// ResolveCommand finds the executable for a task's command on this node. A bare name is looked up
// in the PATH of env, and a relative path is resolved against workdir. ResolveCommand fails if env
// names a missing Python environment and a different Python would run as a result. files is the
// root directory with the task's rights, so the result reveals nothing that the task cannot see.
func ResolveCommand(files *taskfs.Dir, name string, env []string, workdir, node string) (ResolvedCommand, *CommandError) {
	if strings.Contains(name, "/") {
		path, unusable, err := checkExecutable(files, name, workdir)
		switch {
		case path != "":
			return ResolvedCommand{Path: path, Warning: missingDirsWarning(missingPythonEnvDirs(files, env), node)}, nil
		case unusable != "":
			return ResolvedCommand{}, newCommandError(ExitNotExecutable, "command %q %s on node %s", name, unusable, node)
		case errors.Is(err, taskfs.ErrHidden):
			return ResolvedCommand{}, newCommandError(ExitNotFound, "command %q is not available on node %s, because the task sandbox hides its directory; move the program to another directory", name, node)
		case errors.Is(err, fs.ErrPermission):
			return ResolvedCommand{}, newCommandError(ExitNotExecutable, "cannot run command %q on node %s: permission denied; the task's user needs search permission on each directory of the path", name, node)
		}
		return ResolvedCommand{}, newCommandError(ExitNotFound, "command %q was not found on node %s", name, node)
	}
	path, notExecutable, missing := Getenv(env, "PATH"), "", []string(nil)
	for _, dir := range filepath.SplitList(path) {
		if isMissingPathDir(files, dir) {
			missing = append(missing, dir)
			continue
		}
		found, unusable, _ := checkExecutable(files, filepath.Join(dir, ".", name), workdir)
		if found == "" {
			notExecutable = max(notExecutable, unusable)
			continue
		}
		if f := checkPythonFallback(files, name, found, env, missing, node); f != nil {
			return ResolvedCommand{}, f
		}
		return ResolvedCommand{Path: found, Warning: missingDirsWarning(missing, node)}, nil
	}
	if notExecutable != "" {
		return ResolvedCommand{}, newCommandError(ExitNotExecutable, "command %q %s on node %s", name, notExecutable, node)
	}
	reason := fmt.Sprintf("command %q was not found on node %s (PATH=%s)", name, node, path)
	if len(missing) > 0 {
		reason += "; " + missingDirsWarning(missing, node)
	}
	return ResolvedCommand{}, &CommandError{Code: ExitNotFound, Reason: reason}
}

// checkExecutable returns the absolute path in found if the file is executable. If the file exists
// but cannot be executed, unusable holds the reason. err is set if the task cannot find the file.
func checkExecutable(files *taskfs.Dir, path, workdir string) (found, unusable string, err error) {
	if !filepath.IsAbs(path) {
		path = filepath.Join(workdir, path)
	}
	info, err := files.Stat(path)
	switch {
	case err != nil:
		return "", "", err
	case info.IsDir():
		return "", "is a directory", nil
	case !info.Mode().IsRegular() || info.Mode()&0o111 == 0:
		return "", "is not executable", nil
	}
	return path, "", nil
}

// isMissingPathDir reports whether the PATH entry dir does not exist for the task. Relative entries
// and entries of the default PATH are never reported.
func isMissingPathDir(files *taskfs.Dir, dir string) bool {
	if !filepath.IsAbs(dir) || slices.Contains(filepath.SplitList(taskconventions.DefaultPath), dir) {
		return false
	}
	_, err := files.Stat(dir)
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, taskfs.ErrHidden)
}

// missingPythonEnvDirs returns the bin directories of active Python environments that are in PATH
// but do not exist.
func missingPythonEnvDirs(files *taskfs.Dir, env []string) (missing []string) {
	for _, v := range pythonEnvVars {
		if envDir := Getenv(env, v); envDir != "" {
			if dir := filepath.Join(envDir, "bin"); isMissingPathDir(files, dir) && slices.Contains(filepath.SplitList(Getenv(env, "PATH")), dir) {
				missing = append(missing, dir)
			}
		}
	}
	return missing
}

// checkPythonFallback returns an error if found is a Python program that was selected only because
// a Python environment earlier in PATH is missing.
func checkPythonFallback(files *taskfs.Dir, name, found string, env, missing []string, node string) *CommandError {
	for _, v := range pythonEnvVars {
		envDir := Getenv(env, v)
		if envDir != "" && slices.Contains(missing, filepath.Join(envDir, "bin")) && isPythonProgram(files, found) {
			return newCommandError(ExitNotFound, "%s: the Python environment %s does not exist on node %s, so %q would run %s from a different environment; "+
				"create the environment on a file system that the node can access, or submit with llmos run --no-environment", v, envDir, node, name, found)
		}
	}
	return nil
}

// isPythonProgram reports whether path is a Python interpreter or a script with a Python shebang
// line.
func isPythonProgram(files *taskfs.Dir, path string) bool {
	if strings.HasPrefix(filepath.Base(path), "python") {
		return true
	}
	f, err := files.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	line, _ := bufio.NewReaderSize(f, maxShebangBytes).ReadSlice('\n') // on error, use the partial line
	return strings.HasPrefix(string(line), "#!") && strings.Contains(string(line), "python")
}

func missingDirsWarning(missing []string, node string) string {
	switch len(missing) {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("PATH contains %s, which does not exist on node %s", missing[0], node)
	}
	return fmt.Sprintf("PATH contains %s, which do not exist on node %s", strings.Join(missing, ", "), node)
}
