package submit

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/cmd/llmos/display"
	"llmos/cmd/llmos/project"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// warnOnce prints the warnings that no earlier role or job of the command has caused.
func (p *Preparer) warnOnce(warnings ...string) {
	for _, text := range warnings {
		if !slices.Contains(p.warnings, text) {
			p.warnings = append(p.warnings, text)
			p.Terminal.PrintWarnings([]string{display.SanitizeLine(text)})
		}
	}
}

// warnAboutUninstalledDependencies warns if a prepared role has a dependency file that nothing
// installs, and the user has not chosen another source of packages.
func (p *Preparer) warnAboutUninstalledDependencies(role *pb.RoleSpec) {
	local := p.Sources.Projects[role]
	dir := cmp.Or(local.Dir, role.Workdir, p.Sources.FileDirs[role])
	switch {
	case dir == "", role.Image != "" && local.Code != jobspec.CodeUpload:
		return // the role uses no local directory
	case p.Cluster.InTask, local.InheritsFrom != nil:
		return // the role inherits its dependencies
	case local.Requirements != "", slices.Contains(p.searched, role):
		return
	case NamesPythonEnv(role):
		return
	case local.Setup == "" && jobspec.FindInput(role, pb.InputUse_INPUT_USE_ENVIRONMENT) != nil:
		return
	}
	file := dependencyFileIfResponsive(dir)
	if file == "" || installsDependencies(role, local.Setup, file) {
		return
	}
	cause := "the job's code is not uploaded"
	fix := "use --requirements " + file
	home, _ := os.UserHomeDir()
	switch {
	case role.Image != "":
		cause = "the job has an image"
		fix = "add the packages to the image"
	case project.IsHomeOrAbove(dir, cmp.Or(p.getenv("HOME"), home)):
		fix = "move the project into a directory of its own and " + fix
	case local.Dir == "" && role.Workdir == "":
		cause = "the job file has no workdir"
		fix = "set workdir: . and requirements: " + file
	case local.Dir == "":
		cause = "the working directory is an absolute path"
		fix = "use a relative working directory and --requirements " + file
	}
	p.warnOnce(fmt.Sprintf("not installing the dependencies in %s, because %s; to install them, %s; "+
		"to hide this warning, use --requirements none", filepath.Join(dir, file), cause, fix))
}

// installsDependencies reports whether a role's command or setup script appears to install file.
func installsDependencies(role *pb.RoleSpec, setup, file string) bool {
	if project.IsUVProject(file) && len(uvArguments(role.Command)) > 0 {
		return true
	}
	return strings.Contains(setup+" "+strings.Join(role.Command, " "), file)
}

// dependencyLookupTimeout limits a lookup that only serves a warning.
const dependencyLookupTimeout = 5 * time.Second

// dependencyFileIfResponsive is like project.DependencyFile, but returns "" for a hung mount.
func dependencyFileIfResponsive(dir string) string {
	found := make(chan string, 1)
	go func() { found <- project.DependencyFile(dir) }()
	select {
	case file := <-found:
		return file
	case <-time.After(dependencyLookupTimeout):
		return ""
	}
}
