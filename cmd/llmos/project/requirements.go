package project

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/lazyregexp"
	pb "llmos/proto/llmos/v1"
)

const (
	maxDependencyFileBytes = 32 << 20
	maxDependencyFiles     = 256
)

var (
	// A pyproject.toml without dependencies usually contains only the settings of tools.
	projectDependenciesPattern = lazyregexp.New(`(?ms)^\[project\].*^(dependencies\s*=|dynamic\s*=[^\]]*"dependencies")`)
	// includePattern matches a requirements line that names another requirements or constraints file.
	includePattern = lazyregexp.New(`(?m)^\s*(?:-r|-c|--requirement|--constraint)[\s=]*([^\s#]+)`)
	// editablePattern matches the path of a local package that is installed in editable mode.
	editablePattern = lazyregexp.New(`(?m)^\s*(?:-e|--editable)[\s=]+([^\s#\[:]+)|\beditable = "([^"]+)"`)
	// localPackagePattern matches a local package that is copied into the environment.
	localPackagePattern = lazyregexp.New(`(?m)^\s*(?:\.|[\w./-]+\.(?:whl|tar\.gz|zip)\s*$|[\w.-]+/|(?:-f|--find-links)[\s=]+[^h\s])|@\s*(?:file:|\.)|= \{ *(?:directory|path) = "`)
	wordPattern         = lazyregexp.New(`[\w./-]+`)
)

// packageFiles are the files that declare a Python package's dependencies and entry points.
var packageFiles = []string{"pyproject.toml", "setup.py", "setup.cfg"}

// DetectRequirements returns the name of the file in dir that lists the project's Python
// dependencies, or "".
func DetectRequirements(dir string) string {
	for _, name := range []string{"uv.lock", "pyproject.toml", "requirements.txt"} {
		text, err := readText(filepath.Join(dir, name), maxDependencyFileBytes)
		if err == nil && (name != "pyproject.toml" || projectDependenciesPattern().MatchString(text)) {
			return name
		}
	}
	return ""
}

// HashDependencies returns a hash of the files in dir from which an environment is built: the
// requirements, the files that those include, and the files that the setup script names. dir,
// requirements and setup may be empty.
//
// usesCode is true if the requirements install a copy of a local package, so that any change of the
// code can change the environment.
func HashDependencies(dir, requirements, setup string) (sum []byte, usesCode bool, err error) {
	h := &dependencyHasher{dir: dir, hash: sha256.New(), seen: map[string]bool{}}
	_, _ = fmt.Fprintf(h.hash, "%q %q\n", requirements, setup)
	if dir == "" {
		return h.hash.Sum(nil), false, nil
	}
	if requirements != "" {
		if _, err := os.Stat(filepath.Join(dir, requirements)); errors.Is(err, fs.ErrNotExist) {
			return nil, false, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the requirements file %s does not exist in %s", requirements, dir).Hint("check the path")
		}
		h.addRequirements(requirements)
		for _, name := range []string{"uv.toml", ".python-version"} {
			h.addFile(name)
		}
		if base := path.Base(requirements); base == "uv.lock" || base == "pyproject.toml" {
			h.addPackage(path.Dir(requirements))
		}
	}
	for _, word := range wordPattern().FindAllString(setup, maxDependencyFiles) {
		// A directory, as in "pip install ./lib", is too large to hash separately.
		if info, err := os.Stat(filepath.Join(dir, word)); err == nil && filepath.IsLocal(word) {
			h.usesCode = h.usesCode || info.IsDir()
			h.addFile(word)
		}
	}
	return h.hash.Sum(nil), h.usesCode, nil
}

type dependencyHasher struct {
	dir      string
	hash     hash.Hash
	seen     map[string]bool
	usesCode bool
}

// addFile hashes a file and returns its text. It returns "" if the file is missing or was added before.
func (h *dependencyHasher) addFile(name string) string {
	name = path.Clean(name)
	if h.seen[name] || !filepath.IsLocal(name) {
		return ""
	}
	h.seen[name] = true
	text, err := readText(filepath.Join(h.dir, name), maxDependencyFileBytes)
	if len(text) >= maxDependencyFileBytes || len(h.seen) > maxDependencyFiles {
		h.usesCode = true // the snapshot's digest covers the rest
		return ""
	}
	if err == nil {
		_, _ = fmt.Fprintf(h.hash, "%q %d\n%s", name, len(text), text)
	}
	return text
}

func (h *dependencyHasher) addPackage(dir string) {
	for _, name := range packageFiles {
		h.addFile(path.Join(dir, name))
	}
}

func (h *dependencyHasher) addRequirements(name string) {
	text := h.addFile(name)
	h.usesCode = h.usesCode || localPackagePattern().MatchString(text)
	for _, m := range editablePattern().FindAllStringSubmatch(text, maxDependencyFiles) {
		h.addPackage(m[1] + m[2])
	}
	for _, m := range includePattern().FindAllStringSubmatch(text, maxDependencyFiles) {
		if !strings.Contains(m[1], "://") {
			h.addRequirements(path.Join(path.Dir(name), m[1]))
		}
	}
}
