package envbuild

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/util/lazyregexp"
)

// This file decides whether a stored wheel equals the wheel that an installer is about to build. The key
// has the facts that are known in advance. The record has the parts of the environment that the build used.

// unpackedSource matches a directory into which pip or uv has unpacked an archive or a repository. A
// package in any other directory can depend on the files around it, so the installer always builds it.
var unpackedSource = lazyregexp.New(`^(.*/(?:pip-req-build-[^/]+|pip-(?:install|wheel|download)-[^/]+/[^/]+|git-v\d+/checkouts/[^/]+/[^/]+|sdists-v\d+/.+?/src))(?:/|$)`)

// variableLookup matches the name of an environment variable that Python, CMake or Rust code reads.
var variableLookup = lazyregexp.New(`(?:(?:environ(?:\.get)?|getenv|env::var)\s*[(\[]\s*["']|ENV\{)(\w+)|["'](\w+)["'] (?:not )?in os\.environ`)

// wheelKey returns the key of a wheel, or "" if the wheel cannot be reused.
func (s *wheelServer) wheelKey(ctx context.Context, r wheelRequest) string {
	match := unpackedSource().FindStringSubmatch(r.Source)
	if match == nil {
		return ""
	}
	top := match[1]
	source, named, err := s.scanSource(top, r.Source)
	if err != nil {
		return ""
	}
	system, _ := readStart("/etc/os-release")
	seesEnvironment := slices.Contains(r.Path, findSitePackages(s.prefix))
	return envspec.Digest(s.owner, source, describeCommit(ctx, top), strings.TrimPrefix(r.Source, top), r.Settings, s.buildVariables(r, named),
		s.buildRequirements(r.Path, top), strconv.FormatBool(seesEnvironment), runtime.GOARCH, r.Python, system, compilerVersions(ctx, r.Variables))
}

// scanSource returns a digest of the files below top, and the names of the environment variables that the
// build scripts of the package in dir can use.
func (s *wheelServer) scanSource(top, dir string) (digest string, named map[string]bool, err error) {
	tree := envspec.NewTree()
	named = map[string]bool{}
	err = filepath.WalkDir(top, func(file string, d fs.DirEntry, err error) error {
		name := strings.TrimPrefix(file, top)
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == ".git" || d.Name() == "__pycache__" || path.Ext(name) == ".egg-info"):
			return fs.SkipDir
		case d.Type() == fs.ModeSymlink:
			tree.Links[name], err = os.Readlink(file)
		case d.Type().IsRegular():
			tree.Files[name] = file
			if isBuildScript(file, dir) {
				s.addNamedVariables(named, file)
			}
		}
		return err
	})
	if err != nil {
		return "", nil, err
	}
	s.mu.Lock()
	maps.Copy(s.variables, named)
	s.mu.Unlock()
	digest, err = tree.ContentDigest(tree.Names(func(string) bool { return true })...)
	return digest, named, err
}

// isBuildScript reports whether a file controls the build of the package in dir.
func isBuildScript(file, dir string) bool {
	switch filepath.Base(file) {
	case "CMakeLists.txt", "Makefile", "meson.build", "build.rs", "pyproject.toml", "setup.py":
		return true
	}
	if filepath.Ext(file) != ".py" {
		return filepath.Ext(file) == ".cmake"
	}
	isHelper := strings.Contains(strings.TrimPrefix(file, dir), "build") || strings.Contains(strings.TrimPrefix(file, dir), "setup")
	return filepath.Dir(file) == dir || isHelper
}

// addNamedVariables adds the variables that a script looks up, and the job's variables that it mentions.
func (s *wheelServer) addNamedVariables(named map[string]bool, script string) {
	text, _ := readStart(script) // the digest of the source reports the error
	for name := range envspec.VariablesIn(text, s.jobVariables) {
		named[name] = true
	}
	for _, match := range variableLookup().FindAllSubmatch(text, -1) {
		named[string(match[1])+string(match[2])] = true
	}
}

// usedVariables returns the sorted names of the variables that the dependencies' build scripts can use.
func (s *wheelServer) usedVariables() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.variables))
}

// buildVariables returns the environment variables that can change a wheel. The agent and the installers
// set variables that differ in every build, so other names count only if the user has set them.
func (s *wheelServer) buildVariables(r wheelRequest, named map[string]bool) map[string]string {
	inSetup := envspec.VariablesIn([]byte(s.setup), r.Variables)
	variables := map[string]string{}
	for name, value := range r.Variables {
		_, isInSetup := inSetup[name]
		_, isInJob := s.jobVariables[name]
		isAssigned := isInSetup && strings.Contains(s.setup, name+"=")
		isFromScript := value != lookupEnv(s.env, name) && !envspec.IsBuildVariable(name) && name != "VIRTUAL_ENV" && name != "PWD"
		if envspec.IsCompilerVariable(name) || isAssigned || (isInJob || isFromScript) && named[name] {
			variables[name] = value
		}
	}
	// The installers put temporary directories into the search paths.
	for _, name := range []string{"PATH", "PYTHONPATH"} {
		variables[name] = s.jobVariables[name]
	}
	return variables
}

