package project

import (
	"cmp"
	"context"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"llmos/agent/envspec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/dirtree"
)

// Request selects a project.
type Request struct {
	Dir          string   // the working directory; empty for a job that has only a setup script
	Requirements string   // the dependency file, relative to Dir; may be empty
	Detect       bool     // choose the dependency file if Requirements is empty
	Selection    []string // see envspec.Options
	HasSetup     bool
	// Scripts has the setup script and the installers' settings. A word in them may be a file of the project.
	Scripts  []string
	MaxBytes int64    // of each snapshot
	Task     *TaskDir // see Options
}

// Project is a working directory with its Python dependencies.
type Project struct {
	Code         *Snapshot // nil without a directory
	Requirements string    // the dependency file; empty if there is none
	Notices      []string  // about the dependencies
	// TooLarge is the error to report if a snapshot has to be uploaded. A shared directory may exceed the
	// limits as long as its environment is cached.
	TooLarge error

	// The workspace has the files outside the working directory that the dependencies need.
	Workspace      *Snapshot // nil if there are no such files
	WorkspaceDir   string    // the common parent
	Subdir         string    // path of the working directory in WorkspaceDir; empty without a workspace
	WorkspacePaths []string  // the packages and files in the workspace, relative to the working directory

	// Tree returns the files of both snapshots.
	Tree func() envspec.Tree

	request    Request
	references *references
}

// Open lists the files of a project and finds its dependencies.
func Open(ctx context.Context, r Request) (*Project, error) {
	p := &Project{request: r, references: &references{}}
	p.Tree = sync.OnceValue(p.buildTree)
	if r.Dir == "" {
		return p, nil
	}
	if err := checkRequirementsFile(r.Requirements); err != nil {
		return nil, err
	}
	// git must not hide a dependency file, so the file is chosen before the snapshot is listed.
	p.findDependencies(func(name string) bool { return isFile(filepath.Join(r.Dir, name)) })
	var err error
	if p.Code, err = p.list(ctx, r.Dir, Options{Required: p.references.requiredBelow(p.references.dir), Task: r.Task}); err != nil {
		return nil, err
	}
	if p.Requirements != "" && !p.Code.has(p.Requirements) {
		if r.Requirements != "" {
			return nil, p.missingRequirementsError()
		}
		excluded := p.Requirements
		p.findDependencies(p.Code.has)
		if excluded != "uv.lock" { // uv installs the project without its lock file
			p.Notices = append(p.Notices, "not installing "+excluded+", because the file is not uploaded; "+
				"to install it, add the line !"+excluded+" to "+IgnoreFile)
		}
	}
	if p.references.err != nil {
		return nil, p.references.err
	}
	if err := p.listWorkspace(ctx); err != nil {
		return nil, err
	}
	if p.Requirements != "" {
		p.Notices = append(p.Notices, p.omittedReferenceNotices()...)
		p.Notices = append(p.Notices, p.versioneerNotices()...)
	}
	return p, nil
}

// omittedReferenceNotices names the files and packages that the dependencies use, but that are not uploaded.
func (p *Project) omittedReferenceNotices() (notices []string) {
	uploaded, omitted := map[string]bool{".": true}, []string(nil)
	for _, name := range p.Tree().Names(func(string) bool { return true }) {
		for ; !uploaded[name]; name = path.Dir(name) {
			uploaded[name] = true
		}
	}
	for at := range p.references.uses {
		switch name := p.treeName(at); {
		case uploaded[name], !uploaded[path.Dir(name)] && p.references.uses[filepath.Dir(at)] != 0, p.Code.has(relativeName(p.references.dir, at)):
		case at == p.references.pythonPin:
			notices = append(notices, "not using .python-version, because the file is not uploaded; to use it, add the line !.python-version to "+IgnoreFile)
		case path.Base(name) != "uv.lock": // only a line in IgnoreFile excludes this file
			omitted = append(omitted, relativeName(p.references.dir, at))
		}
	}
	if slices.Sort(omitted); len(omitted) > 0 {
		notices = append(notices, "not uploading excluded paths that the dependencies use: "+humanize.TruncatedList(omitted, maxPathsInError)+"; to upload a path, add a ! line to "+IgnoreFile)
	}
	return notices
}

func (p *Project) findDependencies(has func(name string) bool) {
	r := p.request
	if p.Requirements, p.Notices = r.Requirements, nil; r.Requirements != "" {
		p.Requirements = path.Clean(r.Requirements)
	} else if r.Detect {
		p.Requirements, p.Notices = detectRequirements(r, has)
	}
	p.references = findReferences(r.Dir, p.Requirements, r.Selection)
}

func (p *Project) missingRequirementsError() error {
	if !isFile(filepath.Join(p.request.Dir, p.Requirements)) {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the requirements file %s does not exist in %s", p.Requirements, p.request.Dir).Hint("check the path")
	}
	return cmp.Or[error](p.TooLarge, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the requirements file %s is excluded from the uploaded files", p.Requirements).
		Hint("add the line !/%s to %s", escapePattern(p.Requirements), IgnoreFile))
}

