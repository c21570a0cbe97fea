package envbuild

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"llmos/agent/envspec"
)

// This file handles uv in a task. "uv run" uses the built environment as it is, because a check would
// build the project's package again in every task. uv then also ignores --extra and --group, so a
// wrapper turns the check back on for a command that requests more than the environment has.

// UVCommand is the hidden subcommand of the llmos binary that runs in place of uv.
const UVCommand = "uv-wrapper"

const exitNotFound = 127

func (b *builder) writeUVWrapper() error {
	if b.uv == "" || b.sitePackages() == "" {
		return nil
	}
	dir := filepath.Join(b.root, wrappersDir)
	script := "#!/bin/sh\nexec \"${LLMOS_PROGRAM:-llmos}\" " + UVCommand + " \"${0%/*}/..\" \"$@\"\n"
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "uv"), []byte(script), 0o755)
}

// UVMain replaces this process with uv. args has the environment's root, and then uv's arguments. UVMain
// returns an exit code only on failure.
func UVMain(args []string) int {
	self, _ := os.Executable()
	dirs := slices.DeleteFunc(filepath.SplitList(os.Getenv("PATH")), func(dir string) bool { return filepath.Base(dir) == wrappersDir })
	uv := findProgram("uv", append(dirs, filepath.Dir(self)))
	if len(args) == 0 || uv == "" {
		fmt.Fprintln(os.Stderr, "llmos: this node has no uv; an administrator can put the binary into /usr/local/bin")
		return exitNotFound
	}
	cwd, _ := os.Getwd()
	env := uvEnvironment(filepath.Clean(args[0]), cwd, args[1:], os.Environ())
	fmt.Fprintln(os.Stderr, "llmos: cannot run uv:", syscall.Exec(uv, append([]string{uv}, args[1:]...), env))
	return exitNotFound
}

// uvEnvironment returns the environment variables for a uv command in the directory cwd.
func uvEnvironment(root, cwd string, args, env []string) []string {
	var l layout
	if dir, err := os.OpenRoot(root); err == nil {
		l, _ = readLayout(dir) // the agent has verified the file
		dir.Close()
	}
	// uv gets the settings that it had in the build. Its cache is on another mount, so uv cannot link files.
	for _, v := range append(readInstallerSettings(env, cwd, "/").mirrored, "UV_LINK_MODE=copy") {
		if name, _, _ := strings.Cut(v, "="); lookupEnv(env, name) == "" && !strings.HasPrefix(name, "PIP_") {
			env = append(env, v)
		}
	}
	run, project := envspec.ParseUVRun(args), filepath.Join(root, l.SourceDir, l.Subdir, l.Project)
	isBuilt := !run.OtherProject && lookupEnv(env, "UV_PROJECT") == "" && findProject(cwd) == findProject(project)
	if isBuilt && l.Subdir != "" { // the workspace surrounds only this path of the working directory
		env = append(env, "UV_PROJECT="+project)
	}
	if isBuilt && !slices.ContainsFunc(run.Selection, func(flag string) bool { return !slices.Contains(l.Selection, flag) }) {
		return env
	}
	return slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, "UV_NO_SYNC=") })
}

// findProject returns the real path of the nearest directory at or above dir with a pyproject.toml, or "".
func findProject(dir string) string {
	dir, _ = filepath.EvalSymlinks(dir)
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if exists(filepath.Join(dir, "pyproject.toml")) {
			return dir
		}
	}
	return ""
}
