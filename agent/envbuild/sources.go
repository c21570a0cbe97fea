package envbuild

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"llmos/agent/envspec"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file manages the copy of the project from which a build installs.

// maxGeneratedBytes limits the files that a build adds to the project, because every task gets a copy.
const maxGeneratedBytes = 1 << 30

type sources struct {
	dir      string
	options  envspec.Options
	tree     envspec.Tree         // refers to the original files
	states   map[string]fileState // of the copied files, before the build
	archival []string             // names of the files that describe the git commit
}

// fileState changes if a file is written, replaced, moved or linked.
type fileState struct {
	inode, links uint64
	changed      syscall.Timespec
}

func (s *sources) stateOf(name string) fileState {
	var st syscall.Stat_t
	_ = syscall.Lstat(filepath.Join(s.dir, name), &st) // a missing file has the zero state
	return fileState{st.Ino, uint64(st.Nlink), st.Ctim}
}

// copySources copies the project into a new directory below root.
func copySources(r Request, root string) (*sources, error) {
	dirName := taskconventions.BuildSourcePrefix + strings.ToLower(rand.Text()[:8])
	s := &sources{dir: filepath.Join(root, dirName), options: r.Options, tree: envspec.NewTree(), states: map[string]fileState{}}
	if r.Subdir != "" {
		if err := s.copyDir(r.Workspace, "."); err != nil {
			return nil, err
		}
	}
	if err := s.copyDir(r.Workdir, r.Subdir); err != nil {
		return nil, err
	}
	for dir, v := range archivalDirs(s.tree, r.Versions) {
		if err := s.writeArchival(dir, v); err != nil {
			return nil, err
		}
	}
	for name := range s.tree.Files {
		s.states[name] = s.stateOf(name)
	}
	return s, nil
}

// copyDir copies the directory from to the path at in the tree.
func (s *sources) copyDir(from, at string) error {
	isResult := func(e *dirtree.ListedEntry) bool {
		return e.Path == taskconventions.EnvironmentDir || e.Path == taskconventions.WheelsDir
	}
	return walk(dirtree.Local(from), ".", isResult, func(e *dirtree.ListedEntry) error {
		name := path.Join(at, e.Path)
		to := filepath.Join(s.dir, name)
		switch {
		case e.Mode.IsDir():
			return os.MkdirAll(to, 0o755)
		case e.IsSymlink():
			s.tree.Links[name] = e.Link
			return os.Symlink(e.Link, to)
		}
		s.tree.Files[name] = e.DiskPath()
		return copyFile(os.Open, e.DiskPath(), os.OpenFile, to)
	})
}

// walk calls visit for the directories, regular files and links in the directory top, parents first. skip can be nil.
func walk(root chunk.Root, top string, skip func(*dirtree.ListedEntry) bool, visit func(*dirtree.ListedEntry) error) error {
	l, err := dirtree.Walk(context.Background(), root, top, top, dirtree.WalkOptions{Skip: skip})
	if err != nil {
		return err
	}
	for _, e := range l.Entries {
		if err := visit(e); err != nil {
			return err
		}
	}
	return l.CheckComplete()
}

// copyFile copies the file from to the new file to.
func copyFile(open func(string) (*os.File, error), from string, create func(string, int, fs.FileMode) (*os.File, error), to string) error {
	in, err := open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	out, err := create(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm()|0o200)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// archivalDirs returns the commit to describe in each directory. A package in a monorepo can name one of its
// parents as the repository's root, so the parents get the package's commit too.
func archivalDirs(t envspec.Tree, versions map[string]envspec.GitVersion) map[string]envspec.GitVersion {
	dirs := map[string]envspec.GitVersion{}
	for _, dir := range t.PackageDirs() {
		v, isOwn := versions[dir]
		if !isOwn {
			v = versions[""]
		}
		for dirs[dir] = v; dir != "."; {
			if dir = path.Dir(dir); dirs[dir].Commit == "" {
				dirs[dir] = v
			}
		}
	}
	return dirs
}

// writeArchival describes the commit of the package in dir as "git archive" does. A snapshot has no
// repository, and setuptools-scm and Dunamai then derive the package's version from these files.
func (s *sources) writeArchival(dir string, v envspec.GitVersion) error {
	if v.Commit == "" {
		return nil
	}
	dunamai, err := json.Marshal(map[string]string{"hash-full": v.Commit, "hash-short": v.Commit[:min(len(v.Commit), 7)], "timestamp": v.Date, "refs": "", "describe": v.Describe})
	for file, text := range map[string]string{
		".git_archival.txt":  fmt.Sprintf("node: %s\nnode-date: %s\ndescribe-name: %s\n", v.Commit, v.Date, v.Describe),
		".git_archival.json": string(dunamai),
	} {
		name := path.Join(dir, file)
		s.archival = append(s.archival, name)
		err = errors.Join(err, os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o644))
	}
	return err
}

