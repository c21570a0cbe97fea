package project

import (
	"errors"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/util/lazyregexp"
)

// This file finds the local paths to which a dependency file refers, so that llmos can upload them. A
// path that is missed here makes the installer fail, but never makes a job use an old environment.

// maxReferences limits the files and packages that are followed.
const maxReferences = 4096

// packageFiles are the files that declare a package.
var packageFiles = []string{"pyproject.toml", "setup.py", "setup.cfg"}

// use is what an installer does with a path. A larger value includes the smaller ones.
type use int

const (
	readMetadata use = iota + 1 // a directory whose manifests are read
	readFile
	editPackage // a directory that is installed in editable mode
	copyPackage // a directory whose files may be copied into the environment
)

type references struct {
	dir       string         // the working directory, without symbolic links
	project   string         // the directory of the dependency file
	top       string         // the highest directory that any relative path passes through
	uses      map[string]use // by absolute path
	pythonPin string         // path of the .python-version that uv would find, or ""
	err       error          // of the first requirements file that is not valid text
}

// findReferences follows the dependency file in dir, which may be "". selection has uv's flags.
func findReferences(dir, file string, selection []string) *references {
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	at := filepath.Join(dir, path.Dir(file))
	r := &references{dir: dir, project: at, top: dir, uses: map[string]use{}}
	switch {
	case IsUVProject(file):
		r.addProject(at, selection)
	case IsSetuptoolsProject(file):
		r.addPackage(at, editPackage)
	case file != "":
		r.addRequirements(filepath.Join(dir, file))
	}
	for ; r.pythonPin == ""; at = filepath.Dir(at) {
		if pin := filepath.Join(at, ".python-version"); isFile(pin) {
			r.pythonPin, r.uses[pin] = pin, readFile
		}
		if at == r.top || at == filepath.Dir(at) {
			break
		}
	}
	return r
}

