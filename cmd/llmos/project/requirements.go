package project

import (
	"bytes"
	"cmp"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file chooses the file that lists a project's Python dependencies.

// otherManager is a package manager whose files llmos does not install by itself.
type otherManager struct {
	files []string
	setup string // a script that installs them, or ""; %s stands for the file
}

var (
	poetry        = otherManager{[]string{"poetry.lock"}, `uvx poetry install`}
	otherManagers = []otherManager{poetry,
		{[]string{"pdm.lock"}, ""},
		{[]string{"Pipfile.lock", "Pipfile"}, `uvx pipenv install`},
		{[]string{"environment.yml", "environment.yaml"}, `rm -r "$LLMOS_ENV" && micromamba create -y -p "$LLMOS_ENV" -f %s`},
		{[]string{"pixi.toml"}, ""},
	}
)

// advice returns how to install file.
func (m otherManager) advice(file string) string {
	if m.setup == "" {
		return "export the dependencies in pip's format and name that file with --requirements, or use an image"
	}
	return "to install it, use: --requirements none --setup '" + strings.ReplaceAll(m.setup, "%s", file) + "'"
}

// detectRequirements returns the dependency file of the working directory, or "". The notices name the
// files that may list other dependencies. has reports whether the directory has a file.
func detectRequirements(r Request, has func(name string) bool) (file string, notices []string) {
	var p *pyproject
	var parseErr error
	if has("pyproject.toml") {
		p, parseErr = readPyproject(r.Dir)
	}
	uvFile := "pyproject.toml"
	if has("uv.lock") {
		uvFile = "uv.lock"
	}
	// uv cannot install a Poetry project that has no table [project] or is not a package.
	needsPoetry := p != nil && p.Tool.Poetry != nil && !has("uv.lock") &&
		(len(p.Tool.Poetry.Dependencies) > 0 && !p.listsDependencies() || p.Tool.Poetry.PackageMode != nil && !*p.Tool.Poetry.PackageMode)
	isProject := p != nil && p.Project != nil && !needsPoetry
	switch dir, _ := filepath.EvalSymlinks(r.Dir); {
	case isProject && (p.listsDependencies() || len(r.Selection) > 0), p != nil && findWorkspace(dir, p) != nil:
		if file = uvFile; has("requirements.txt") && p.Project != nil && !slices.Contains(p.Project.Dynamic, "dependencies") {
			notices = append(notices, "using "+file+" instead of requirements.txt; to change this, use --requirements requirements.txt")
		}
	case has("requirements.txt"):
		file = "requirements.txt"
	case needsPoetry:
	case isProject && (has("uv.lock") || p.BuildSystem != nil || p.Project.Dependencies != nil && p.Tool.Pixi == nil), p != nil && has("uv.lock"), parseErr != nil:
		file = uvFile
	case has("setup.py") && mentions(filepath.Join(r.Dir, "setup.py"), "setuptools", "distutils", "skbuild"):
		file = "setup.py"
	case has("setup.cfg") && p != nil && mentions(filepath.Join(r.Dir, "setup.cfg"), "[options]"):
		file = "setup.cfg"
	case has("pylock.toml"):
		file = "pylock.toml"
	}
	if parseErr != nil {
		notices = append(notices, fmt.Sprintf("cannot read pyproject.toml: %v", parseErr))
	}
	if !r.HasSetup && file != "uv.lock" && file != "requirements.txt" {
		notices = append(notices, unusedFileNotices(r.Dir, file, needsPoetry, p, has)...)
	}
	return file, notices
}

// DependencyFile returns the file that llmos would install if it uploaded dir, or "".
func DependencyFile(dir string) string {
	has := func(name string) bool { return isFile(filepath.Join(dir, name)) }
	file, _ := detectRequirements(Request{Dir: dir}, has)
	return file
}

// unusedFileNotices names the dependencies that llmos does not install if it uses file.
func unusedFileNotices(dir, file string, needsPoetry bool, p *pyproject, has func(string) bool) (notices []string) {
	for _, m := range otherManagers {
		if i := slices.IndexFunc(m.files, has); i >= 0 {
			notices = append(notices, "not installing "+m.files[i]+"; "+m.advice(m.files[i]))
		}
	}
	if needsPoetry && !has("poetry.lock") {
		notices = append(notices, "not installing the Poetry project in pyproject.toml; "+poetry.advice(""))
	}
	if file != "" || len(notices) > 0 {
		return notices
	}
	if p != nil && p.Tool.Pixi != nil {
		return []string{"not installing the pixi project in pyproject.toml; " + otherManager{}.advice("")}
	}
	if p != nil && len(p.requirements()) > 0 {
		return []string{"pyproject.toml has only extras or dependency groups; to install them, use --extras or --dependency-groups"}
	}
	if others := slices.DeleteFunc(globDirs(dir, []string{"requirements*.txt", "requirements*.in", "requirements/*.txt"}), func(f string) bool { return !has(relativeName(dir, f)) }); len(others) > 0 {
		return []string{"the directory has no requirements.txt; to install another file, use: --requirements " + relativeName(dir, others[0])}
	}
	repository := findRepository(dir)
	for parent := dir; repository != "" && parent != repository; {
		parent = filepath.Dir(parent)
		for _, name := range []string{"uv.lock", "requirements.txt", "pyproject.toml", "setup.py"} {
			if at := filepath.Join(parent, name); isFile(at) {
				return []string{"not installing " + relativeName(dir, at) + ", which is outside the working directory; to install it, submit the job from " + parent}
			}
		}
	}
	return nil
}

// mentions searches the bytes of a file for ASCII words, because a Python source file can declare any encoding.
func mentions(file string, words ...string) bool {
	data, _ := readStart(file, maxDependencyFileBytes)
	return slices.ContainsFunc(words, func(word string) bool { return bytes.Contains(data, []byte(word)) })
}

// checkRequirementsFile returns an error if the user has named the file of another package manager.
func checkRequirementsFile(file string) error {
	for _, m := range otherManagers {
		if slices.Contains(m.files, path.Base(file)) {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "neither pip nor uv can install %s", file).Hint("%s", m.advice(file))
		}
	}
	return nil
}