// buildRequirements describes the packages in the directories of sys.path that belong neither to the
// environment nor to the source. An installer has put those packages there for an isolated build.
func (s *wheelServer) buildRequirements(searchPath []string, source string) (packages []string) {
	for _, dir := range searchPath {
		if envspec.IsBelow(dir, s.root) || envspec.IsBelow(dir+"/.", source) {
			continue
		}
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if path.Ext(e.Name()) == ".dist-info" {
				packages = append(packages, e.Name()+digestInstalledFiles(filepath.Join(dir, e.Name(), "RECORD")))
			}
		}
	}
	slices.Sort(packages)
	return packages
}

// digestInstalledFiles returns a digest of a package's RECORD, without the files that an installer generates.
func digestInstalledFiles(record string) string {
	text, _ := os.ReadFile(record) // the package's version remains
	lines := slices.DeleteFunc(strings.Fields(string(text)), func(line string) bool {
		return strings.HasPrefix(line, "../") || strings.Contains(line, ".dist-info/") || strings.Contains(line, "__pycache__/")
	})
	slices.Sort(lines)
	return envspec.Digest(lines)
}

// describeCommit returns the commit and the tag of a repository, from which a package can get its version.
func describeCommit(ctx context.Context, dir string) []byte {
	if !exists(filepath.Join(dir, ".git")) {
		return nil
	}
	out, _ := exec.CommandContext(ctx, "git", "-C", dir, "describe", "--tags", "--always", "--abbrev=40").Output() // the installer has run git
	return out
}

// compilerVersions returns the versions that the compilers report. Nodes of one platform can have
// different compilers.
func compilerVersions(ctx context.Context, variables map[string]string) (versions []string) {
	toolkit := cmp.Or(variables["CUDA_HOME"], variables["CUDA_PATH"], "/usr/local/cuda")
	for _, compiler := range []string{cmp.Or(variables["CC"], "cc"), cmp.Or(variables["CXX"], "c++"), "nvcc", toolkit + "/bin/nvcc", "hipcc"} {
		cmd := exec.CommandContext(ctx, "/bin/sh", "-c", `$0 --version`, compiler)
		cmd.Env = []string{"PATH=" + variables["PATH"]}
		out, _ := cmd.Output() // a missing compiler has no version
		versions = append(versions, string(out))
	}
	return versions
}

// newRecord describes the parts of the environment that the build of a wheel has used.
func (s *wheelServer) newRecord(request wheelRequest, result wheelResult, accesses envspec.Accesses) (wheelRecord, error) {
	r := wheelRecord{Wheel: filepath.Base(result.Wheel), Files: map[string]string{}, Lookups: map[string]bool{}}
	if accesses.Unknown {
		return r, errors.New("llmos cannot observe which files the build reads; an administrator can raise the node's inotify limits")
	}
	if slices.ContainsFunc(result.Modules, func(file string) bool { return envspec.IsBelow(file, s.project) }) {
		return r, errors.New("its build imports a module of the project")
	}
	for name := range accesses.Opened {
		if dir, file := path.Split(name); path.Base(dir) == "__pycache__" {
			module, _, _ := strings.Cut(file, ".")
			name = path.Join(dir, "..", module+".py")
		}
		if isReadByEveryProcess(name) {
			continue
		}
		if digest := s.digestEnvironmentFile(name); digest != "" {
			r.Files[name] = digest
		}
	}
	finder := newPackageFinder(s.root, request.Path)
	for _, name := range result.Lookups {
		r.Lookups[name] = finder.has(name)
	}
	return r, nil
}

// isReadByEveryProcess reports whether Python opens a file of the environment at startup or in a search
// for plugins. Such an access does not show that a build uses the file's package.
func isReadByEveryProcess(name string) bool {
	dir, file := path.Split(name)
	if path.Ext(path.Clean(dir)) == ".dist-info" {
		return file != "METADATA"
	}
	return file == "pyvenv.cfg" || file == "_virtualenv.py" || path.Ext(file) == ".pth" || strings.HasPrefix(file, "__editable__")
}

// matchesEnvironment reports whether a build with the given sys.path would find what r describes.
func (s *wheelServer) matchesEnvironment(r wheelRecord, searchPath []string) bool {
	for name, digest := range r.Files {
		if s.digestEnvironmentFile(name) != digest {
			return false
		}
	}
	finder := newPackageFinder(s.root, searchPath)
	for name, wasFound := range r.Lookups {
		if finder.has(name) != wasFound {
			return false
		}
	}
	return true
}

// digestEnvironmentFile returns the digest of a file in the environment, or "" if no such file exists.
func (s *wheelServer) digestEnvironmentFile(name string) string {
	file := filepath.Join(s.prefix, name)
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	if isScript, _ := isTextContaining(file, s.root); isScript { // the root's path can differ in every build
		text, _ := os.ReadFile(file)
		return envspec.Digest(bytes.ReplaceAll(text, []byte(s.root), nil))
	}
	return digestFile(file)
}

// digestFile returns the digest of a file's content, or "" if the file is not readable.
func digestFile(file string) string {
	f, err := os.Open(file)
	if err != nil {
		return ""
	}
	defer f.Close()
	hash := sha256.New()
	if _, err := io.Copy(hash, f); err != nil {
		return ""
	}
	return hex.EncodeToString(hash.Sum(nil))
}
