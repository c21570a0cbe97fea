package project

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"
)

// This file decides, during the walk of a directory tree, which entries a snapshot includes.

const (
	maxWalkedEntries = 4 * MaxEntries // enough to find the largest paths of a tree that is too large
	maxSkippedDirs   = 50             // directories on git's command line
	maxWarnings      = 10
)

// exclusion is the reason why a snapshot omits a path.
type exclusion int

const (
	notExcluded exclusion = iota
	byGit
	byIgnoreFile
	byDefault // a cache or a Python environment
)

// directory has the rules for the entries of one directory.
type directory struct {
	name     string   // path in the snapshot; empty for the root
	elements []string // path from the repository's root, if any, in Unicode normalization form C
	entries  map[string]fs.FileMode
	git      gitRules
	patterns []pattern // of all IgnoreFiles along elements
	// active is patterns without the negations that do not lead into an excluded directory.
	active []pattern
	// exclusion is set if the walk enters the directory only for the paths that a ! line or
	// Options.Required names.
	exclusion  exclusion
	forced     bool // a ! line overrides git for everything in the directory
	credential bool // everything in the directory counts as a credential
}

func (d *directory) has(name string) bool {
	_, ok := d.entries[name]
	return ok
}

// entry is an entry of a directory.
type entry struct {
	name, base string
	elements   []string
	mode       fs.FileMode // type of the entry, or of the target of a link that is not broken
	isLink     bool
	// target is the real path of a link's target. internalTarget is the path of that target in the
	// snapshot, if the target is below the root.
	target, internalTarget string
	own                    ownMatch
}

// selector selects the entries of one snapshot.
type selector struct {
	ctx      context.Context
	root     string // real path
	options  Options
	snapshot *Snapshot
	foldCase bool
	taskPath string // path of the root in options.Task

	stack     []*directory // the directories from the root to the current entry
	last      string       // the entry that was admitted last
	admitted  int
	truncated bool  // the walk stopped at maxWalkedEntries
	err       error // of the first ignore file that is not valid text

	named    map[string]bool   // files that a ! line names
	optional map[string]bool   // directories that are omitted if they stay empty
	links    map[string]string // internal targets by link
}

func newSelector(ctx context.Context, dir string, o Options) *selector {
	s := &selector{ctx: ctx, root: realPath(dir), options: o, snapshot: &Snapshot{},
		named: map[string]bool{}, optional: map[string]bool{}, links: map[string]string{}}
	s.taskPath, _ = o.Task.Locate(s.root)
	root := &directory{git: s.newGitRules(s.root)}
	s.foldCase = root.git.foldCase
	root.entries, _ = readEntryTypes(s.root) // the walk reports the error
	s.addParentPatterns(root)
	s.addOwnPatterns(root)
	s.addGitFiles(&root.git, s.root, s.excludedSubdirs(root))
	s.addGitignore(&root.git, s.root)
	s.stack = []*directory{root}
	return s
}

// realPath returns the absolute path of name without symbolic links, as far as possible.
func realPath(name string) string {
	if absolute, err := filepath.Abs(name); err == nil {
		name = absolute
	}
	if resolved, err := filepath.EvalSymlinks(name); err == nil {
		return resolved
	}
	return name
}

func readEntryTypes(dir string) (map[string]fs.FileMode, error) {
	entries, err := os.ReadDir(dir)
	types := make(map[string]fs.FileMode, len(entries))
	for _, e := range entries {
		types[e.Name()] = e.Type()
	}
	return types, err
}

func (s *selector) diskPath(name string) string { return filepath.Join(s.root, name) }

func (s *selector) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); len(s.snapshot.warnings) < maxWarnings && !slices.Contains(s.snapshot.warnings, text) {
		s.snapshot.warnings = append(s.snapshot.warnings, text)
	}
}

