// Package envbuild builds an environment from a project's dependency files, and installs the result
// for a task.
//
// Build runs as an ordinary task, with the task's user, sandbox and secrets. The job stores the
// environment as an artifact. See DESIGN.md.
package envbuild

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/agent/envspec"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// Entries of an environment's root directory.
const (
	prefixDir    = "venv"      // LLMOS_ENV: the virtual environment, and the results of the setup script
	pythonDir    = "python"    // a Python that uv has downloaded, if the node has no suitable one
	pipDir       = "pip"       // pip's modules, if pip is not a package of the virtual environment
	installerDir = "installer" // uv, if the node has none
	wrappersDir  = "wrappers"  // the script that runs UVCommand
	generatedDir = "generated" // the files that the build has added to the project

	// InputsFile has the envspec.Inputs of the build, as JSON.
	InputsFile = "inputs.json"
)

// Request describes an environment to build.
type Request struct {
	envspec.Options
	Workdir      string   // absolute path of the project, without symbolic links
	Workspace    string   // directory with the rest of the workspace; used only if Subdir is set
	Wheels       string   // directory with the wheels of earlier builds; need not exist
	Requirements string   // path of uv.lock, pyproject.toml, setup.py or a requirements file; may be empty
	Setup        string   // script; may be empty
	Env          []string // environment variables, as NAME=value
	ToolDirs     []string // directories to search for uv and python3, in order
	Log          io.Writer
}

type builder struct {
	Request
	log          *buildLog
	root, prefix string
	dir          string // where commands run: the copy of Workdir, as long as it exists
	scratch      string // temporary directory outside the environment and the copy of Workdir
	uv           string // path of uv; empty if the node has none
	settings     installerSettings
	wheels       *wheelServer
}

// Build creates an environment in the directory taskconventions.EnvironmentDir of the project. It writes
// the wheels for later builds to taskconventions.WheelsDir.
func Build(ctx context.Context, r Request) error {
	b := &builder{Request: r, log: newBuildLog(r.Log), uv: findProgram("uv", r.ToolDirs)}
	defer b.log.close()
	if err := b.createRoot(); err != nil {
		return err
	}
	sources, err := copySources(r, b.root)
	if err != nil {
		return fmt.Errorf("cannot copy the project: %w", err)
	}
	if b.scratch, err = os.MkdirTemp(r.Workdir, ".llmos-build-"); err != nil {
		return err
	}
	defer os.RemoveAll(b.scratch)
	b.dir = filepath.Join(sources.dir, r.Subdir)
	watcher := watchAccesses(sources.dir)
	err = b.install(ctx, sources.dir)
	accesses := watcher.stop()
	if err != nil {
		return err
	}
	accesses.LacksUV = b.uv == ""
	if r.MeasuresNamedVariables {
		if err := b.wheels.addUsedVariables(&accesses); err != nil {
			return fmt.Errorf("cannot record which environment variables the build has used: %w", err)
		}
	}
	inputs, err := sources.finish(accesses, b.prefix, b.log)
	if err != nil {
		return fmt.Errorf("cannot record which files the build has used: %w", err)
	}
	if err := b.wheels.store.export(filepath.Join(b.Workdir, taskconventions.WheelsDir), time.Now(), maxStoredWheelBytes); err != nil {
		b.log.printf("builds on other nodes cannot reuse the wheels of this build: %v", err)
	}
	b.dir = b.root // the copy of the project no longer exists
	return b.finish(ctx, inputs, layout{SourceDir: filepath.Base(sources.dir), Subdir: r.Subdir, Project: filepath.Dir(r.Requirements), Selection: r.Selection})
}

