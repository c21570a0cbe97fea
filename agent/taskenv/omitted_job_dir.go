package taskenv

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec/procfs"
	pb "llmos/proto/llmos/v1"
)

// This file lets a replica start while the shared directory does not respond.

// omittedJobDirFile exists in the directory of a task that has no job directory. The file has the
// mount point of the shared directory.
const omittedJobDirFile = "omitted-job-dir"

// CanOmitJobDir reports whether a task is a replica whose spec does not refer to the shared directory.
func (s Site) CanOmitJobDir(a *pb.Assignment) bool {
	if a.GetService() == nil || s.SharedDir == "" {
		return false
	}
	return !s.specMentions(a, "LLMOS_JOB_DIR") && !s.specMentions(a, s.SharedDir)
}

// specMentions reports whether a task's command, environment variables or paths contain text.
func (s Site) specMentions(a *pb.Assignment, text string) bool {
	role := a.GetRole()
	values := slices.Concat(role.GetCommand(), role.GetArgs(), s.OwnStartPaths(a))
	values = slices.AppendSeq(values, maps.Values(role.GetEnv()))
	return slices.ContainsFunc(values, func(value string) bool { return strings.Contains(value, text) })
}

// OmitJobDir makes a task start without its job directory. It returns false if the task needs the
// mount of the shared directory anyway.
func (s Site) OmitJobDir(a *pb.Assignment) (omitted bool, err error) {
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return false, err
	}
	mountPoint := "/"
	for _, m := range procfs.ParseMounts(string(table)) {
		if isWithinDir(s.realSharedDir(), m.Mountpoint) && len(m.Mountpoint) > len(mountPoint) {
			mountPoint = m.Mountpoint
		}
	}
	needsMount := func(path string) bool {
		isMountedAbove := RunsInContainer(a) && filepath.IsAbs(path) && isWithinDir(mountPoint, path)
		return isMountedAbove || isWithinDir(path, mountPoint)
	}
	if slices.ContainsFunc(append(s.OwnStartPaths(a), s.TasksDir), needsMount) {
		return false, nil
	}
	// The sandbox would show an empty directory in place of the mount, even after the outage.
	if !RunsInContainer(a) && s.specMentions(a, mountPoint+"/") {
		return false, nil
	}
	if err := s.MakeTaskDir(a.GetTask().GetId()); err != nil {
		return false, err
	}
	return true, os.WriteFile(s.omittedJobDirPath(a), []byte(mountPoint), 0o600)
}

func (s Site) omittedJobDirPath(a *pb.Assignment) string {
	return filepath.Join(s.TaskDir(a.GetTask().GetId()), omittedJobDirFile)
}

// omittedMount returns the mount point of the shared directory if the task has no job directory, or "".
func (s Site) omittedMount(a *pb.Assignment) string {
	if a.GetService() == nil {
		return ""
	}
	mountPoint, _ := os.ReadFile(s.omittedJobDirPath(a)) // the file is usually missing
	return string(mountPoint)
}