// considers reports whether the ignore rules decide about a path. No rule includes another path.
func (s *selector) considers(name string) bool {
	return !strings.EqualFold(path.Base(name), ".git") && (s.options.Keep == nil || s.options.Keep(name))
}

// skip reports whether the snapshot omits a path. The calls must be in depth-first order.
func (s *selector) skip(name string, _ bool) bool {
	if name == s.last { // the walk passes a link to a directory twice
		return false
	}
	dir, base := path.Split(name)
	if s.err != nil || !s.considers(name) {
		return true
	}
	if s.admitted > maxWalkedEntries {
		s.truncated = true
		return true
	}
	s.stack = s.stack[:min(strings.Count(dir, "/")+1, len(s.stack))]
	parent := s.stack[len(s.stack)-1]
	if parent.name != strings.TrimSuffix(dir, "/") { // a directory replaced a file during the walk
		return true
	}
	e := s.newEntry(parent, name, base)
	if e == nil || e.mode.IsDir() && !s.admitDir(parent, e) || !e.mode.IsDir() && !s.admitFile(parent, e) {
		return true
	}
	s.last = name
	s.admitted++
	return false
}

// newEntry describes an entry of parent. It returns nil for a link to git's data, and for an entry
// that is newer than parent's list.
func (s *selector) newEntry(parent *directory, name, base string) *entry {
	mode, ok := parent.entries[base]
	if !ok {
		return nil
	}
	e := &entry{name: name, base: base, mode: mode, isLink: mode&fs.ModeSymlink != 0}
	if mode&(fs.ModeSymlink|fs.ModeIrregular) != 0 { // a junction on Windows is irregular
		if info, err := os.Stat(s.diskPath(name)); err == nil {
			e.mode = info.Mode().Type()
		}
	}
	if e.isLink && e.mode&fs.ModeSymlink == 0 {
		e.target = realPath(s.diskPath(name))
		rel, err := filepath.Rel(s.root, e.target)
		if err == nil && filepath.IsLocal(rel) {
			e.internalTarget = filepath.ToSlash(rel)
		}
		if isGitData(filepath.ToSlash(rel)) {
			return nil
		}
	}
	e.elements = append(slices.Clip(parent.elements), norm.NFC.String(base))
	e.own = matchOwnPatterns(parent.active, e.elements, e.mode.IsDir())
	return e
}

// isGitData reports whether a path leads into a .git directory. git-annex stores the content of
// ordinary files there, so its objects do not count.
func isGitData(name string) bool {
	name = "/" + name + "/"
	return strings.Contains(name, "/.git/") && !strings.Contains(name, "/annex/objects/")
}

// exclusionOf returns the reason to omit an entry, apart from the credential rules.
func (s *selector) exclusionOf(parent *directory, e *entry) exclusion {
	// In an allow list, a line such as !*/ only undoes the exclusion before it.
	onlyUndoes := e.mode.IsDir() && e.own.overrides && !e.own.named && parent.exclusion == notExcluded
	switch {
	case e.own.excluded:
		return byIgnoreFile
	case !e.own.named && excludes(defaultPatterns, e.elements, e.mode.IsDir()):
		return byDefault
	case e.own.included && !onlyUndoes:
		return notExcluded
	case parent.exclusion != notExcluded:
		return parent.exclusion
	case !parent.forced && (parent.git.ignores(e) || s.options.Task.ignores(path.Join(s.taskPath, e.name), e.mode.IsDir())):
		return byGit
	}
	return notExcluded
}

// isInstalled reports whether a path came with the code of the task. A task's copy has no repository,
// so such a path counts as tracked.
func (s *selector) isInstalled(name string) bool {
	return s.options.Task.IsInstalled(path.Join(s.taskPath, name))
}

// recordIgnored notes an omitted entry, unless the entry is a cache or a Python environment.
func (s *selector) recordIgnored(e *entry, reason exclusion) {
	if reason == byDefault {
		return
	}
	if !e.mode.IsDir() {
		s.snapshot.ignored = append(s.snapshot.ignored, e.name)
	} else if !isFile(filepath.Join(s.diskPath(e.name), "pyvenv.cfg")) {
		s.snapshot.ignored = append(s.snapshot.ignored, e.name+"/")
	}
}

