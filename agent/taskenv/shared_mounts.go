package taskenv

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

// Subdirectories of the task directory that take the place of hidden directories in a container.
const (
	sharedCoverName = "shared-cover" // covers taskfs.JobsDirName
	emptyCoverName  = "empty-cover"  // covers a job's directory
)

// hideOtherJobDirs returns the mounts of a confined container with the directories of other jobs
// hidden, as the task sandbox would hide them.
func (s Site) hideOtherJobDirs(a *pb.Assignment, mounts []exec.Mount) ([]exec.Mount, error) {
	if !a.GetStanding().GetConfined() || !s.hidesJobDirs(a) || len(mounts) == 0 {
		return mounts, nil
	}
	omitted := s.omittedMount(a)
	overlaps := func(m exec.Mount) bool { return isWithinDir(omitted, m.Source) || isWithinDir(m.Source, omitted) }
	if omitted != "" && !slices.ContainsFunc(mounts, overlaps) {
		return mounts, nil
	}
	dirs, err := s.otherJobDirs(a)
	if err != nil {
		return nil, err
	}
	shared := s.realSharedDir()
	taskDir := s.TaskDir(a.GetTask().GetId())
	visible := append(dirs.published, jobDirName(a))
	mounts, err = coverDir(mounts, filepath.Join(shared, taskfs.JobsDirName), filepath.Join(taskDir, sharedCoverName), visible)
	for i := 0; i < len(dirs.topLevel) && err == nil; i++ {
		mounts, err = coverDir(mounts, filepath.Join(shared, dirs.topLevel[i]), filepath.Join(taskDir, emptyCoverName), nil)
	}
	return mounts, err
}

// coverDir returns mounts with the directory cover in place of the host directory hidden, wherever a
// mount contains hidden. Further mounts restore the visible entries.
func coverDir(mounts []exec.Mount, hidden, cover string, visible []string) ([]exec.Mount, error) {
	out := slices.Clone(mounts)
	hasTarget := func(target string) bool {
		return slices.ContainsFunc(out, func(m exec.Mount) bool { return m.Target == target })
	}
	for i, m := range mounts {
		if !isWithinDir(hidden, m.Source) {
			continue
		}
		covering := exec.Mount{Source: cover, Target: filepath.Join(m.Target, strings.TrimPrefix(hidden, m.Source)), ReadOnly: true}
		isShadowed := slices.ContainsFunc(mounts, func(other exec.Mount) bool {
			return len(other.Target) > len(m.Target) && isWithinDir(covering.Target, other.Target)
		})
		switch {
		case hidden == m.Source:
			out[i] = covering
		case isShadowed:
			continue
		default:
			out = append(out, covering)
		}
		if err := os.MkdirAll(cover, 0o755); err != nil {
			return nil, err
		}
		for _, name := range visible {
			entry := filepath.Join(hidden, name)
			needsMount, err := mirrorEntry(entry, filepath.Join(cover, name))
			if err != nil {
				return nil, err
			}
			if target := filepath.Join(covering.Target, name); needsMount && !hasTarget(target) {
				out = append(out, exec.Mount{Source: entry, Target: target, ReadOnly: m.ReadOnly, AllowedDir: m.AllowedDir})
			}
		}
	}
	return out, nil
}

// mirrorEntry creates a mount point for entry at path. If entry is a symbolic link, mirrorEntry
// copies the link instead, and no mount is needed.
func mirrorEntry(entry, path string) (needsMount bool, err error) {
	info, err := os.Lstat(entry)
	if err != nil {
		return false, nil // the entry was removed after the listing
	}
	if err := os.RemoveAll(path); err != nil { // left by an earlier preparation or mount
		return false, err
	}
	switch {
	case info.IsDir():
		return true, os.Mkdir(path, 0o755)
	case info.Mode()&os.ModeSymlink != 0:
		target, err := os.Readlink(entry)
		if err == nil {
			err = os.Symlink(target, path)
		}
		return false, err
	}
	return true, os.WriteFile(path, nil, 0o644)
}
