package taskenv

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// FileAccess returns the access with which the agent uses the paths that a job names. own lists
// further directories that belong to the task.
func (s Site) FileAccess(a *pb.Assignment, own ...string) (*taskfs.Access, error) {
	user, err := s.fileCredential(a)
	if err != nil {
		return nil, err
	}
	return s.fileAccessAs(a, user, own...), nil
}

func (s Site) fileAccessAs(a *pb.Assignment, user *syscall.Credential, own ...string) *taskfs.Access {
	dir := s.TaskDir(a.GetTask().GetId())
	if s.isSharedDirPrivate() {
		own = append(own, s.sharedJobDir(a))
	}
	access := taskfs.NewAccess(user, s.hiddenPaths(), append([]string{dir, attachedCacheDir(dir)}, own...))
	if s.SharedDir != "" && s.RunAsUser(a) != "" {
		access.HideJobDirs(s.realSharedDir(), jobDirName(a))
	}
	return access
}

// isSharedDirPrivate reports whether the shared directory is inside one of the agent's directories.
func (s Site) isSharedDirPrivate() bool {
	return slices.ContainsFunc(s.PrivatePaths, func(dir string) bool { return isWithinDir(s.SharedDir, dir) })
}

func (s Site) hiddenPaths() []string {
	if s.Caches == nil {
		return s.PrivatePaths
	}
	return append(slices.Clip(s.PrivatePaths), s.Caches.Dir)
}

// checkImageFile rejects an image file in the directories of the agent or of other tasks. The shim
// reports all other problems with the file.
func (s Site) checkImageFile(a *pb.Assignment) error {
	image := a.GetRole().GetImage()
	if !taskconventions.IsImageFile(image) {
		return nil
	}
	dir, err := s.fileAccessAs(a, s.fileCredentialOrNobody(a)).Open(image)
	if err == nil {
		dir.Close()
	} else if errors.Is(err, taskfs.ErrHidden) {
		return fmt.Errorf("image %s: %w", image, taskfs.ErrHidden)
	}
	return nil
}

// fileCredential returns the user and groups of the task, or nil if the task has the agent's.
func (s Site) fileCredential(a *pb.Assignment) (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	account := processsetup.ResolveAccount(s.RunAsUser(a), s.NodeName)
	if account == nil || account.Error == "" {
		return account.Credential(), nil
	}
	// If only the image defines the user, the shim has made that user the owner of the home directory.
	var home syscall.Stat_t
	if RunsInContainer(a) && syscall.Lstat(exec.HomeDir(s.TaskDir(a.GetTask().GetId())), &home) == nil {
		return &syscall.Credential{Uid: home.Uid, Gid: home.Gid}, nil
	}
	return nil, errors.New(account.Error)
}

// fileCredentialOrNobody is like fileCredential before the task has started. A user that only the
// image defines is not known yet, and has the permissions of nobody.
func (s Site) fileCredentialOrNobody(a *pb.Assignment) *syscall.Credential {
	user, err := s.fileCredential(a)
	if err != nil {
		return nobody()
	}
	return user
}

// nobody returns a user without privileges, or nil if the agent cannot change its user.
func nobody() *syscall.Credential {
	const nobodyID = 65534
	if os.Geteuid() != 0 {
		return nil
	}
	return &syscall.Credential{Uid: nobodyID, Gid: nobodyID}
}

// PublicFileAccess returns the access that every task on the node has. Use it for a path from a
// user whose Unix account is unknown.
func (s Site) PublicFileAccess() *taskfs.Access {
	access := taskfs.NewAccess(nobody(), s.hiddenPaths(), nil)
	if s.SharedDir != "" && os.Geteuid() == 0 {
		access.HideJobDirs(s.realSharedDir(), "")
	}
	return access
}

// OpenTaskDir opens dir, which is below the task's directory.
func (s Site) OpenTaskDir(a *pb.Assignment, access *taskfs.Access, dir string) (*taskfs.Dir, error) {
	base := s.TaskDir(a.GetTask().GetId())
	rel, err := RelPathWithin(base, dir)
	if err != nil {
		return nil, err
	}
	return access.OpenBeneath(base, rel)
}

// OpenWorkdir opens the directory that Workdir returns. For a container, the directory must not
// lead out of the host directory from which it is mounted.
func (s Site) OpenWorkdir(a *pb.Assignment, access *taskfs.Access) (*taskfs.Dir, error) {
	dir := s.Workdir(a)
	switch {
	case dir == exec.HomeDir(s.TaskDir(a.GetTask().GetId())):
		return s.OpenTaskDir(a, access, dir)
	case !RunsInContainer(a):
		return access.Open(dir)
	}
	return access.OpenBeneath(s.MountedWorkdir(a))
}

// MountedWorkdir returns the host directory from which a container's working directory is mounted, and the
// path in that directory.
func (s Site) MountedWorkdir(a *pb.Assignment) (base, rel string) {
	return s.containerPathToHost(a, filepath.Clean(a.GetRole().GetWorkdir()))
}