// admitFile reports whether the snapshot includes an entry that is not a directory. The checks of
// the content follow after the walk.
func (s *selector) admitFile(parent *directory, e *entry) bool {
	reason := s.exclusionOf(parent, e)
	if reason == byGit && s.isInstalled(e.name) {
		reason = notExcluded
	}
	required := slices.Contains(s.options.Required, e.name)
	switch {
	case reason != notExcluded && (reason != byGit || !required):
		s.recordIgnored(e, reason)
		return false
	case !e.own.named && (parent.credential || hasCredentialName(e)):
		s.snapshot.Credentials = append(s.snapshot.Credentials, e.name)
		return false
	case !e.mode.IsRegular() && e.mode&fs.ModeSymlink == 0:
		s.snapshot.Unsupported = append(s.snapshot.Unsupported, e.name)
		return false
	}
	if reason == byGit {
		s.snapshot.Forced = append(s.snapshot.Forced, e.name)
	}
	if e.own.named {
		s.named[e.name] = true
	}
	// A link to an excluded file would be uploaded as a copy of that file.
	if e.internalTarget != "" && !e.own.named && !required && s.canInclude(e.internalTarget) {
		s.links[e.name] = e.internalTarget
	}
	return true
}

// canInclude reports whether the ignore rules decide about a path and each of its parents.
func (s *selector) canInclude(name string) bool {
	return name == "." || s.canInclude(path.Dir(name)) && s.considers(name)
}

// admitDir reports whether the walk enters a directory, and if so, pushes the directory's rules.
func (s *selector) admitDir(parent *directory, e *entry) bool {
	d := &directory{name: e.name, elements: e.elements, patterns: parent.patterns, active: parent.patterns, exclusion: s.exclusionOf(parent, e)}
	if d.exclusion != notExcluded && !s.restrictToNamedPaths(parent, d) {
		s.recordIgnored(e, d.exclusion)
		return false
	}
	var err error
	if d.entries, err = readEntryTypes(s.diskPath(d.name)); err != nil && d.exclusion != notExcluded {
		return false // for an included directory, the walk reports the error
	}
	// These entries mark a virtual environment and a conda environment, which work only on the
	// machine where they were created.
	if !e.own.named && (d.has("pyvenv.cfg") || d.has("conda-meta")) {
		if d.exclusion = byDefault; !s.restrictToNamedPaths(parent, d) {
			return false
		}
	}
	d.credential = parent.credential || hasCredentialName(e) || isCredentialDir(d)
	if d.credential && d.exclusion == notExcluded {
		if _, found := keepNegations(d.active, func(p *pattern) bool { return p.hasLiteralName() && p.leadsInto(d.elements) }); !found {
			s.snapshot.Credentials = append(s.snapshot.Credentials, d.name)
			s.snapshot.credentialDirs = append(s.snapshot.credentialDirs, d.name)
			return false
		}
	}
	d.forced = parent.forced || e.own.included && (!e.own.overrides || parent.exclusion != notExcluded || parent.git.ignores(e))
	s.addOwnPatterns(d)
	if d.exclusion == notExcluded && !d.forced && !s.addGitRules(parent, d, e) {
		return false
	}
	if d.exclusion != notExcluded || d.credential {
		s.optional[d.name] = true
	}
	if e.internalTarget != "" {
		s.links[e.name] = e.internalTarget
	}
	s.stack = append(s.stack, d)
	return true
}

