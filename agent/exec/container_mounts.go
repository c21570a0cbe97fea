package exec

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/taskfs"
)

// This file pins the host paths that a confined task mounts into a container.
//
// Docker and Podman resolve the source of a mount as root, when the container starts and again when
// a result is copied out. A user could replace a checked directory with a symbolic link before
// then. The shim therefore opens each source as the task's user, bind-mounts the descriptor in the
// task directory, and gives that path to the runtime. Once the container runs, the shim replaces
// the pins with empty files and directories, so the runtime cannot copy host files for the task.

const (
	pinsDirName = "mounts" // subdirectory of the task directory
	nobodyID    = 65534
)

func pinsDir(dir string) string { return filepath.Join(dir, pinsDirName) }

// pinPath returns the pin of the mount with the given index in Spec.Mounts.
func pinPath(dir string, mount int) string { return filepath.Join(pinsDir(dir), strconv.Itoa(mount)) }

// needsPin reports whether the job chose the source of m, and the shim is able to pin the source.
func (spec Spec) needsPin(m Mount) bool {
	return spec.Confined && m.AllowedDir != "" && os.Geteuid() == 0
}

// withPinnedMounts returns a copy of the spec whose mounts refer to the pins in dir.
func (spec Spec) withPinnedMounts(dir string) Spec {
	spec.Mounts = slices.Clone(spec.Mounts)
	for i, m := range spec.Mounts {
		if spec.needsPin(m) {
			spec.Mounts[i].Source = pinPath(dir, i)
		}
	}
	return spec
}

// openAllowedDir opens the allowed directory of m with the permissions of the task's user. A user
// that only the image defines has the permissions of nobody.
func openAllowedDir(spec Spec, m Mount) (*taskfs.Dir, error) {
	user, startErr := taskCredential(spec)
	if startErr != nil {
		user = &syscall.Credential{Uid: nobodyID, Gid: nobodyID}
	}
	return containerFileAccess(spec, user).OpenBeneath(m.AllowedDir, ".")
}

// pinMounts pins the sources of the task's mounts. The caller must call unpinMounts, even after an
// error.
func pinMounts(dir string, spec Spec) *startError {
	if !slices.ContainsFunc(spec.Mounts, spec.needsPin) {
		return nil
	}
	// The pins are in a tmpfs, so that a runtime that cannot see the shim's mounts reports a missing
	// source instead of mounting an empty directory.
	if err := os.Mkdir(pinsDir(dir), 0o700); err != nil {
		return newStartError(ExitCannotStart, "the agent on node %s cannot create mounts, which requires CAP_SYS_ADMIN: %v", spec.NodeName, err)
	}
	if err := unix.Mount("llmos", pinsDir(dir), "tmpfs", 0, "mode=700"); err != nil {
		return newStartError(ExitCannotStart, "the agent on node %s cannot create mounts, which requires CAP_SYS_ADMIN: %v", spec.NodeName, err)
	}
	for i, m := range spec.Mounts {
		if !spec.needsPin(m) {
			continue
		}
		if err := pinMount(spec, m, pinPath(dir, i)); err != nil {
			return newStartError(ExitCannotStart, "cannot mount %s for %s on node %s: %s", m.Source, userDisplayName(spec.User), spec.NodeName, err.Error())
		}
	}
	return nil
}

func pinMount(spec Spec, m Mount, pin string) error {
	source, err := openMountSource(spec, m)
	if err != nil {
		return err
	}
	defer source.Close()
	info, err := source.Stat()
	if err != nil {
		return err
	}
	if err := createMountPoint(pin, info.IsDir()); err != nil {
		return err
	}
	return unix.Mount(descriptorPath(source), pin, "", unix.MS_BIND|unix.MS_REC, "")
}

func descriptorPath(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }

// openMountSource opens the source of m with the permissions of the task's user.
func openMountSource(spec Spec, m Mount) (*os.File, error) {
	allowed, err := openAllowedDir(spec, m)
	if err != nil {
		return nil, err
	}
	defer allowed.Close()
	rel, err := filepath.Rel(m.AllowedDir, m.Source)
	if err != nil {
		return nil, err
	}
	source, err := allowed.OpenFile(rel, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	// The agent has checked m.Source, which had no symbolic links then.
	real, _ := os.Readlink(descriptorPath(source))
	if info, err := source.Stat(); err != nil || real != m.Source || info.Mode()&fs.ModeSymlink != 0 {
		_ = source.Close()
		return nil, cmp.Or(err, errors.New("the path was replaced while the task started; run the job again"))
	}
	return source, nil
}

// checkMountedWorkdir rejects a container's working directory that is in a pinned mount, if the
// task's user cannot reach the directory. The runtime would enter or create the directory as root.
func checkMountedWorkdir(spec Spec, workdir string) *startError {
	m, rel, isPinned := spec.pinnedMountOf(filepath.Join("/", workdir))
	if !isPinned {
		return nil
	}
	allowed, err := openAllowedDir(spec, m)
	if err == nil {
		defer allowed.Close()
		_, err = allowed.Stat(rel)
	}
	if errors.Is(err, fs.ErrPermission) {
		return newStartError(ExitCannotStart, "cannot access working directory %s on node %s as %s: %v", workdir, spec.NodeName, userDisplayName(spec.User), errors.Unwrap(err))
	}
	return nil
}

func createMountPoint(path string, isDir bool) error {
	if isDir {
		return os.Mkdir(path, 0o755)
	}
	return os.WriteFile(path, nil, 0o644)
}

// unpinMounts replaces the pins in the task directory with empty files and directories. It does
// nothing if there are no pins.
func unpinMounts(dir string) error {
	pins := pinsDir(dir)
	entries, err := os.ReadDir(pins)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// Without MS_PRIVATE, unmounting would propagate to the file systems below the original sources.
	if err = unix.Mount("", pins, "", unix.MS_PRIVATE|unix.MS_REC, ""); errors.Is(err, unix.EINVAL) {
		return nil // pins is not a mount point
	}
	if err == nil {
		// Removing the mount point also removes the copies in other mount namespaces.
		err = unix.Unmount(pins, unix.MNT_DETACH)
		if err == nil {
			err = os.Remove(pins)
		}
		if err == nil {
			err = os.Mkdir(pins, 0o700)
		}
	}
	for i := 0; i < len(entries) && err == nil; i++ {
		err = createMountPoint(filepath.Join(pins, entries[i].Name()), entries[i].IsDir())
	}
	return err
}

// pinnedMountOf returns the pinned mount that contains a path in the container, and the path
// relative to the mount's allowed directory.
func (spec Spec) pinnedMountOf(path string) (found Mount, rel string, ok bool) {
	for _, m := range spec.Mounts {
		if below, err := filepath.Rel(m.Target, path); err == nil && filepath.IsLocal(below) && len(m.Target) >= len(found.Target) {
			found, rel = m, filepath.Join(m.Source, below)
		}
	}
	rel, err := filepath.Rel(found.AllowedDir, rel)
	return found, rel, err == nil && spec.needsPin(found)
}
