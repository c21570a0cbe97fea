package sandbox

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file uses Landlock to deny a task access to the agent's data directory, which contains the
// directories of other tasks. It is the fallback for an agent that cannot enter a View. The
// restriction applies only to the calling thread, so package agent/exec applies it immediately
// before forking a task.

// Landlock has only allow rules. To allow everything except the data directory, DenyDirectory walks
// each ancestor of that directory and allows every entry except the entry that leads to the data
// directory. This approach has two limitations:
//   - Listing directories is not restricted, because that right would have to be granted on / and
//     would then apply everywhere. Directory permissions protect file names instead.
//   - An entry created later in an ancestor, such as a new mount point in /, is accessible only to
//     tasks that start afterwards.

// minLandlockABI is the first Landlock ABI version that lets a restricted process move files
// between directories.
const minLandlockABI = 2

// landlockRightsForABI returns the access rights to restrict under the given Landlock ABI version.
// The set includes the MAKE and REMOVE rights so that a task cannot delete the files of another
// task that runs as the same user.
func landlockRightsForABI(abi int) uint64 {
	rights := uint64(unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_READ_FILE |
		unix.LANDLOCK_ACCESS_FS_REMOVE_DIR | unix.LANDLOCK_ACCESS_FS_REMOVE_FILE | unix.LANDLOCK_ACCESS_FS_MAKE_CHAR |
		unix.LANDLOCK_ACCESS_FS_MAKE_DIR | unix.LANDLOCK_ACCESS_FS_MAKE_REG | unix.LANDLOCK_ACCESS_FS_MAKE_SOCK |
		unix.LANDLOCK_ACCESS_FS_MAKE_FIFO | unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK | unix.LANDLOCK_ACCESS_FS_MAKE_SYM |
		unix.LANDLOCK_ACCESS_FS_REFER)
	if abi >= 3 {
		rights |= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}
	return rights
}

// fileRights is the subset of landlockRightsForABI that applies to non-directories.
const fileRights = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_READ_FILE |
	unix.LANDLOCK_ACCESS_FS_TRUNCATE

// LandlockSupported reports whether the kernel supports the Landlock version that EnterDomain and
// DenyDirectory need.
func LandlockSupported() bool { return LandlockABI() >= minLandlockABI }

// LandlockABI returns the kernel's Landlock ABI version, or 0 if Landlock is unavailable.
func LandlockABI() int {
	n, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return 0
	}
	return int(n)
}

// DenyDirectory denies the calling thread and its future children access to the directory hidden,
// except for allowedPaths. c is the task's user. The thread must have no_new_privs set.
//
// DenyDirectory reports whether the restriction was applied. It does nothing if Landlock is
// unavailable, or if c is nil or root. It also does nothing if the user can write to an ancestor of
// hidden, such as /tmp, because the task could not access new entries there.
func DenyDirectory(hidden string, allowedPaths []string, c *syscall.Credential) (bool, error) {
	abi := LandlockABI()
	hidden, err := filepath.EvalSymlinks(hidden)
	if abi < minLandlockABI || c == nil || c.Uid == 0 || err != nil || !filepath.IsAbs(hidden) || hasWritableAncestor(hidden, c) {
		return false, nil
	}
	rights := landlockRightsForABI(abi)
	attr := unix.LandlockRulesetAttr{Handled_access_fs: rights}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr.Handled_access_fs), 0)
	if errno != 0 {
		return false, errno
	}
	defer unix.Close(int(ruleset))
	for dir, rest := "/", strings.Split(strings.TrimPrefix(hidden, "/"), "/"); len(rest) > 0; rest = rest[1:] {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return false, err
		}
		for _, e := range entries {
			if e.Name() != rest[0] && e.Type()&os.ModeSymlink == 0 {
				if err := allowPath(int(ruleset), filepath.Join(dir, e.Name()), rights); err != nil {
					return false, err
				}
			}
		}
		dir = filepath.Join(dir, rest[0])
	}
	for _, path := range allowedPaths {
		if err := allowPath(int(ruleset), path, rights); err != nil {
			return false, err
		}
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0); errno != 0 {
		return false, errno
	}
	return true, nil
}

// allowPath adds a rule that grants rights on path and everything below path. A missing path is
// skipped.
func allowPath(ruleset int, path string, rights uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		rights &= fileRights
	}
	rule := unix.LandlockPathBeneathAttr{Allowed_access: rights, Parent_fd: int32(fd)}
	_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, uintptr(ruleset), unix.LANDLOCK_RULE_PATH_BENEATH, uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
	if errno == unix.EBADFD { // path is on an internal file system, such as nsfs
		return nil
	}
	if errno != 0 {
		return errno
	}
	return nil
}

// hasWritableAncestor reports whether user c can create entries in any ancestor directory of path.
func hasWritableAncestor(path string, c *syscall.Credential) bool {
	for path != "/" {
		path = filepath.Dir(path)
		var st unix.Stat_t
		if unix.Stat(path, &st) != nil {
			return true
		}
		switch {
		case st.Mode&0o002 != 0, st.Uid == c.Uid && st.Mode&0o200 != 0:
			return true
		case st.Mode&0o020 != 0 && (st.Gid == c.Gid || slices.Contains(c.Groups, st.Gid)):
			return true
		}
	}
	return false
}
