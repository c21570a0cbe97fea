package exec

import (
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/sandbox"
	"llmos/agent/taskfs"
)

// This file lets a task use its private directory under a path that is the same for all tasks.
// See "Stable working directory" in DESIGN.md.

const (
	// StableTaskDir is the path at which a process with Spec.HasStableWorkdir finds its task directory.
	// On the host, the path is an empty directory.
	StableTaskDir = "/run/llmos/task"
	// StableWorkdir is the path at which a task with Spec.HasStableWorkdir finds its HomeDir.
	StableWorkdir = StableTaskDir + "/work"
	// StableNCCLConf is the path at which a task with Spec.HasStableNCCLConf finds its NCCLConf.
	StableNCCLConf = StableTaskDir + "/nccl.conf"
)

// NCCLConf returns the path of the NCCL configuration file of the task in dir.
func NCCLConf(dir string) string { return filepath.Join(dir, filepath.Base(StableNCCLConf)) }

// hasStablePaths reports whether the task finds some of its files below StableTaskDir.
func (spec Spec) hasStablePaths() bool {
	return spec.HasStableWorkdir || spec.HasStableNCCLConf || spec.mountsVolumes()
}

// CanMountStableWorkdir reports whether this host can give StableWorkdir to a task that runs without
// a container. The parent of StableTaskDir must exist, and only root may be able to write to it.
func CanMountStableWorkdir() bool {
	probe := sandbox.View{Alias: sandbox.Alias{Source: filepath.Dir(StableTaskDir), Target: StableTaskDir}}
	return probe.CanEnter()
}

// StartedWithStableWorkdir returns Spec.HasStableWorkdir of the task in dir. found is false if the
// directory has no readable spec.
func StartedWithStableWorkdir(dir string) (stable, found bool) {
	var spec Spec
	found, err := readJSON(dir, specFile, &spec)
	return spec.HasStableWorkdir, found && err == nil
}

// StablePathToHost converts a path at or below StableWorkdir to the host path for the task in dir.
// It returns any other path unchanged.
func StablePathToHost(dir, path string) string {
	if rest, ok := strings.CutPrefix(path, StableWorkdir); ok && (rest == "" || rest[0] == '/') {
		return HomeDir(dir) + rest
	}
	return path
}

// defaultWorkdir returns the path under which the task in dir uses HomeDir as its working directory.
func (spec Spec) defaultWorkdir(dir string) string {
	if spec.HasStableWorkdir {
		return StableWorkdir
	}
	return HomeDir(dir)
}

// resolveCommand finds the executable of the task in dir. workdir is a host path, and the result is
// a path in the task's mount namespace. A script gets that path as its name, and often derives its
// output directory from the name.
func resolveCommand(files *taskfs.Dir, dir, workdir string, spec Spec) (processsetup.ResolvedCommand, *processsetup.CommandError) {
	if !spec.HasStableWorkdir {
		return processsetup.ResolveCommand(files, spec.Command[0], spec.Env, workdir, spec.NodeName)
	}
	searchPath := filepath.SplitList(processsetup.Getenv(spec.Env, "PATH"))
	for i, entry := range searchPath {
		searchPath[i] = StablePathToHost(dir, entry)
	}
	env := append(slices.Clip(spec.Env), "PATH="+strings.Join(searchPath, ":"))
	found, err := processsetup.ResolveCommand(files, StablePathToHost(dir, spec.Command[0]), env, workdir, spec.NodeName)
	if rel, relErr := filepath.Rel(workdir, found.Path); relErr == nil && filepath.IsLocal(rel) {
		found.Path = filepath.Join(StableWorkdir, rel)
	}
	return found, err
}
