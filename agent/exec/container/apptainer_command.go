package container

import (
	"encoding/csv"
	"path/filepath"
	"strings"

	"llmos/agent/exec/processsetup"
)

// This file builds the command line and environment for running a program in an image with
// Apptainer or Singularity. The shim starts the command like any other process, so all limits on
// processes apply.
//
// The command always requests a user namespace, because no_new_privs disables Apptainer's setuid
// starter.

// BindMount is a host path that is mounted into an Apptainer container.
type BindMount struct {
	Source, Target string
	ReadOnly       bool
}

// ApptainerCommand describes a command to run in an Apptainer image.
type ApptainerCommand struct {
	Binary        string   // path of the apptainer or singularity binary
	Image         string   // path of the image file
	Command       []string // argv, or the entrypoint's arguments if UseEntrypoint is set
	UseEntrypoint bool     // run the image's entrypoint
	Env           []string // NAME=value pairs that override the image's environment
	DefaultEnv    []string // NAME=value pairs that the image's environment overrides
	Workdir       string   // working directory inside the container
	Home          string   // host directory to mount at $HOME
	Temp          string   // host directory to mount at /tmp, unless Home is below /tmp or /var/tmp
	Overlay       string   // optional host directory that makes the image writable
	Binds         []BindMount
	NVIDIA        bool // mount the NVIDIA driver libraries
	AMD           bool // mount the AMD ROCm libraries
}

// Argv returns the Apptainer command line.
func (c ApptainerCommand) Argv() []string {
	line := []string{c.Binary, "--quiet", "exec"}
	if c.UseEntrypoint {
		line[2] = "run"
	}
	binds, without := append([]BindMount{{Source: c.Temp, Target: "/tmp"}, {Source: c.Temp, Target: "/var/tmp"}}, c.Binds...), "hostfs,tmp"
	if strings.HasPrefix(c.Home, "/tmp/") || strings.HasPrefix(c.Home, "/var/tmp/") { // mounting Temp would hide Home, so keep the host's /tmp
		binds, without = c.Binds, "hostfs"
	}
	line = append(line, "--userns", "--no-eval", "--no-mount", without, "--pwd", c.Workdir, "--home", c.Home+":"+c.homeInContainer())
	if c.Overlay != "" {
		line = append(line, "--overlay", c.Overlay)
	}
	if c.NVIDIA {
		line = append(line, "--nv")
	}
	if c.AMD {
		line = append(line, "--rocm")
	}
	for _, b := range binds {
		if b.Target != c.homeInContainer() {
			line = append(line, "--mount", b.mountOption())
		}
	}
	return append(append(line, c.Image), c.Command...)
}

func (c ApptainerCommand) homeInContainer() string {
	if home := processsetup.Getenv(c.Env, "HOME"); home != "" {
		return home
	}
	return c.Home
}

// mountOption formats b as the argument of --mount. The argument is a CSV record, so paths may
// contain any character.
func (b BindMount) mountOption() string {
	fields := []string{"type=bind", "source=" + b.Source, "destination=" + b.Target}
	if b.ReadOnly {
		fields = append(fields, "ro")
	}
	var text strings.Builder
	w := csv.NewWriter(&text)
	_ = w.Write(fields) // writing to memory cannot fail
	w.Flush()
	return strings.TrimSuffix(text.String(), "\n")
}

// Environment returns the environment of the Apptainer process. Entries of c.Env get the
// passthrough prefix, and so override the image's environment. Apptainer passes on unprefixed
// variables with lower precedence than the image's, except for Apptainer's own settings. The own
// argument lists variables that Apptainer itself needs, such as PATH.
func (c ApptainerCommand) Environment(own []string) []string {
	prefix, _ := apptainerEnvPrefixes(c.Binary)
	env := append(append([]string{"HOME=" + c.Temp, "TMPDIR=" + c.Temp}, own...), c.DefaultEnv...)
	for _, v := range c.Env {
		name, value, _ := strings.Cut(v, "=")
		switch name {
		case "HOME":
		case "PATH":
			env = append(env, apptainerPathEnv(prefix, value)...)
		default:
			env = append(env, prefix+v)
		}
	}
	return env
}

// apptainerEnvPrefixes returns the environment variable prefixes for the given binary. One prefix
// marks variables to pass into the container, and the other marks settings of the binary.
func apptainerEnvPrefixes(runner string) (passthrough, settings string) {
	if filepath.Base(runner) == singularityName {
		return "SINGULARITYENV_", "SINGULARITY_"
	}
	return "APPTAINERENV_", "APPTAINER_"
}

// apptainerPathEnv returns the variables that set the container's PATH to own. In own, ${PATH}
// refers to the image's PATH.
func apptainerPathEnv(prefix, own string) (env []string) {
	before, after, refers := strings.Cut(own, "${PATH}")
	if !refers {
		return []string{prefix + "PATH=" + own}
	}
	if before = strings.Trim(before, ":"); before != "" {
		env = append(env, prefix+"PREPEND_PATH="+before)
	}
	if after = strings.Trim(after, ":"); after != "" {
		env = append(env, prefix+"APPEND_PATH="+after)
	}
	return env
}
