package exec

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"llmos/agent/taskfs"
)

// taskFileAccess returns the access with which the shim uses the paths that a job names or a task
// can change. The access has the rights of the task's user, and hides what the task's sandbox or
// container hides. See "Paths that a task controls" in DESIGN.md.
func taskFileAccess(dir string, spec Spec) *taskfs.Access {
	if !spec.SeesOnlyMounts() {
		view := newTaskSandbox(dir, spec).view
		return taskfs.NewAccess(spec.Account.Credential(), slices.AppendSeq(slices.Clip(view.Hidden), maps.Keys(view.Replaced)), view.Visible)
	}
	// The image may define the user. The shim has made that user the owner of the home directory.
	user, startErr := taskCredential(spec)
	if os.Geteuid() == 0 && (user == nil || startErr != nil) {
		home := syscall.Stat_t{Uid: nobodyID, Gid: nobodyID}
		_ = syscall.Lstat(HomeDir(dir), &home)
		user = &syscall.Credential{Uid: home.Uid, Gid: home.Gid}
	}
	return containerFileAccess(spec, user, dir, spec.MemoryTierDir)
}

// containerFileAccess returns the access of a Docker or Podman container. own lists the task's
// directories other than the job's directory.
func containerFileAccess(spec Spec, user *syscall.Credential, own ...string) *taskfs.Access {
	access := taskfs.NewAccess(user, spec.PrivatePaths, own)
	if spec.RealSharedDir != "" {
		access.HideJobDirs(spec.RealSharedDir, filepath.Base(spec.JobDir))
	}
	return access
}

// fileAccess returns the task's file access. It reuses the access from the task's start, because
// taskFileAccess blocks while the shared directory does not respond.
func (s *shim) fileAccess() *taskfs.Access {
	if s.launchAccess != nil {
		return s.launchAccess
	}
	return taskFileAccess(s.dir, s.spec)
}
