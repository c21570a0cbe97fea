// Package envspec holds what the CLI and a build job must agree on: the options of an environment
// build, and the inputs on which the result depends. See DESIGN.md in agent/envbuild.
package envspec

import (
	"slices"
	"strings"
)

// OptionsEnv is the environment variable in which a build job receives its Options as JSON.
const OptionsEnv = "BUILD_OPTIONS_FOR_LLMOS" // a job cannot set a name that starts with LLMOS_

// Options are the settings of a build, apart from the dependency file and the setup script.
type Options struct {
	// Selection has uv's flags for extras, groups, packages and Python, each as one argument.
	Selection []string `json:"selection,omitempty"`
	// RunsUV is true if the job's command is uv, which the environment must then provide.
	RunsUV bool `json:"runs_uv,omitempty"`
	// Subdir is the path of the working directory in the workspace. It is empty without a workspace.
	Subdir string `json:"subdir,omitempty"`
	// Versions has the git state of each package, by the package's directory in the Tree. The key "" stands
	// for all other packages.
	Versions map[string]GitVersion `json:"versions,omitempty"`
	// Variables has a digest of the value of each environment variable that the job sets. For a
	// secret, the digest covers the name and the version instead.
	Variables map[string]string `json:"variables,omitempty"`
	// MeasuresNamedVariables is true if the CLI can measure the inputs for Accesses.Variables. A CLI that
	// cannot measure an input considers the environment outdated.
	MeasuresNamedVariables bool `json:"measures_named_variables,omitempty"`
	// Owner is a digest of the user, the queue, the platform and the Unix user. A build reuses only the wheels
	// of builds with the same owner, also if jobs share a cache directory.
	Owner string `json:"owner,omitempty"`
}

// GitVersion describes a commit as the tools do that derive a package's version from git.
// The zero value means that there is no commit.
type GitVersion struct {
	Commit   string `json:"commit"`
	Date     string `json:"date"`               // ISO 8601
	Tag      string `json:"tag,omitempty"`      // the nearest tag
	Describe string `json:"describe,omitempty"` // the output of git describe
}

// Extras returns the names of the selected extras.
func (o Options) Extras() (extras []string) {
	for _, flag := range o.Selection {
		if name, ok := strings.CutPrefix(flag, "--extra="); ok {
			extras = append(extras, name)
		}
	}
	return extras
}

// The flags of "uv run". uvSwitches need not be complete: ParseUVRun assumes that any other flag has a
// value, so it can mistake an argument of the program for a flag of uv, but never misses one.
var (
	selectionFlags    = []string{"--extra", "--no-extra", "--group", "--no-group", "--only-group", "--package", "--python"}
	selectionSwitches = []string{"--all-extras", "--all-groups", "--all-packages", "--dev", "--no-dev", "--only-dev", "--no-default-groups"}
	uvSwitches        = []string{"--frozen", "--locked", "--exact", "--active", "--isolated", "--offline", "--no-sync", "--no-project", "--no-cache", "--no-config",
		"--no-progress", "--no-editable", "--no-sources", "--compile-bytecode", "--refresh", "--quiet", "--verbose", "--module", "--script", "-q", "-v", "-vv", "-m", "-s", "-n"}
)

// UVRun describes the arguments of a "uv run" command.
type UVRun struct {
	Selection    []string // in the format of Options.Selection
	OtherProject bool     // --project or --directory is set
}

// ParseUVRun parses the arguments of uv. The result is zero unless the subcommand is run.
func ParseUVRun(args []string) (r UVRun) {
	isRun := false
	for i := 0; i < len(args) && args[i] != "--"; i++ {
		name, value, hasValue := strings.Cut(args[i], "=")
		if name == "-p" {
			name = "--python"
		}
		if !strings.HasPrefix(name, "-") {
			if isRun || name != "run" {
				break
			}
			isRun = true
			continue
		}
		if !hasValue && i+1 < len(args) && !strings.HasPrefix(args[i+1], "-") && !slices.Contains(selectionSwitches, name) && !slices.Contains(uvSwitches, name) {
			i++
			value = args[i]
		}
		switch {
		case slices.Contains(selectionSwitches, name):
			r.Selection = append(r.Selection, name)
		case slices.Contains(selectionFlags, name):
			r.Selection = append(r.Selection, name+"="+value)
		case name == "--project", name == "--directory":
			r.OtherProject = true
		}
	}
	if !isRun {
		return UVRun{}
	}
	return r
}