// restrictToNamedPaths selects the negations that apply in the excluded directory d. It reports
// whether the snapshot can include a path below d.
func (s *selector) restrictToNamedPaths(parent, d *directory) (found bool) {
	mustMention := d.exclusion == byDefault && parent.exclusion != byDefault
	d.active, found = keepNegations(parent.active, func(p *pattern) bool {
		return p.leadsInto(d.elements) && (!mustMention || p.mentions(d.elements[len(d.elements)-1]))
	})
	isBelow := func(file string) bool { return strings.HasPrefix(file, d.name+"/") }
	return found || d.exclusion == byGit && (s.isInstalled(d.name) || slices.ContainsFunc(s.options.Required, isBelow))
}

// addParentPatterns adds the IgnoreFiles from the root of the repository, or of the task's directory,
// down to the parent of the snapshot's root. A line that excludes the snapshot's root does not empty
// the snapshot, because the user has chosen that directory.
func (s *selector) addParentPatterns(root *directory) {
	dir := cmp.Or(root.git.repository, s.options.Task.rootOf(s.root))
	if dir == "" {
		return
	}
	for depth, name := range relativeElements(dir, s.root) {
		root.patterns = append(root.patterns, s.readOwnPatterns(filepath.Join(dir, IgnoreFile), depth)...)
		root.elements = append(root.elements, norm.NFC.String(name))
		dir = filepath.Join(dir, name)
		if excludes(root.patterns, root.elements, true) {
			s.warn("a %s file excludes %s, but the job runs there, so llmos omits only the paths inside it that a line matches; "+
				"to list the uploaded files, use llmos plan", IgnoreFile, dir)
		}
	}
	root.active = root.patterns
}

// addOwnPatterns adds the patterns of d's IgnoreFile to d.
func (s *selector) addOwnPatterns(d *directory) {
	if d.has(IgnoreFile) {
		patterns := s.readOwnPatterns(filepath.Join(s.root, d.name, IgnoreFile), len(d.elements))
		d.patterns = slices.Concat(d.patterns, patterns)
		d.active = slices.Concat(d.active, patterns)
	}
}

// addGitRules sets git's rules for the entries of d. It returns false for a link to a directory
// that the link's own repository ignores.
func (s *selector) addGitRules(parent, d *directory, e *entry) bool {
	dir, kind := s.diskPath(d.name), parent.git.kindOf(e.base)
	d.git = parent.git.child(e.base)
	if e.isLink || kind&(gitSubmodule|gitRepository) != 0 {
		// git does not list the entries, and the patterns above do not exclude the directory.
		d.git.files, d.git.excluded = nil, false
	}
	if e.internalTarget != "" {
		return true
	}
	if kind&gitSubmodule != 0 && len(d.entries) == 0 {
		s.snapshot.emptySubmodules = append(s.snapshot.emptySubmodules, d.name)
	}
	isRepository := d.has(".git") && (d.git.files == nil || d.git.detached && kind == 0)
	if isRepository || e.isLink && parent.git.repository != "" && findRepository(e.target) == parent.git.repository {
		dir = realPath(dir)
		if d.git = s.newGitRules(dir); d.git.detached {
			s.snapshot.omittedLinks = append(s.snapshot.omittedLinks, omittedLink{name: d.name, include: d.name})
			return false
		}
		s.addGitFiles(&d.git, dir, s.excludedSubdirs(d))
	}
	if d.has(".gitignore") {
		s.addGitignore(&d.git, dir)
	}
	return true
}

// excludedSubdirs returns subdirectories of d that the snapshot omits whatever git lists. They are
// often large, so git should not search them.
func (s *selector) excludedSubdirs(d *directory) (names []string) {
	if d.git.repository == "" {
		return nil
	}
	for base, mode := range d.entries {
		if !mode.IsDir() || len(names) == maxSkippedDirs {
			continue
		}
		e := s.newEntry(d, path.Join(d.name, base), base)
		_, err := os.Lstat(filepath.Join(s.root, e.name, "pyvenv.cfg"))
		if e.own.excluded || err == nil && !e.own.named || !s.considers(e.name) {
			names = append(names, base)
		}
	}
	return names
}
