package exec

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/sandbox"
	"llmos/proto/taskconventions"
)

// This file gives a task its volumes, and writes them to the disk when the task ends.

// Volume is a directory of the node that outlives the task.
type Volume struct {
	Name string `json:"name"`
	// Root holds all files that count toward the limit. The task cannot change its direct entries.
	Root       string `json:"root"`
	LimitBytes int64  `json:"limit_bytes"`
	IsMounted  bool   `json:"mounted,omitempty"` // the task finds Dir at StableVolumeDir
	IsHome     bool   `json:"home,omitempty"`    // the volume is a workspace
	MayBeFull  bool   `json:"may_be_full,omitempty"`
}

// Dir returns the host path of the directory that the task gets.
func (v Volume) Dir() string { return filepath.Join(v.Root, taskconventions.VolumeDataDir) }

// Path returns the path at which the task finds the directory.
func (v Volume) Path() string {
	if v.IsMounted {
		return filepath.Join(VolumeMountsDir(StableTaskDir), v.Name)
	}
	return v.Dir()
}

// VolumeMountsDir returns the parent of the mount points of the volumes of the task in dir.
func VolumeMountsDir(dir string) string { return filepath.Join(dir, "volumes") }

func (spec Spec) mountsVolumes() bool {
	return slices.ContainsFunc(spec.Volumes, func(v Volume) bool { return v.IsMounted })
}

// volumeOverlays returns the mounts of the volumes for the process task in dir. They become visible below
// StableTaskDir together with dir.
func (spec Spec) volumeOverlays(dir string) (all []sandbox.Overlay) {
	for _, v := range spec.Volumes {
		if v.IsMounted && spec.Image == "" {
			all = append(all, sandbox.Overlay{Upper: v.Dir(), Target: filepath.Join(VolumeMountsDir(dir), v.Name)})
		}
	}
	return all
}

func (spec Spec) isInVolume(realPath string) bool {
	return slices.ContainsFunc(spec.Volumes, func(v Volume) bool { return isWithinDir(realPath, v.Dir()) })
}

// chownVolumes makes user the owner of the files in the task's volumes. Another Unix user may have had a
// volume last. No task uses the volumes meanwhile.
func chownVolumes(spec Spec, user *syscall.Credential) *startError {
	for _, v := range spec.Volumes {
		if err := v.chown(user); err != nil {
			return newStartError(ExitCannotStart, "cannot change the owner of volume %s on node %s: %v", v.Name, spec.NodeName, err)
		}
	}
	return nil
}

// ownerFile returns the file with the user ID of the last task, if that user owned all files at its start.
func (v Volume) ownerFile() string { return filepath.Join(filepath.Dir(v.Root), "owner") }

// chown visits the files only if the user has changed, so that a large volume opens quickly.
func (v Volume) chown(user *syscall.Credential) error {
	uid := strconv.FormatUint(uint64(user.Uid), 10)
	if last, _ := os.ReadFile(v.ownerFile()); string(last) == uid {
		return nil
	}
	if err := os.RemoveAll(v.ownerFile()); err != nil {
		return err
	}
	if err := chownEntries(v.Root, uint32(os.Geteuid()), user); err != nil {
		return err
	}
	_ = os.WriteFile(v.ownerFile(), []byte(uid), 0o600) // without the file, the next task visits the files again
	return nil
}

// chownVolumesToRoot is chownVolumes for a process task that runs as the agent's user, if that user is root.
// Programs such as git and ssh reject another user's files. A container's user may not be known yet.
func chownVolumesToRoot(spec Spec) *startError {
	if os.Geteuid() == 0 && (spec.Image == "" || spec.Imported != nil) {
		return chownVolumes(spec, &syscall.Credential{})
	}
	for _, v := range spec.Volumes {
		_ = os.Remove(v.ownerFile()) // the task can create files with another owner
	}
	return nil
}

// chownEntries changes the owner of everything below dir. A file with several links keeps an owner other
// than dirOwner, because the directory's owner could have linked another user's file.
func chownEntries(dir string, dirOwner uint32, user *syscall.Credential) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		var st syscall.Stat_t
		if err := syscall.Lstat(path, &st); errors.Is(err, syscall.ENAMETOOLONG) {
			continue
		} else if err != nil {
			return &fs.PathError{Op: "lstat", Path: path, Err: err}
		}
		if e.IsDir() {
			if err := chownEntries(path, st.Uid, user); err != nil {
				return err
			}
		}
		if st.Uid == user.Uid || !e.IsDir() && st.Nlink > 1 && st.Uid != dirOwner {
			continue
		}
		if err := os.Lchown(path, int(user.Uid), int(user.Gid)); err != nil {
			return err
		}
	}
	return nil
}

// finishVolumes writes the volumes of an ended task to the disk. It fails a task that has succeeded if that is
// impossible, or if the task has exceeded a limit before a scan could notice it.
func (s *shim) finishVolumes(e *Exit) {
	for i, v := range s.spec.Volumes {
		failure := ""
		if err := v.sync(s.spec.TaskID); err != nil {
			failure = fmt.Sprintf("cannot write volume %s to the disk of node %s: %v", v.Name, s.spec.NodeName, err)
		} else if e.State == Succeeded {
			_, failure = v.measure(s.volumeBytes[i])
		}
		if failure != "" && e.State == Succeeded {
			e.State = Failed
			e.Code = 1
			e.Reason = failure
		}
	}
}

func syncedLink(root string) string { return filepath.Join(filepath.Dir(root), "synced") }

// sync writes the files to the disk, and records that a crash can no longer damage the work of the task.
func (v Volume) sync(taskID string) error {
	root, err := os.Open(v.Root)
	if err != nil {
		return err
	}
	defer root.Close()
	if err := unix.Syncfs(int(root.Fd())); err != nil {
		return err
	}
	// A short link needs no free block. Without the link, the files only count as unclean after a crash.
	_ = os.Remove(syncedLink(v.Root))
	if os.Symlink(taskID, syncedLink(v.Root)) == nil {
		_ = syncFileAndDir(filepath.Dir(v.Root), ".")
	}
	return nil
}

// IsVolumeSynced reports whether the given task has ended, and its changes below root were then written to
// the disk.
func IsVolumeSynced(root, taskID string) bool {
	last, err := os.Readlink(syncedLink(root))
	return err == nil && last == taskID
}
