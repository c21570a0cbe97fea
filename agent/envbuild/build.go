// Package envbuild builds an environment from a project's dependency files, and installs the result
// for a task.
//
// Build runs as an ordinary task, with the task's user, sandbox and secrets. The job stores the
// environment as an artifact. An environment contains the absolute paths at which it was built, so
// Relocate rewrites those paths in each task's copy.
package envbuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
)

// Subdirectories of an environment.
const (
	prefixDir = "venv"   // LLMOS_ENV: the virtual environment, and the results of the setup script
	pythonDir = "python" // a Python that uv has downloaded, if the node has no suitable one
)

// Request describes an environment to build.
type Request struct {
	Workdir      string   // absolute path of the project, without symbolic links
	Requirements string   // path of uv.lock, pyproject.toml or a requirements file; may be empty
	Setup        string   // shell script; may be empty
	Env          []string // environment variables, as NAME=value
	ToolDirs     []string // directories to search for uv and python3, in order
	Log          io.Writer
}

type builder struct {
	Request
	root, prefix string
	uv           string // path of uv; empty if the node has none
}

// Build creates an environment in the directory taskconventions.EnvironmentDir of the project.
func Build(ctx context.Context, r Request) error {
	b := &builder{Request: r, root: filepath.Join(r.Workdir, taskconventions.EnvironmentDir)}
	b.prefix, b.uv = filepath.Join(b.root, prefixDir), findProgram("uv", r.ToolDirs)
	if err := errors.Join(os.RemoveAll(b.root), os.Mkdir(b.root, 0o755)); err != nil {
		return err
	}
	// The first value of a variable is a default that the job can override. The last value wins.
	b.Env = slices.Concat(mirrorIndexSettings(r.Env), []string{"UV_LINK_MODE=copy", "PIP_DISABLE_PIP_VERSION_CHECK=1"}, r.Env,
		[]string{"UV_PYTHON_INSTALL_DIR=" + filepath.Join(b.root, pythonDir), "UV_PROJECT_ENVIRONMENT=" + b.prefix})
	if err := b.installPackages(ctx); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(b.prefix, "bin"), 0o755); err != nil {
		return err
	}
	b.Env = Activate(b.Env, b.root)
	if r.Setup != "" {
		if err := b.run(ctx, "/bin/sh", "-ec", r.Setup); err != nil {
			return fmt.Errorf("the setup script failed: %w", err)
		}
	}
	// Tasks cannot write to the environment, so Python would compile every module at every start. Some
	// packages contain files that do not compile.
	compile := b.command(ctx, b.python(), "-m", "compileall", "-qq", "-f", "-j", "0", "--invalidation-mode", "unchecked-hash", filepath.Join(b.prefix, "lib"))
	_ = compile.Run()
	return prepareRelocation(b.root, r.Workdir)
}

func (b *builder) python() string { return filepath.Join(b.prefix, "bin", "python") }

// installPackages creates the virtual environment and installs the requirements.
func (b *builder) installPackages(ctx context.Context) error {
	name := filepath.Base(b.Requirements)
	if b.Requirements == "" && findProgram("python3", b.ToolDirs) == "" {
		return nil // the setup script may install something other than Python packages
	}
	var err error
	switch {
	case name == "uv.lock" || name == "pyproject.toml":
		err = b.syncProject(ctx, name == "uv.lock")
	case b.uv != "":
		if err = b.run(ctx, b.uv, "venv", b.prefix); err == nil && b.Requirements != "" {
			err = b.run(ctx, b.uv, "pip", "install", "--python", b.python(), "-r", b.Requirements)
		}
	case b.Requirements == "" && !strings.Contains(b.Setup, "pip"):
		return b.createVenv(ctx, b.prefix, "--without-pip")
	default:
		if err = b.createVenv(ctx, b.prefix); err == nil && b.Requirements != "" {
			err = b.run(ctx, b.python(), "-m", "pip", "install", "--no-compile", "-r", b.Requirements)
		}
	}
	if err != nil {
		return fmt.Errorf("cannot install the dependencies from %s: %w", cmp.Or(b.Requirements, "the setup script"), err)
	}
	// uv creates environments without pip. A failure here shows up as an error of the script.
	if b.uv != "" && strings.Contains(b.Setup, "pip") && b.command(ctx, b.python(), "-m", "ensurepip", "--default-pip").Run() != nil {
		_ = b.run(ctx, b.uv, "pip", "install", "--python", b.python(), "pip")
	}
	return nil
}

