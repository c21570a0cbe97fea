package exec

import (
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/sandbox"
	"llmos/agent/taskfs"
)

// This file lets a task use its private directory and its inputs under paths that are the same for all tasks.
// See "Stable paths" in DESIGN.md.

const (
	// StableTaskDir is the path at which a process with stable paths finds its task directory.
	// On the host, the path is an empty directory.
	StableTaskDir = "/run/llmos/task"
	// StableWorkdir is the path at which a task with Spec.HasStableWorkdir finds its HomeDir.
	StableWorkdir = StableTaskDir + "/work"
	// StableInputsDir is the path at which a task with Spec.HasStableInputs finds Spec.InputsDir.
	StableInputsDir = StableTaskDir + "/inputs"
	// StableNCCLConf is the path at which a task with Spec.HasStableNCCLConf finds its NCCLConf.
	StableNCCLConf = StableTaskDir + "/nccl.conf"
)

// NCCLConf returns the path of the NCCL configuration file of the task in dir.
func NCCLConf(dir string) string { return filepath.Join(dir, filepath.Base(StableNCCLConf)) }

// hasStablePaths reports whether the task finds some of its files below StableTaskDir.
func (spec Spec) hasStablePaths() bool {
	return spec.HasStableWorkdir || spec.HasStableInputs || spec.HasStableNCCLConf || spec.mountsVolumes()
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
func StablePathToHost(dir, path string) string { return replaceDir(path, StableWorkdir, HomeDir(dir)) }

// replaceDir replaces the prefix of a path that is at or below the directory from. It returns any other path unchanged.
func replaceDir(path, from, to string) string {
	if rest, ok := strings.CutPrefix(path, from); ok && (rest == "" || rest[0] == '/') {
		return to + rest
	}
	return path
}

// stableDirs returns the directories that the task in dir finds below StableTaskDir, other than its volumes.
func (spec Spec) stableDirs(dir string) (dirs []Mount) {
	if spec.HasStableWorkdir {
		dirs = append(dirs, Mount{Source: HomeDir(dir), Target: StableWorkdir})
	}
	if spec.HasStableInputs {
		dirs = append(dirs, Mount{Source: spec.InputsDir, Target: StableInputsDir, ReadOnly: true})
	}
	return dirs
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
	stable := spec.stableDirs(dir)
	toHost := func(path string) string {
		for _, m := range stable {
			path = replaceDir(path, m.Target, m.Source)
		}
		return path
	}
	searchPath := filepath.SplitList(processsetup.Getenv(spec.Env, "PATH"))
	for i, entry := range searchPath {
		searchPath[i] = toHost(entry)
	}
	env := append(slices.Clip(spec.Env), "PATH="+strings.Join(searchPath, ":"))
	found, err := processsetup.ResolveCommand(files, toHost(spec.Command[0]), env, workdir, spec.NodeName)
	for _, m := range stable {
		found.Path = replaceDir(found.Path, m.Source, m.Target)
	}
	return found, err
}
