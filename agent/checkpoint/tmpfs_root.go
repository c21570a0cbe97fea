package checkpoint

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// defaultTmpfsDir is the default tmpfs. /run is also a tmpfs, but is typically limited to 10% of
// memory rather than 50%.
const defaultTmpfsDir = "/dev/shm"

const (
	tmpfsRootPrefix = "llmos-checkpoints-"
	// Symlink that records the mount namespace in which ownerLink is valid.
	mountNamespaceLink = "mounts"
	// A root from another mount namespace is abandoned after this long without changes.
	foreignRootExpiry = time.Hour
	// A child of the previous agent process shares the root's lock from its fork until its exec. The
	// next process waits this long for the lock, because running tasks still save to that root.
	inheritedLockTimeout = 10 * time.Second
	lockRetryInterval    = 10 * time.Millisecond
)

// tmpfsRoot is an agent's directory in the tmpfs. It is locked while the agent runs.
type tmpfsRoot struct {
	dir  string
	lock *os.File
}

// TmpfsRootPatterns returns patterns for the directories in which agents keep checkpoints in memory.
// tmpfsDir is the argument of OpenMemoryTier.
func TmpfsRootPatterns(tmpfsDir string) (patterns []string) {
	for _, dir := range slices.Compact([]string{defaultTmpfsDir, cmp.Or(tmpfsDir, defaultTmpfsDir)}) {
		patterns = append(patterns, filepath.Join(dir, tmpfsRootPrefix+"*"), filepath.Join(dir, RootParentPrefix+"-*"))
	}
	return patterns
}

// RootParentPrefix is the name prefix of an optional directory in the tmpfs that holds the
// directories of one user's agents. An agent creates it so that task sandboxes can hide it.
const RootParentPrefix = "llmos-memory"

// rootParent returns the directory in tmpfsDir in which agents create their directories.
func rootParent(tmpfsDir string) string {
	dir := filepath.Join(tmpfsDir, fmt.Sprintf("%s-%d", RootParentPrefix, os.Geteuid()))
	if info, err := os.Lstat(dir); err == nil && info.IsDir() && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() {
		return dir
	}
	return tmpfsDir
}

func randomName() string { return rand.Text()[:16] }

// createTmpfsRoot creates an agent's directory. The name is random because the tmpfs is
// world-writable.
func createTmpfsRoot(tmpfsDir, link string) (*tmpfsRoot, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(tmpfsDir, &st); err != nil || st.Type != unix.TMPFS_MAGIC {
		return nil, fmt.Errorf("%s is not a tmpfs", tmpfsDir)
	}
	tmpfsDir, err := filepath.EvalSymlinks(tmpfsDir)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(rootParent(tmpfsDir), tmpfsRootPrefix)
	if err != nil {
		return nil, err
	}
	r, err := lockTmpfsRoot(dir)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot lock the directory %s: %w", dir, err), os.Remove(dir))
	}
	_ = os.Remove(link) // may be left over from before a reboot
	if err := linkTmpfsRoot(dir, link); err != nil {
		r.remove(link)
		return nil, err
	}
	return r, nil
}

// findTmpfsRoot locks and returns the directory that link points to. It returns nil unless the
// directory points back to link, because the data directory may be a copy of another agent's.
func findTmpfsRoot(link string) *tmpfsRoot {
	dir, err := os.Readlink(link)
	if err != nil {
		return nil
	}
	if owner, err := os.Readlink(filepath.Join(dir, ownerLink)); err != nil || owner != link {
		return nil
	}
	deadline := time.Now().Add(inheritedLockTimeout)
	for {
		r, err := lockTmpfsRoot(dir)
		if !errors.Is(err, unix.EWOULDBLOCK) || time.Now().After(deadline) {
			return r
		}
		time.Sleep(lockRetryInterval)
	}
}

// lockTmpfsRoot locks dir. It fails if another user owns dir, and returns unix.EWOULDBLOCK if another
// process holds the lock.
func lockTmpfsRoot(dir string) (*tmpfsRoot, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		err = fs.ErrPermission
	}
	if err == nil {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return &tmpfsRoot{dir: dir, lock: f}, nil
}

func (r *tmpfsRoot) unlock() { _ = r.lock.Close() }

func (r *tmpfsRoot) remove(link string) {
	_ = os.RemoveAll(r.dir)
	_ = os.Remove(link)
	r.unlock()
}

// hasLiveOwnerLink reports whether the symlink named by dir's ownerLink still points to dir. It
// also returns true if that cannot be determined.
func hasLiveOwnerLink(dir string) bool {
	link, err := os.Readlink(filepath.Join(dir, ownerLink))
	if err == nil {
		var to string
		if to, err = os.Readlink(link); err == nil {
			return to == dir
		}
	}
	return !errors.Is(err, fs.ErrNotExist)
}

// mountNamespaceID returns an identifier of this process's mount namespace.
func mountNamespaceID() string {
	name, _ := os.Readlink("/proc/self/ns/mnt")
	return cmp.Or(name, "unknown")
}

// isActiveInOtherNamespace reports whether dir belongs to an agent in another mount namespace, such
// as another container, and has changed recently. That agent's data directory is not visible here,
// and the agent may be restarting while its tasks continue to save.
func isActiveInOtherNamespace(dir string) (used bool) {
	if namespace, err := os.Readlink(filepath.Join(dir, mountNamespaceLink)); err != nil || namespace == mountNamespaceID() {
		return false
	}
	// Unreadable entries are ignored.
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		if info, err := os.Lstat(path); err == nil && time.Since(info.ModTime()) < foreignRootExpiry {
			used = true
			return fs.SkipAll
		}
		return nil
	})
	return used
}

// removeOrphanedRoots removes the tmpfs directories of this user's stopped agents whose data
// directories no longer exist.
func removeOrphanedRoots(tmpfsDir string) {
	tmpfsDir, _ = filepath.EvalSymlinks(tmpfsDir)
	// A directory without ownerLink is still being created.
	dirs, _ := filepath.Glob(filepath.Join(tmpfsDir, tmpfsRootPrefix+"*", ownerLink))
	for _, dir := range dirs {
		if dir = filepath.Dir(dir); hasLiveOwnerLink(dir) || isActiveInOtherNamespace(dir) {
			continue
		}
		if r, err := lockTmpfsRoot(dir); err == nil {
			_ = os.RemoveAll(dir)
			r.unlock()
		}
	}
}

// linkTmpfsRoot makes link lead to dir, and records the owner of dir.
func linkTmpfsRoot(dir, link string) error {
	if err := os.Chmod(dir, 0o711); err != nil {
		return err
	}
	if err := os.Symlink(dir, link); err != nil {
		return err
	}
	if err := os.Symlink(mountNamespaceID(), filepath.Join(dir, mountNamespaceLink)); err != nil {
		return err
	}
	return os.Symlink(link, filepath.Join(dir, ownerLink))
}