// finish returns the inputs of the build, and deletes the copy except for the generated files.
func (s *sources) finish(a envspec.Accesses, prefix string, log *buildLog) (envspec.Inputs, error) {
	for _, name := range s.tree.Names(s.tree.Has) {
		if s.stateOf(name) == s.states[name] {
			continue
		}
		if a.Opened[name] = true; path.Base(name) == "uv.lock" {
			log.printf("%s does not match the project or the node's package index, so uv has updated the build's copy; to lock the same versions for all jobs, run: uv lock", name)
		}
	}
	for _, name := range s.archival {
		if a.GitTags = a.GitTags || a.Opened[name]; !a.Opened[name] && !a.Unknown {
			_ = os.Remove(filepath.Join(s.dir, name)) // if this fails, tasks get a harmless file
		}
	}
	if a.Unknown {
		log.printf("llmos cannot observe which files the build reads, so every change of the project will start a new build; " +
			"an administrator can raise the node's limits fs.inotify.max_user_watches and fs.inotify.max_user_instances")
	}
	var editable []string
	editable, a.OnPath = s.editableDirs(prefix)
	inputs, err := envspec.Measure(s.tree, s.options, a.InputNames(s.tree))
	if err != nil {
		return nil, err
	}
	return inputs, errors.Join(s.keepGeneratedFiles(editable, log), removeall.Writable(s.dir))
}

// editableDirs returns the directories of the packages that are installed in editable mode. onPath has
// those whose installation has no Python module, such as an import hook with a list of packages.
func (s *sources) editableDirs(prefix string) (dirs, onPath []string) {
	site := findSitePackages(prefix)
	entries, _ := os.ReadDir(site)
	for _, e := range entries {
		var dir string
		if strings.HasSuffix(e.Name(), ".egg-link") { // from "setup.py develop"
			data, _ := readStart(filepath.Join(site, e.Name()))
			eggDir, setupDir, _ := strings.Cut(string(data), "\n")
			dir = filepath.Join(eggDir, strings.TrimSpace(setupDir))
		} else if data, err := readStart(filepath.Join(site, e.Name(), "direct_url.json")); err == nil {
			var origin struct { // see PEP 610
				URL     string
				DirInfo struct{ Editable bool } `json:"dir_info"`
			}
			_ = json.Unmarshal(data, &origin) // a file that is not valid names no directory
			if u, err := url.Parse(origin.URL); err == nil && origin.DirInfo.Editable {
				dir = u.Path
			}
		}
		if rel, err := filepath.Rel(s.dir, dir); err == nil && filepath.IsLocal(rel) {
			dirs = append(dirs, rel)
			if record, _ := readStart(filepath.Join(site, e.Name(), "RECORD")); !bytes.Contains(record, []byte(".py,")) {
				onPath = append(onPath, rel)
			}
		}
	}
	return dirs, onPath
}

// keepGeneratedFiles moves the files that the build has written into an editable package to generatedDir.
// Such a package imports its compiled extensions and its version file from the project.
func (s *sources) keepGeneratedFiles(packages []string, log *buildLog) error {
	if len(packages) == 0 {
		return nil
	}
	var names []string
	var size int64
	isCache := func(e *dirtree.ListedEntry) bool {
		return e.Mode.IsDir() && slices.Contains([]string{"__pycache__", ".git", ".eggs"}, path.Base(e.Path))
	}
	err := walk(dirtree.Local(s.dir), ".", isCache, func(e *dirtree.ListedEntry) error {
		isOriginal := s.tree.Has(e.Path) && s.stateOf(e.Path) == s.states[e.Path] || s.tree.Links[e.Path] != ""
		if !e.Mode.IsDir() && !isOriginal && slices.ContainsFunc(packages, func(dir string) bool { return envspec.IsBelow(e.Path, dir) }) {
			names = append(names, e.Path)
			size += e.Stat.Size
		}
		return nil
	})
	if err != nil {
		return err
	}
	if size > maxGeneratedBytes {
		log.printf("tasks do not get the files that the build has added to the project, because %s exceed the limit of %s; delete temporary files in the setup script",
			humanize.Bytes(size), humanize.Bytes(maxGeneratedBytes))
		return nil
	}
	for _, name := range names {
		to := filepath.Join(filepath.Dir(s.dir), generatedDir, name)
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			return err
		}
		if err := os.Rename(filepath.Join(s.dir, name), to); err != nil {
			return err
		}
	}
	return nil
}
