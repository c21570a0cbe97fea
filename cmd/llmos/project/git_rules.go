package project

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"llmos/proto/util/textfile"
)

// gitRules decides which entries of one directory git ignores.
//
// git's own list decides about files. The patterns decide where that list has no answer: without
// git, outside a repository, below a symbolic link, and for a directory without listed files.
type gitRules struct {
	repository string    // root of the work tree, or ""
	files      *gitFiles // nil if only the patterns decide
	name       string    // path of the directory in files
	// detached is set if the repository ignores the directory where the rules start. The patterns
	// above that directory do not apply, and files adds only the tracked files.
	detached bool

	patterns []pattern // in increasing order of precedence
	elements []string  // path of the directory for the patterns
	excluded bool      // a pattern excludes the directory or one of its parents
	foldCase bool
}

// newGitRules returns the rules that the real path dir inherits from the user's settings and from
// its repository, or from the task's directory. The caller adds git's list and the directory's own
// .gitignore.
func (s *selector) newGitRules(dir string) gitRules {
	r := gitRules{repository: findRepository(dir)}
	config := readGitConfig(r.repository)
	r.foldCase = config.ignoreCase
	r.patterns = s.readGitPatterns(config.excludesFile, &r)
	at := cmp.Or(r.repository, s.options.Task.rootOf(dir))
	if at == "" {
		return r
	}
	detached := r
	detached.detached = true
	if r.repository != "" {
		r.patterns = slices.Concat(r.patterns, s.readGitPatterns(filepath.Join(config.commonDir, "info", "exclude"), &r))
	}
	for _, name := range relativeElements(at, dir) {
		s.addGitignore(&r, at)
		if r = r.child(name); r.excluded {
			return detached
		}
		at = filepath.Join(at, name)
	}
	r.name = ""
	return r
}

// addGitFiles adds git's list of the real path dir to r. git does not search the subdirectories in
// skip. If git fails, the patterns decide.
func (s *selector) addGitFiles(r *gitRules, dir string, skip []string) {
	if r.repository == "" {
		return
	}
	var patterns []string
	for _, name := range skip {
		patterns = append(patterns, "/"+escapePattern(path.Join(append(relativeElements(r.repository, dir), name)...))+"/")
	}
	files, err := listGitFiles(s.ctx, dir, patterns)
	if errors.Is(err, exec.ErrNotFound) {
		if _, err := os.Stat(filepath.Join(readGitConfig(r.repository).gitDir, "index")); err == nil {
			s.warn("git is not installed, so llmos also omits tracked files that match a .gitignore file; install git, or add a ! line for each such file to %s", IgnoreFile)
		}
	} else if err != nil {
		s.warn("git cannot list the files in %s: %v; llmos applies the .gitignore files itself, also to tracked files; to see git's advice, run git status in that directory", dir, err)
	} else if files.kinds["."]|files.kinds["./"] == 0 { // git has no list for a submodule that is not initialized
		r.files = files
	}
}

// addGitignore adds the patterns of the .gitignore file in dir to r.
func (s *selector) addGitignore(r *gitRules, dir string) {
	file := filepath.Join(dir, ".gitignore")
	if info, err := os.Lstat(file); err == nil && info.Mode()&fs.ModeSymlink != 0 {
		s.warn("%s has no effect, because git does not read a .gitignore that is a symbolic link; replace the link with a copy of its target", file)
	} else if err == nil {
		r.patterns = slices.Concat(r.patterns, s.readGitPatterns(file, r))
	}
}

// readGitPatterns returns the patterns of one of git's ignore files, for the directory of r.
func (s *selector) readGitPatterns(file string, r *gitRules) []pattern {
	data := s.readIgnoreFile(file)
	text := string(data)
	decoded, err := decodeText(file, data)
	switch isUTF16 := textfile.IsUTF16(data); {
	case isUTF16 && r.files != nil:
		s.warn("%s has no effect, because git cannot read UTF-16; save the file as UTF-8", file)
		return nil
	case isUTF16:
		text, s.err = decoded, cmp.Or(s.err, err)
	case err != nil: // git accepts any bytes
		s.warn("git's patterns may not match: %v", err)
	}
	if line := strings.TrimRight(text, "\r\n"); !strings.Contains(line, "\n") && strings.Contains(strings.ReplaceAll(line, "[\r]", ""), "\r") {
		s.warn("%s has no effect, because git does not accept CR as a line ending; save the file with LF line endings", file)
	}
	return parsePatterns(text, len(r.elements), r.foldCase)
}

// childElements returns the path that the patterns see for an entry of the directory.
func (r *gitRules) childElements(name string) []string {
	if runtime.GOOS == "darwin" {
		name = norm.NFC.String(name) // as git does there
	}
	return append(slices.Clip(r.elements), name)
}

// child returns the rules that the subdirectory name inherits.
func (r *gitRules) child(name string) gitRules {
	child := *r
	child.name = path.Join(r.name, name)
	child.elements = r.childElements(name)
	child.excluded = r.patternsExclude(name, true)
	return child
}

func (r *gitRules) patternsExclude(name string, isDir bool) bool {
	return r.excluded || excludes(r.patterns, r.childElements(name), isDir)
}

func (r *gitRules) kindOf(name string) gitKind {
	switch {
	case r.files == nil:
		return 0
	case r.name == "":
		return r.files.kindOf(name)
	}
	return r.files.kindOf(r.name + "/" + name)
}

// ignores reports whether git ignores an entry of the directory.
func (r *gitRules) ignores(e *entry) bool {
	kind := r.kindOf(e.base)
	switch {
	case e.mode.IsDir() && !e.isLink:
		return kind&gitAnyDir == 0 && r.patternsExclude(e.base, true)
	case kind&gitTracked != 0:
		return false
	case e.mode.IsDir() && e.internalTarget == "" && r.patternsExclude(e.base, true):
		// git treats a link as a file, but this link would be uploaded as a directory.
		return true
	case r.files == nil, r.detached, !e.isLink && !e.mode.IsRegular():
		return r.patternsExclude(e.base, false)
	}
	return kind&gitAnyFile == 0
}

// relativeElements returns the elements of the path from parent to dir.
func relativeElements(parent, dir string) []string {
	if rel, err := filepath.Rel(parent, dir); err == nil && rel != "." {
		return strings.Split(filepath.ToSlash(rel), "/")
	}
	return nil
}
