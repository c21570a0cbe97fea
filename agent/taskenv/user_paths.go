package taskenv

import (
	"path/filepath"

	pb "llmos/proto/llmos/v1"
)

// This file lists the host paths of a task that can be on a network file system. It accesses none of
// those paths. The lists can include empty and relative paths.

// maxProgramDirs limits the entries of a job's PATH in ProgramPaths.
const maxProgramDirs = 32

// ResultPaths returns the paths from which the agent reads a task's checkpoints and outputs.
func (s Site) ResultPaths(a *pb.Assignment) []string {
	workdir := a.GetRole().GetWorkdir()
	if workdir == "" {
		return nil
	}
	if !RunsInContainer(a) || s.SharedDir != "" && isWithinDir(workdir, s.SharedDir) {
		return append(s.mountPaths(a), workdir)
	}
	return s.mountPaths(a)
}

// StartPaths returns the paths without which a task cannot start.
func (s Site) StartPaths(a *pb.Assignment) []string {
	return append(s.OwnStartPaths(a), s.SharedDir)
}

// OwnStartPaths is StartPaths without the shared directory.
func (s Site) OwnStartPaths(a *pb.Assignment) []string {
	role := a.GetRole()
	if RunsInContainer(a) {
		paths := append(s.mountPaths(a), role.GetImage())
		for _, m := range s.Mounts {
			paths = append(paths, m.Source)
		}
		return paths
	}
	paths := []string{role.GetWorkdir()}
	if command := role.GetCommand(); len(command) > 0 {
		paths = append(paths, command[0])
	}
	if a.GetStanding().GetAtHome() {
		if u, err := lookupUser(s.effectiveUserName(a)); err == nil {
			paths = append(paths, u.HomeDir)
		}
	}
	return paths
}

// ProgramPaths returns the directories in which the shim may look for a task's program.
func ProgramPaths(a *pb.Assignment) []string {
	if RunsInContainer(a) {
		return nil
	}
	dirs := filepath.SplitList(a.GetRole().GetEnv()["PATH"])
	return dirs[:min(len(dirs), maxProgramDirs)]
}

// mountPaths returns the sources of the mounts that the job names and the node allows.
func (s Site) mountPaths(a *pb.Assignment) (paths []string) {
	if s.Node == nil {
		return nil
	}
	for _, m := range a.GetRole().GetMounts() {
		for _, f := range s.Node().GetFolders() {
			if path, ok := resolveMountSource(f, m.GetSource()); ok {
				paths = append(paths, path)
			}
		}
	}
	return paths
}