// requiredBelow returns the dependency files inside dir, relative to dir. A .python-version that git
// ignores is a personal setting. The manifests of another package are useless without its code.
func (r *references) requiredBelow(dir string) (names []string) {
	for at, use := range r.uses {
		isOtherPackage := filepath.Dir(at) != r.project && slices.Contains(packageFiles, filepath.Base(at))
		if name := relativeName(dir, at); use == readFile && at != r.pythonPin && !isOtherPackage && filepath.IsLocal(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// add records a use of a path, and reports whether the use is new.
func (r *references) add(at string, u use) bool {
	if r.uses[at] >= u || len(r.uses) >= maxReferences {
		return false
	}
	r.uses[at] = u
	r.raiseTop(at)
	return true
}

// raiseTop makes top contain at.
func (r *references) raiseTop(at string) {
	for !filepath.IsLocal(relativeName(r.top, at)) && r.top != filepath.Dir(r.top) {
		r.top = filepath.Dir(r.top)
	}
}

// resolve returns the existing local path that text names relative to base, or "". An absolute path names
// a file on the nodes.
func (r *references) resolve(base, text string) string {
	for _, prefix := range []string{"file:///${PROJECT_ROOT}/", "file://${PROJECT_ROOT}/", "{root:uri}/", "file:"} {
		text = strings.TrimPrefix(text, prefix)
	}
	text, _, _ = strings.Cut(text, "#")
	text, _, _ = strings.Cut(text, "[") // extras
	at := filepath.Join(base, text)
	if _, err := os.Stat(at); err != nil || text == "" || path.IsAbs(text) || filepath.VolumeName(text) != "" || strings.Contains(text, "://") {
		return ""
	}
	for rest := path.Clean(text) + "/"; strings.HasPrefix(rest, "../"); rest = rest[len("../"):] {
		base = filepath.Dir(base)
	}
	r.raiseTop(base)
	return at
}

// addProject adds a project that "uv sync" installs. uv reads the metadata of all members of the project's
// workspace.
func (r *references) addProject(dir string, selection []string) {
	r.addPackage(dir, editPackage)
	p, _ := readPyproject(dir) // uv reports the error
	if w := findWorkspace(dir, p); w != nil {
		dir = w.dir
		for at, member := range w.members {
			isSelected := func(flag string) bool {
				name, ok := strings.CutPrefix(flag, "--package=")
				return flag == "--all-packages" || ok && member.Project != nil && packageName(name) == packageName(member.Project.Name)
			}
			if r.addPackage(at, readMetadata); member.Project != nil && slices.ContainsFunc(selection, isSelected) {
				r.addPackage(at, editPackage)
			}
		}
	}
	for _, name := range []string{"uv.lock", "uv.toml"} {
		if at := filepath.Join(dir, name); isFile(at) {
			r.add(at, readFile)
		}
	}
}

// addPackage adds a wheel, an archive or a package's directory, and the local packages that it requires.
func (r *references) addPackage(dir string, u use) {
	if dir == "" {
		return
	}
	if isFile(dir) {
		r.add(dir, readFile)
		return
	}
	p, _ := readPyproject(dir) // the installer reports the error
	if u == readMetadata && (p == nil || p.Project != nil && len(p.Project.Dynamic) > 0) {
		u = editPackage // the build backend computes the metadata from other files
	}
	if !r.add(dir, u) {
		return
	}
	for _, name := range packageFiles {
		if at := filepath.Join(dir, name); isFile(at) {
			r.add(at, readFile)
		}
	}
	if p == nil {
		return
	}
	r.resolve(dir, p.Tool.Hatch.Version.RawOptions.Root) // the build describes the commit in this directory
	locations := slices.Clone(p.Tool.UV.FindLinks)
	for _, index := range p.Tool.UV.Index {
		locations = append(locations, index.URL)
	}
	for _, location := range locations {
		if at := r.resolve(dir, location); at != "" {
			r.add(at, copyPackage)
		}
	}
	w := findWorkspace(dir, p)
	for _, requirement := range p.requirements() {
		r.addRequirementSources(dir, p, w, requirement, u == readMetadata)
	}
}

// addRequirementSources adds the local package that satisfies a requirement of the package p in dir. w may
// be nil. With onlyMetadata, the package is resolved but not installed.
func (r *references) addRequirementSources(dir string, p *pyproject, w *workspace, requirement string, onlyMetadata bool) {
	add := func(at string, u use) {
		if onlyMetadata {
			u = readMetadata
		}
		r.addPackage(at, u)
	}
	requirement, _, _ = strings.Cut(requirement, ";")
	if _, location, ok := strings.Cut(requirement, "@"); ok {
		add(r.resolve(dir, strings.TrimSpace(location)), copyPackage)
	}
	name := packageName(requirement)
	sources := p.sourcesOf(name)
	if len(sources) == 0 && w != nil {
		dir, sources = w.dir, w.root.sourcesOf(name)
	}
	for _, source := range sources {
		if location, ok := source["path"].(string); ok && source["editable"] == true {
			add(r.resolve(dir, location), editPackage)
		} else if ok {
			add(r.resolve(dir, location), copyPackage)
		}
		if source["workspace"] != true || w == nil {
			continue
		}
		r.addPackage(w.dir, readMetadata)
		for at, member := range w.members {
			if member.Project != nil && packageName(member.Project.Name) == name {
				add(at, editPackage)
			}
		}
	}
}

var (
	// requirementLinePattern splits a line of a requirements file into an optional flag and its value.
	requirementLinePattern = lazyregexp.New(`^\s*(?:(--[a-z-]+|-[a-z])[\s=]*)?(?:[\w.\[\],-]+\s*@\s*)?(?:"([^"]*)"|'([^']*)'|([^\s;]+))`)
	pathWordPattern        = lazyregexp.New(`[\w./-]+`)
)

// addRequirements adds a file in pip's format. pip resolves an included file relative to the including
// file, and a package relative to the working directory.
func (r *references) addRequirements(file string) {
	if file == "" || !r.add(file, readFile) {
		return
	}
	text, err := readText(file, maxDependencyFileBytes)
	if _, isInvalid := errors.AsType[*fault.Error](err); isInvalid && r.err == nil { // the installer reports a missing file
		r.err = err
	}
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", "")) {
		m := requirementLinePattern().FindStringSubmatch(line)
		if m == nil {
			continue
		}
		switch flag, value := m[1], m[2]+m[3]+m[4]; flag {
		case "-r", "--requirement", "-c", "--constraint":
			r.addRequirements(r.resolve(filepath.Dir(file), value))
		case "-e", "--editable":
			r.addPackage(r.resolve(r.dir, value), editPackage)
		case "-f", "--find-links":
			for _, base := range []string{filepath.Dir(file), r.dir} {
				if at := r.resolve(base, value); at != "" {
					r.add(at, copyPackage)
				}
			}
		case "":
			if strings.ContainsAny(value, "./") { // a plain name is a package in the index
				r.addPackage(r.resolve(r.dir, value), copyPackage)
			}
		}
	}
}
