package taskenv

import (
	"os"
	"path/filepath"
	"slices"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// sharedCoverName is the subdirectory of the task directory that takes the place of the shared
// directory in a container.
const sharedCoverName = "shared-cover"

// hideOtherJobDirs returns the mounts of a confined container with the directories of other jobs
// hidden. Where a mount contains the shared directory, an empty directory covers the shared
// directory, and further mounts restore the entries that the task sandbox would show.
func (s Site) hideOtherJobDirs(a *pb.Assignment, mounts []exec.Mount) ([]exec.Mount, error) {
	if !a.GetStanding().GetConfined() || s.SharedDir == "" || s.SharedEntries == nil || s.RunAsUser(a) == "" || len(mounts) == 0 {
		return mounts, nil
	}
	shared, err := filepath.EvalSymlinks(s.SharedDir)
	if err != nil {
		return nil, err
	}
	cover, out := filepath.Join(s.TaskDir(a.GetTask().GetId()), sharedCoverName), slices.Clone(mounts)
	hasTarget := func(target string) bool {
		return slices.ContainsFunc(out, func(m exec.Mount) bool { return m.Target == target })
	}
	for i, m := range mounts {
		rel, err := filepath.Rel(m.Source, shared)
		if err != nil || !filepath.IsLocal(rel) {
			continue
		}
		covering := exec.Mount{Source: cover, Target: filepath.Join(m.Target, rel), ReadOnly: true}
		switch {
		case rel == ".":
			out[i] = covering
		case hasTarget(covering.Target):
			continue // another mount replaces the shared directory
		default:
			out = append(out, covering)
		}
		entries, err := s.SharedEntries.list(s.SharedDir)
		if err != nil {
			return nil, err
		}
		for _, entry := range append(slices.Clip(entries), s.sharedJobDir(a)) {
			name := filepath.Base(entry)
			needsMount, err := mirrorEntry(entry, filepath.Join(cover, name))
			if err != nil {
				return nil, err
			}
			if target := filepath.Join(covering.Target, name); needsMount && !hasTarget(target) {
				out = append(out, exec.Mount{Source: filepath.Join(shared, name), Target: target, ReadOnly: m.ReadOnly, AllowedDir: m.AllowedDir})
			}
		}
	}
	return out, nil
}

// mirrorEntry creates a mount point for entry at path. If entry is a symbolic link, mirrorEntry
// copies the link instead, and no mount is needed.
func mirrorEntry(entry, path string) (needsMount bool, err error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return false, err
	}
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