// createRoot selects the path under which the environment is built. An agent that can mount directories
// has made the output directory available at the fixed path.
func (b *builder) createRoot() error {
	b.root = filepath.Join(b.Workdir, taskconventions.EnvironmentDir)
	output, err := os.Stat(b.root)
	if fixed, fixedErr := os.Stat(taskconventions.EnvironmentRoot); err == nil && fixedErr == nil && os.SameFile(output, fixed) {
		b.root = taskconventions.EnvironmentRoot
	} else {
		if err := os.RemoveAll(b.root); err != nil {
			return err
		}
		if err := os.Mkdir(b.root, 0o755); err != nil {
			return err
		}
	}
	b.prefix = filepath.Join(b.root, prefixDir)
	return nil
}

// install installs the packages and runs the setup script. project is the copy of the project.
func (b *builder) install(ctx context.Context, project string) (err error) {
	b.settings = readInstallerSettings(b.Env, b.dir, "/")
	// The first value of a variable is a default that the job can override. The last value wins.
	b.Env = slices.Concat(b.settings.mirrored, []string{"UV_LINK_MODE=copy", "PIP_DISABLE_PIP_VERSION_CHECK=1", "PIP_ROOT_USER_ACTION=ignore"}, b.Env,
		[]string{"PWD=" + b.dir, "UV_PYTHON_INSTALL_DIR=" + filepath.Join(b.root, pythonDir), "UV_PROJECT_ENVIRONMENT=" + b.prefix})
	finish, err := b.interceptWheelBuilds(ctx, project)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, finish()) }()
	if err := b.installPackages(ctx); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(b.prefix, "bin"), 0o755); err != nil {
		return err
	}
	if b.Setup != "" {
		if err := b.runSetup(ctx); err != nil {
			return fmt.Errorf("the setup script failed: %w", err)
		}
	}
	b.providePip(ctx)
	return nil
}

// runSetup runs the setup script in the activated environment.
func (b *builder) runSetup(ctx context.Context) error {
	// A script that builds packages without isolation may need the setuptools that comes with pip.
	if strings.Contains(b.Setup, "pip") && !b.hasPipPackage() {
		_ = b.command(ctx, b.python(), "-I", "-m", "ensurepip", "--default-pip").Run() // providePip is the alternative
	}
	b.providePip(ctx)
	b.wheels.addHook()
	b.Env = Activate(b.Env, b.root, b.root)
	if b.uv != "" {
		b.Env = append(b.Env, "PATH="+lookupEnv(b.Env, "PATH")+":"+filepath.Dir(b.uv))
	}
	if !strings.HasPrefix(b.Setup, "#!") {
		return b.run(ctx, "/bin/sh", "-ec", b.Setup)
	}
	script := filepath.Join(b.root, "setup")
	// The kernel would take a carriage return as part of the interpreter's name.
	if err := os.WriteFile(script, []byte(strings.ReplaceAll(b.Setup, "\r\n", "\n")), 0o755); err != nil {
		return err
	}
	defer os.Remove(script)
	err := b.run(ctx, script)
	if errors.Is(err, os.ErrNotExist) {
		shebang, _, _ := strings.Cut(b.Setup, "\n")
		return fmt.Errorf("the node does not have the interpreter in the line %s", strings.TrimSpace(shebang))
	}
	return err
}

// finish turns the installed environment into a directory that can be stored as an artifact.
func (b *builder) finish(ctx context.Context, inputs envspec.Inputs, l layout) error {
	if b.sitePackages() != "" {
		// Otherwise every task would compile the modules that it imports. An artifact keeps no modification
		// times, so Python has to compare hashes. Some packages contain files that do not compile.
		b.log.step("compiling the Python modules")
		_ = b.command(ctx, b.python(), "-I", "-m", "compileall", "-qq", "-f", "-j", "0", "--invalidation-mode", "checked-hash", b.sitePackages()).Run()
	}
	if err := b.writeUVWrapper(); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(b.root, InputsFile), inputs); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(b.root, layoutFile), l); err != nil {
		return err
	}
	files, size, err := prepareRelocation(b.root, l)
	if err == nil {
		b.log.printf("the environment is built (%s, %s)", humanize.Plural(files, "file"), humanize.Bytes(size))
	}
	return err
}

func writeJSON(file string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return os.WriteFile(file, data, 0o644)
}