// IsUVProject reports whether a dependency file is installed with "uv sync".
func IsUVProject(file string) bool {
	return slices.Contains([]string{"uv.lock", "pyproject.toml"}, path.Base(file))
}

// IsSetuptoolsProject reports whether a dependency file is installed as an editable package.
func IsSetuptoolsProject(file string) bool {
	return slices.Contains([]string{"setup.py", "setup.cfg"}, path.Base(file))
}

// DescribeRequirements names the dependency file, and the lock file if that is in a parent directory.
func (p *Project) DescribeRequirements() string {
	for at := range p.references.uses {
		if name := relativeName(p.references.dir, at); path.Base(name) == "uv.lock" && !filepath.IsLocal(name) && p.Tree().Has(p.treeName(at)) {
			return p.Requirements + " and " + name
		}
	}
	return p.Requirements
}

// DescribePython describes which Python a build would use on nodes with the given task platform.
func (p *Project) DescribePython(platform string) string {
	for _, flag := range slices.Backward(p.request.Selection) {
		if version, ok := strings.CutPrefix(flag, "--python="); ok {
			return "Python " + version + ", which the command requests"
		}
	}
	if pin := p.references.pythonPin; pin != "" && p.Tree().Has(p.treeName(pin)) {
		text, _ := readText(pin, maxDependencyFileBytes)
		for line := range strings.Lines(text) {
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
				return "Python " + line + " from " + relativeName(p.references.dir, pin)
			}
		}
	}
	_, version, _ := strings.Cut(platform, "-python")
	text := "the nodes' Python " + cmp.Or(version, "3")
	if project, _ := readPyproject(filepath.Join(p.request.Dir, path.Dir(p.Requirements))); p.request.Dir != "" && project != nil && project.Project != nil && project.Project.RequiresPython != "" {
		text += ", or another version if requires-python " + project.Project.RequiresPython + " excludes it"
	}
	return text
}
