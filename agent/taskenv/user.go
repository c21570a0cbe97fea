package taskenv

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
)

// lookupUser looks up a local user by name or UID.
func lookupUser(name string) (*user.User, error) {
	u, err := processsetup.LookupUser(name)
	if err != nil {
		return nil, fmt.Errorf("user %q does not exist on this node", name)
	}
	return u, nil
}

// CheckCanRunAsUser returns an error if the agent cannot run tasks as the named user.
func CheckCanRunAsUser(name string) error {
	u, err := lookupUser(name)
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 && u.Uid != strconv.Itoa(os.Geteuid()) {
		return fmt.Errorf("tasks cannot run as user %q: the agent does not run as root", name)
	}
	return nil
}

// RunAsUser returns the user that runs the task, or "" for the agent's user.
func (s Site) RunAsUser(a *pb.Assignment) string {
	if name := a.GetRole().GetUser(); name != "" {
		return name
	}
	return s.TaskUser
}

// effectiveUserName returns the value of USER for the task.
func (s Site) effectiveUserName(a *pb.Assignment) string {
	return cmp.Or(s.RunAsUser(a), s.DefaultUserName())
}

// DefaultUserName returns the user that runs tasks that do not specify a user.
func (s Site) DefaultUserName() string {
	if s.TaskUser != "" {
		return s.TaskUser
	}
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return strconv.Itoa(os.Geteuid())
}

// runsAsRoot reports whether the task runs as root.
func (s Site) runsAsRoot(a *pb.Assignment) bool {
	uid, _, err := s.OwnerIDs(a)
	return os.Geteuid() == 0 && err == nil && uid <= 0
}

// OwnerIDs returns the UID and GID of the task's user. Both are -1 if the task runs as the agent's
// user, in which case files need no chown.
func (s Site) OwnerIDs(a *pb.Assignment) (uid, gid int, err error) {
	if a.GetImageContent() != nil {
		if uid, gid, found := exec.ImageUser(s.TaskDir(a.GetTask().GetId())); found {
			return uid, gid, nil
		}
	}
	name := s.RunAsUser(a)
	if name == "" || os.Geteuid() != 0 {
		return -1, -1, nil
	}
	u, err := lookupUser(name)
	if err != nil {
		return 0, 0, err
	}
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	return uid, gid, errors.Join(uidErr, gidErr)
}

// homeDir returns the value of HOME for the task: a private directory that is deleted with the
// task, or the user's real home if the assignment allows that. The real home must exist and be
// owned by the user, because many accounts have no home directory on a node.
func (s Site) homeDir(a *pb.Assignment) string {
	if ProjectInVolume(a) != "" {
		return s.Volume(a, 0).Path()
	}
	private := exec.HomeDir(s.shortPathIfLinked(s.TaskDir(a.GetTask().GetId())))
	if stable := s.StableWorkdir(a); stable != "" {
		private = stable // a rename between two mounts of one directory would fail
	}
	if !a.GetStanding().GetAtHome() || RunsInContainer(a) {
		return private
	}
	u, err := lookupUser(s.effectiveUserName(a))
	if err != nil || u.Uid == "0" || !filepath.IsAbs(u.HomeDir) {
		return private
	}
	info, err := os.Stat(u.HomeDir)
	if err != nil || !info.IsDir() {
		return private
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || strconv.Itoa(int(stat.Uid)) != u.Uid {
		return private
	}
	return u.HomeDir
}