func (p *Project) list(ctx context.Context, dir string, o Options) (*Snapshot, error) {
	o.MaxBytes = p.request.MaxBytes
	s, err := List(ctx, dir, o)
	if s != nil && fault.Kind(err) == pb.ErrorKind_ERROR_KIND_LIMIT {
		p.TooLarge, err = cmp.Or(p.TooLarge, err), nil
	}
	return s, err
}

// has reports whether the snapshot has the file name, which may be below a link to a directory.
func (s *Snapshot) has(name string) bool {
	e, _ := dirtree.Resolve(name, s.Listing.Find)
	return e != nil && !e.Mode.IsDir()
}

// Names returns the paths of the snapshot's files and links.
func (s *Snapshot) Names() (names []string) {
	for _, e := range s.Listing.Entries {
		if !e.Mode.IsDir() {
			names = append(names, e.Path)
		}
	}
	return names
}

// listWorkspace lists the referenced files outside the working directory.
func (p *Project) listWorkspace(ctx context.Context) (err error) {
	refs := p.references
	if refs.top == refs.dir {
		return nil
	}
	p.WorkspaceDir, p.Subdir = refs.top, relativeName(refs.top, refs.dir)
	whole, shallow, parents := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for at, use := range refs.uses {
		name := relativeName(refs.top, at)
		if name == p.Subdir || envspec.IsBelow(name, p.Subdir) {
			continue
		}
		if whole[name], shallow[name] = use != readMetadata, use == readMetadata; use != readMetadata && (use != readFile || !envspec.IsManifest(name)) {
			p.WorkspacePaths = append(p.WorkspacePaths, relativeName(refs.dir, at))
		}
		for ; name != "."; name = path.Dir(name) {
			parents[name] = true
		}
	}
	slices.Sort(p.WorkspacePaths)
	keep := func(name string) bool {
		if name == p.Subdir {
			return false
		}
		for dir := name; !whole[dir]; dir = path.Dir(dir) {
			if dir == "." {
				return parents[name] || shallow[path.Dir(name)] && envspec.IsManifest(name)
			}
		}
		return true
	}
	p.Workspace, err = p.list(ctx, refs.top, Options{Required: refs.requiredBelow(refs.top), Keep: keep})
	return err
}

// relativeName returns the slash-separated path from the directory dir to target.
func relativeName(dir, target string) string {
	rel, _ := filepath.Rel(dir, target) // both paths are absolute, and on one volume
	return filepath.ToSlash(rel)
}

// treeName returns the name in the Tree of the file with the given absolute path.
func (p *Project) treeName(file string) string { return relativeName(p.references.top, file) }

func (p *Project) buildTree() envspec.Tree {
	t := envspec.NewTree()
	add := func(s *Snapshot, dir string) {
		for i := 0; s != nil && i < len(s.Listing.Entries); i++ {
			e := s.Listing.Entries[i]
			if name := path.Join(dir, e.Path); e.Mode.IsRegular() || e.Link != "" && s.has(e.Path) {
				t.Files[name] = e.DiskPath()
			} else if e.Link != "" {
				t.Links[name] = e.Link
			}
		}
	}
	add(p.Workspace, ".")
	add(p.Code, p.Subdir)
	return t
}

// Key returns a digest of the inputs that are known before a build. It covers the files whose presence
// alone can change the build, which a build cannot record.
func (p *Project) Key() (string, error) {
	t := p.Tree()
	files := slices.DeleteFunc(p.scriptWords(), func(name string) bool { return !t.Has(name) })
	for at, use := range p.references.uses {
		if use == readFile {
			files = append(files, p.treeName(at))
		}
	}
	slices.Sort(files)
	content, err := t.ContentDigest(slices.Compact(files)...)
	return envspec.Digest(p.Requirements, p.Subdir, content, t.Names(envspec.IsManifest)), err
}

// IsKeyFile reports whether a file of the working directory, which may have been deleted, selects the
// dependencies.
func (p *Project) IsKeyFile(name string) bool {
	isTopLevel := path.Dir(name) == "."
	if isTopLevel && (envspec.IsManifest(name) || name == ".python-version") {
		return true
	}
	isRead := p.references.uses[filepath.Join(p.references.dir, name)] == readFile
	return isRead || slices.Contains(p.scriptWords(), path.Join(p.Subdir, name))
}

// GuessedInputs returns the further inputs of a build that has recorded none: the directories whose
// files it may have copied into the environment.
func (p *Project) GuessedInputs() (inputs []string) {
	dirs := p.scriptWords()
	for at, use := range p.references.uses {
		if use == copyPackage {
			dirs = append(dirs, p.treeName(at))
		}
	}
	slices.Sort(dirs)
	for _, dir := range slices.Compact(dirs) {
		if len(p.Tree().Names(func(name string) bool { return envspec.IsBelow(name, dir) })) > 0 {
			inputs = append(inputs, envspec.TreeInput+dir)
		}
	}
	return inputs
}

// scriptWords returns the words of the request's scripts as names in the Tree.
func (p *Project) scriptWords() (names []string) {
	const maxWords = 1024
	for _, word := range pathWordPattern().FindAllString(strings.Join(p.request.Scripts, "\n"), maxWords) {
		names = append(names, path.Join(p.Subdir, word))
	}
	return names
}
