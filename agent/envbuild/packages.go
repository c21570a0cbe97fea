package envbuild

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/util/textfile"
)

// This file selects the installer, and installs a project's Python packages.

func (b *builder) python() string { return filepath.Join(b.prefix, "bin", "python") }

// sitePackages returns the environment's package directory, or "" if the environment has no Python.
func (b *builder) sitePackages() string { return findSitePackages(b.prefix) }

func findSitePackages(prefix string) string {
	versions, _ := os.ReadDir(filepath.Join(prefix, "lib"))
	for _, v := range versions {
		if dir := filepath.Join(prefix, "lib", v.Name(), "site-packages"); v.IsDir() && exists(dir) {
			return dir
		}
	}
	return ""
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// installPackages creates the virtual environment and installs the requirements.
func (b *builder) installPackages(ctx context.Context) error {
	if b.Requirements == "" && b.uv == "" && findProgram("python3", b.ToolDirs) == "" {
		return nil // the setup script may install something other than Python packages
	}
	err := b.provideUV(ctx)
	switch name := filepath.Base(b.Requirements); {
	case err != nil:
	case b.Requirements == "":
		if findProgram("python3", b.ToolDirs) != "" || b.setupUsesUV() {
			err = b.createVenv(ctx)
		}
	case b.isUVProject():
		err = b.syncProject(ctx)
	case name == "setup.py", name == "setup.cfg":
		target := "./" + strings.TrimSuffix(filepath.Dir(b.Requirements), ".")
		if extras := b.Extras(); len(extras) > 0 {
			target += "[" + strings.Join(extras, ",") + "]"
		}
		err = b.installLikePip(ctx, "-e", target)
	default:
		err = b.installLikePip(ctx, "-r", b.Requirements)
	}
	if err != nil {
		return fmt.Errorf("cannot install the dependencies from %s: %w", cmp.Or(b.Requirements, "the setup script"), err)
	}
	return nil
}

func (b *builder) isUVProject() bool {
	return slices.Contains([]string{"uv.lock", "pyproject.toml"}, filepath.Base(b.Requirements))
}

func (b *builder) setupUsesUV() bool {
	return len(envspec.VariablesIn([]byte(b.Setup), map[string]string{"uv": "", "uvx": ""})) > 0
}

// syncProject installs a project as "uv run" does. uv therefore updates a lock file that is out of date.
func (b *builder) syncProject(ctx context.Context) error {
	if ignored := b.settings.ignoredBySync; len(ignored) > 0 {
		b.log.printf("uv does not apply these pip settings to a project: %s; use the table [tool.uv] in pyproject.toml instead", strings.Join(ignored, ", "))
	}
	args := slices.Concat([]string{"sync"}, b.Selection, b.settings.uvFlags)
	if dir := filepath.Dir(b.Requirements); dir != "." {
		args = append(args, "--project", dir)
	}
	return b.explainPythonError(b.runUV(ctx, args...))
}

// installLikePip runs "pip install" with args. uv is faster, but pip defines the format of the
// requirements, so pip has the last word unless the job has configured uv itself.
func (b *builder) installLikePip(ctx context.Context, args ...string) error {
	if err := b.createVenv(ctx); err != nil {
		return err
	}
	switch pipOnly := b.settings.pipOnly; {
	case b.uv == "":
	case len(pipOnly) > 0:
		b.log.printf("installing with pip, because uv has no equivalent of these pip settings: %s", strings.Join(pipOnly, ", "))
	default:
		err := b.installWithUV(ctx, args)
		if err == nil || ctx.Err() != nil || b.settings.configuresUV {
			return err
		}
		b.log.printf("pip accepts some requirements that uv rejects, so llmos tries pip")
		if err := os.RemoveAll(b.prefix); err != nil {
			return err
		}
		if err := b.createVenv(ctx); err != nil {
			return err
		}
	}
	b.providePip(ctx)
	b.wheels.addHook()
	return b.run(ctx, b.python(), slices.Concat([]string{"-m", "pip", "install", "--no-compile"}, args)...)
}

func (b *builder) installWithUV(ctx context.Context, args []string) error {
	args = slices.Concat([]string{"pip", "install"}, b.settings.uvFlags, args)
	if !b.settings.configuresUV { // pip takes the best version from all indexes
		b.Env = append(b.Env, "UV_INDEX_STRATEGY=unsafe-best-match")
	}
	out, err := b.runUV(ctx, args...)
	if bytes.Contains(out, []byte("`--pre`")) { // uv warns that it has ignored this line of a requirements file
		_, err = b.runUV(ctx, append(args, "--pre", "--upgrade", "--exact")...)
	}
	return err
}

// runUV runs uv, and returns the start of the output.
func (b *builder) runUV(ctx context.Context, args ...string) ([]byte, error) {
	cmd, out := b.command(ctx, b.uv, args...), &outputStart{}
	if args[0] == "pip" {
		cmd.Env = append(slices.Clip(cmd.Env), "VIRTUAL_ENV="+b.prefix)
	}
	err := b.runLogged(cmd, out)
	return out.text, err
}

// explainPythonError adds the way forward to the error of a uv command that could not get a Python.
func (b *builder) explainPythonError(output []byte, err error) error {
	if err == nil || !bytes.Contains(output, []byte("No interpreter found")) && !bytes.Contains(output, []byte("python-build-standalone")) {
		return err
	}
	return errors.New("the node does not have the Python version that the project requests, and uv cannot download it; " +
		"change .python-version or requires-python, install that version on the nodes, or set UV_PYTHON_INSTALL_MIRROR")
}

func (b *builder) createVenv(ctx context.Context) error {
	if b.uv != "" {
		return b.explainPythonError(b.runUV(ctx, "venv", b.prefix))
	}
	if b.Requirements == "" && !strings.Contains(b.Setup, "pip") {
		return b.createVenvWithoutUV(ctx, b.prefix, "--without-pip")
	}
	return b.createVenvWithoutUV(ctx, b.prefix)
}

func (b *builder) createVenvWithoutUV(ctx context.Context, dir string, flags ...string) error {
	python := findProgram("python3", b.ToolDirs)
	if python == "" {
		return errors.New("the node has neither uv nor python3")
	}
	if err := b.run(ctx, python, slices.Concat([]string{"-I", "-m", "venv"}, flags, []string{dir})...); err != nil {
		return fmt.Errorf("the node has no uv, and Python's venv module does not work: %w", err)
	}
	return nil
}

// provideUV installs uv from the package index if the node has no uv and the build needs it.
func (b *builder) provideUV(ctx context.Context) error {
	if b.uv != "" {
		return nil
	}
	reason, isOptional := "", false // whether pip may be enough
	switch pin := b.unmetPythonPin(ctx); {
	case pin != "":
		reason = "Python " + pin + " from .python-version"
	case b.isUVProject(), strings.HasPrefix(filepath.Base(b.Requirements), "pylock."):
		reason = b.Requirements
	case b.RunsUV:
		reason, isOptional = "the job's command", true // the requirements may list uv
	case b.setupUsesUV():
		reason, isOptional = "the setup script", true
	case b.settings.needsUV:
		reason, isOptional = "the job's uv settings", true
	default:
		return nil
	}
	b.log.printf("the node has no uv, which is needed for %s", reason)
	venv, to := filepath.Join(b.root, "bootstrap"), filepath.Join(b.root, installerDir)
	defer os.RemoveAll(venv)
	if err := b.createVenvWithoutUV(ctx, venv); err != nil {
		return err
	}
	install := b.command(ctx, filepath.Join(venv, "bin", "python"), "-I", "-m", "pip", "install", "--quiet", "uv")
	install.Env = append(slices.Clip(b.Env), "PIP_REQUIRE_HASHES=0")
	err := b.runLogged(install, &outputStart{})
	if err != nil && isOptional {
		b.log.printf("continuing without uv; to install uv on the nodes, put the binary into /usr/local/bin")
		return nil
	} else if err != nil {
		return fmt.Errorf("uv is needed for %s, and pip cannot install it: %w; put the uv binary into /usr/local/bin on the nodes", reason, err)
	}
	b.uv = filepath.Join(to, "uv")
	if err := os.Mkdir(to, 0o755); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(venv, "bin", "uv"), b.uv); err != nil {
		return err
	}
	return os.Rename(filepath.Join(venv, "bin", "uvx"), b.uv+"x")
}

// unmetPythonPin returns the version in .python-version, unless the node's python3 has that version.
func (b *builder) unmetPythonPin(ctx context.Context) string {
	data, _ := readStart(filepath.Join(b.dir, ".python-version"))
	text, _ := textfile.Normalize(data)
	for line := range strings.Lines(string(text)) {
		pin := strings.TrimSpace(line)
		if pin == "" || pin[0] == '#' {
			continue
		}
		out, _ := b.command(ctx, findProgram("python3", b.ToolDirs), "-I", "-c", "import platform; print(platform.python_version())").Output()
		version := strings.TrimSpace(string(out))
		if strings.HasPrefix(version+".", pin+".") {
			return ""
		}
		if minor := strings.TrimRight(version, "0123456789"); minor == "" || !strings.HasPrefix(pin, minor) {
			return pin
		}
		b.log.printf("using the node's Python %s, although .python-version requests %s; only uv can install another patch release", version, pin)
		break
	}
	return ""
}