// syncProject installs a project with uv. pip cannot read uv.lock, so if the node has no uv, pip first
// installs uv from the package index.
func (b *builder) syncProject(ctx context.Context, locked bool) error {
	if b.uv == "" {
		tools := filepath.Join(b.Workdir, ".llmos-uv")
		if err := b.createVenv(ctx, tools); err != nil {
			return err
		}
		if err := b.run(ctx, filepath.Join(tools, "bin", "python"), "-m", "pip", "install", "uv"); err != nil {
			return fmt.Errorf("the node has no uv, and pip cannot install it: %w", err)
		}
		b.uv = filepath.Join(tools, "bin", "uv")
	}
	args := []string{"sync", "--project", filepath.Dir(b.Requirements)}
	if locked {
		args = append(args, "--frozen")
	}
	return b.run(ctx, b.uv, args...)
}

func (b *builder) createVenv(ctx context.Context, dir string, flags ...string) error {
	python := findProgram("python3", b.ToolDirs)
	if python == "" {
		return errors.New("the node has neither uv nor python3")
	}
	if err := b.run(ctx, python, slices.Concat([]string{"-m", "venv"}, flags, []string{dir})...); err != nil {
		return fmt.Errorf("the node has no uv, and Python's venv module does not work: %w", err)
	}
	return nil
}

func (b *builder) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env = b.Workdir, b.Env
	return cmd
}

// run runs a program and copies the command line and the output to the log.
func (b *builder) run(ctx context.Context, program string, args ...string) error {
	_, _ = fmt.Fprintln(b.Log, "+", filepath.Base(program), strings.ReplaceAll(strings.Join(args, " "), b.Workdir+"/", ""))
	cmd := b.command(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = b.Log, b.Log
	return cmd.Run()
}

// findProgram returns the path of the first executable file with the given name in dirs, or "".
func findProgram(name string, dirs []string) string {
	for _, dir := range dirs {
		if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
			return path
		}
	}
	return ""
}

// indexSettings pairs the variables with which pip and uv select package indexes.
var indexSettings = [][2]string{{"PIP_INDEX_URL", "UV_DEFAULT_INDEX"}, {"PIP_EXTRA_INDEX_URL", "UV_INDEX"}}

// mirrorIndexSettings returns variables that give each installer the other's index settings, because
// the user cannot know which installer a node has.
func mirrorIndexSettings(env []string) (mirrored []string) {
	for _, pair := range indexSettings {
		for i, name := range pair {
			if value := lookupEnv(env, name); value != "" {
				mirrored = append(mirrored, pair[1-i]+"="+value)
			}
		}
	}
	return mirrored
}

// lookupEnv returns the last value of a variable in env, or "".
func lookupEnv(env []string, name string) string {
	for _, v := range slices.Backward(env) {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

// Activate returns env with the variables that make programs use the environment in root.
func Activate(env []string, root string) []string {
	prefix := filepath.Join(root, prefixDir)
	set := []string{"LLMOS_ENV=" + prefix, "PATH=" + filepath.Join(prefix, "bin") + ":" + lookupEnv(env, "PATH")}
	if _, err := os.Lstat(filepath.Join(prefix, "pyvenv.cfg")); err == nil {
		// The last two make "uv run" use the environment as it is.
		set = append(set, "VIRTUAL_ENV="+prefix, "UV_PROJECT_ENVIRONMENT="+prefix, "UV_NO_SYNC=1")
	}
	others := slices.DeleteFunc(slices.Clone(env), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		return lookupEnv(set, name) != ""
	})
	return append(others, set...)
}
