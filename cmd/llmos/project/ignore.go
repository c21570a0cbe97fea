// Package project inspects the directory from which a user submits a job. It selects the files of a
// code snapshot, and finds the files that determine the job's environment.
package project

import (
	"bytes"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/go-git/go-git/v5/plumbing/format/gitignore"

	"llmos/proto/textfile"
)

// IgnoreFile is the name of the files with llmos's own exclusion patterns, in .gitignore syntax.
const IgnoreFile = ".llmosignore"

const (
	maxIgnoreFileBytes = 1 << 20
	maxKeyFileBytes    = 64 << 10 // larger files are not checked for a private key
)

// defaultPatterns exclude version control data, caches and llmos's own temporary files.
var defaultPatterns = []string{".git", ".hg/", ".svn/", "__pycache__/", ".ipynb_checkpoints/", ".DS_Store", ".llmos-*"}

// credentialPatterns match the usual names of files with passwords, tokens and private keys.
var credentialPatterns = []string{".env", ".env.*", "*.env", "!*example*", "!*sample*", "!*template*", ".envrc", ".netrc", ".pypirc", ".npmrc", ".git-credentials",
	".ssh/", ".aws/", ".kube/", ".gnupg/", "id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "*.p12", "*.pfx", "kaggle.json"}

// keyFileExtensions are the extensions of files that are credentials if they contain a private key.
var keyFileExtensions = []string{".pem", ".key", ".json", ""}

// ignoreRules decides which paths a snapshot omits. Paths are relative to the root of the git
// repository, so that the patterns of parent directories apply.
type ignoreRules struct {
	prefix []string // path of the snapshot's directory
	// By directory; the patterns that apply to the directory's entries, in order of precedence.
	git, llmos  map[string][]gitignore.Pattern
	top         string
	credentials gitignore.Matcher
	required    []string
	ignored     map[string]bool // included paths that git ignores
}

func newIgnoreRules(dir string) *ignoreRules {
	r := &ignoreRules{top: dir, ignored: map[string]bool{}, git: map[string][]gitignore.Pattern{}, llmos: map[string][]gitignore.Pattern{},
		credentials: gitignore.NewMatcher(parsePatterns(credentialPatterns, nil))}
	base := parsePatterns(defaultPatterns, nil)
	if repository := findRepository(dir); repository != "" {
		outer := slices.Concat(base, readPatterns(filepath.Join(repository, ".git", "info", "exclude"), nil))
		for _, name := range relativeElements(repository, dir) {
			outer = append(outer, readPatterns(filepath.Join(repository, filepath.Join(r.prefix...), ".gitignore"), r.prefix)...)
			r.prefix = append(slices.Clip(r.prefix), name)
		}
		// If the repository ignores the directory itself, its patterns would exclude every file.
		if len(r.prefix) == 0 || !gitignore.NewMatcher(outer).Match(r.prefix, true) {
			base = outer
		} else {
			r.prefix = nil
		}
	}
	r.loadDir(".", base, nil)
	return r
}

func relativeElements(parent, dir string) []string {
	if rel, err := filepath.Rel(parent, dir); err == nil && rel != "." {
		return strings.Split(filepath.ToSlash(rel), "/")
	}
	return nil
}

func (r *ignoreRules) elements(name string) []string {
	if name == "." {
		return r.prefix
	}
	return slices.Concat(r.prefix, strings.Split(name, "/"))
}

// loadDir reads the ignore files of a directory, and adds their patterns to those of the parent.
func (r *ignoreRules) loadDir(dir string, git, llmos []gitignore.Pattern) {
	r.git[dir] = append(slices.Clip(git), readPatterns(filepath.Join(r.top, dir, ".gitignore"), r.elements(dir))...)
	r.llmos[dir] = append(slices.Clip(llmos), readPatterns(filepath.Join(r.top, dir, IgnoreFile), r.elements(dir))...)
}

// verdict is what a snapshot does with a path.
type verdict int

const (
	include verdict = iota
	ignore
	omitCredential
)

// classify returns the verdict for an entry whose parent directory was included. A pattern in an
// IgnoreFile overrides every other rule.
func (r *ignoreRules) classify(name string, info fs.FileInfo) verdict {
	parent, elements, onDisk := path.Dir(name), r.elements(name), filepath.Join(r.top, name)
	own := lastMatch(r.llmos[parent], elements, info.IsDir())
	ignored := r.ignored[parent] || lastMatch(r.git[parent], elements, info.IsDir()) == gitignore.Exclude
	if ignored && slices.ContainsFunc(r.required, func(file string) bool { return file == name || strings.HasPrefix(file, name+"/") }) {
		r.ignored[name] = true
	}
	switch {
	case own == gitignore.Exclude:
		return ignore
	case own == gitignore.Include:
	case ignored && !r.ignored[name], info.IsDir() && isPythonEnv(onDisk):
		return ignore
	case r.credentials.Match([]string{path.Base(name)}, info.IsDir()), hasPrivateKey(onDisk, info):
		return omitCredential
	}
	if info.IsDir() {
		r.loadDir(name, r.git[parent], r.llmos[parent])
	}
	return include
}

func lastMatch(patterns []gitignore.Pattern, elements []string, isDir bool) gitignore.MatchResult {
	for _, p := range slices.Backward(patterns) {
		if result := p.Match(elements, isDir); result != gitignore.NoMatch {
			return result
		}
	}
	return gitignore.NoMatch
}

// isPythonEnv reports whether dir is a virtual environment or a conda environment, which works only on
// the machine where it was created.
func isPythonEnv(dir string) bool {
	return slices.ContainsFunc([]string{"pyvenv.cfg", "conda-meta"}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(dir, name))
		return err == nil
	})
}

// hasPrivateKey reports whether a file contains a PEM private key.
func hasPrivateKey(file string, info fs.FileInfo) bool {
	if !info.Mode().IsRegular() || info.Size() > maxKeyFileBytes || !slices.Contains(keyFileExtensions, filepath.Ext(file)) {
		return false
	}
	data, _ := readStart(file, maxKeyFileBytes) // the upload reports a file that cannot be read
	return bytes.Contains(data, []byte("PRIVATE KEY-----"))
}

func readStart(file string, limit int64) ([]byte, error) {
	if info, err := os.Stat(file); err != nil {
		return nil, err
	} else if !info.Mode().IsRegular() {
		return nil, fs.ErrNotExist
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}

// readText returns the start of a text file as UTF-8 with Unix line endings. PowerShell, for example,
// saves the output of "pip freeze" as UTF-16.
func readText(file string, limit int64) (string, error) {
	data, err := readStart(file, limit)
	if decoded, decodeErr := textfile.Normalize(data); decodeErr == nil {
		data = decoded
	}
	return strings.ReplaceAll(string(data), "\r\n", "\n"), err
}

// readPatterns returns the patterns of an ignore file in the directory domain, if the file exists.
func readPatterns(file string, domain []string) []gitignore.Pattern {
	text, _ := readText(file, maxIgnoreFileBytes)
	return parsePatterns(strings.Split(text, "\n"), domain)
}

func parsePatterns(lines, domain []string) (patterns []gitignore.Pattern) {
	for _, line := range lines {
		if strings.TrimSpace(line) != "" && !strings.HasPrefix(line, "#") {
			patterns = append(patterns, gitignore.ParsePattern(line, domain))
		}
	}
	return patterns
}
