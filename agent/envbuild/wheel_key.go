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

// wheelSource describes the unpacked source of a package before its build.
type wheelSource struct {
	top    string
	digest string
	files  []string
	named  map[string]bool // the environment variables that the build scripts name
}

// wheelKey returns the key of a wheel.
func (s *wheelServer) wheelKey(ctx context.Context, r wheelRequest, source *wheelSource) string {
	top := source.top
	system, _ := readStart("/etc/os-release")
	seesEnvironment := slices.Contains(r.Path, findSitePackages(s.prefix))
	return envspec.Digest(s.owner, source.digest, describeCommit(ctx, top), strings.TrimPrefix(r.Source, top), s.secrets.redact(r.Settings), s.keyVariables(r, source.named),
		s.buildRequirements(r.Path, top), strconv.FormatBool(seesEnvironment), runtime.GOARCH, r.Python, system, compilerVersions(ctx, r.Variables))
}

// scanSource describes the source of the package in dir. It returns nil if no wheel can be reused.
func (s *wheelServer) scanSource(dir string) *wheelSource {
	match := unpackedSource().FindStringSubmatch(dir)
	if match == nil {
		return nil
	}
	top := match[1]
	tree := envspec.NewTree()
	named := map[string]bool{}
	err := filepath.WalkDir(top, func(file string, d fs.DirEntry, err error) error {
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
		return nil
	}
	s.useVariables(slices.Collect(maps.Keys(named)), false)
	digest, err := tree.ContentDigest(tree.Names(func(string) bool { return true })...)
	if err != nil {
		return nil
	}
	return &wheelSource{top: top, digest: digest, files: slices.Sorted(maps.Values(tree.Files)), named: named}
}

// usedScripts returns the scripts that the build of the package in dir can have run. Python imports
// the build backend before the accesses are observed.
func (w *wheelSource) usedScripts(dir string, accesses envspec.Accesses) (scripts []string) {
	for _, file := range w.files {
		isOpened := accesses.Unknown || accesses.Opened[strings.TrimPrefix(file, w.top+"/")]
		if isOpened && isScript(file) || !isScript(file) && isBuildScript(file, dir) {
			scripts = append(scripts, file)
		}
	}
	return scripts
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
	toolkit := cudaHome(variables)
	for _, compiler := range []string{cmp.Or(variables["CC"], "cc"), cmp.Or(variables["CXX"], "c++"), "nvcc", toolkit + "/bin/nvcc", "hipcc"} {
		cmd := exec.CommandContext(ctx, "/bin/sh", "-c", `$0 --version`, compiler)
		cmd.Env = []string{"PATH=" + variables["PATH"]}
		out, _ := cmd.Output() // a missing compiler has no version
		versions = append(versions, string(out))
	}
	return versions
}

// observations are the observed actions of the build of a wheel.
type observations struct {
	lookups       lookups
	modules       []string         // see wheelResult.Modules
	environment   envspec.Accesses // below wheelServer.prefix
	sourceScripts []string         // see wheelSource.usedScripts
}

// newRecord describes the parts of the environment that the build of a wheel has used.
func (s *wheelServer) newRecord(request wheelRequest, o observations) (wheelRecord, error) {
	r := wheelRecord{Files: map[string]string{}, Lookups: map[string]bool{}}
	if len(o.lookups[unknownLookup]) > 0 {
		return r, errors.New("llmos cannot observe the build's Python processes; use Python 3.8 or later")
	}
	if o.environment.Unknown {
		return r, errors.New("llmos cannot observe which files the build reads; an administrator can raise the node's inotify limits")
	}
	if slices.ContainsFunc(o.modules, func(file string) bool { return envspec.IsBelow(file, s.project) }) {
		return r, errors.New("its build imports a module of the project")
	}
	for name := range o.environment.Opened {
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
	for _, name := range o.lookups[moduleLookup] {
		r.Lookups[name] = finder.has(name)
	}
	for _, name := range o.lookups[distributionPrefix] {
		r.Lookups[distributionPrefix+name] = finder.has(distributionPrefix + name)
	}
	r.Listings = s.recordListings(o, request.Path)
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
	for listing, digest := range r.Listings {
		if s.digestListing(listing, searchPath) != digest {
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
	if !isRegularFile(file) {
		return ""
	}
	if text, _ := readText(os.Open, file); bytes.Contains(text, []byte(s.root)) { // the root's path can differ in every build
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
