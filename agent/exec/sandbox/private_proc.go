package sandbox

import (
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// mountPrivateProc mounts a new /proc in the calling thread's own mount namespace. The new /proc
// shows only processes that the reader may ptrace, which under Landlock are the processes of the
// same attempt. The mount hides the command lines of other processes, which may contain secrets.
//
// mountPrivateProc does nothing if mounting is not possible. It also does nothing if a container
// runtime has mounted over parts of /proc, because a new /proc would lack those mounts.
func mountPrivateProc() {
	if canReplaceProc() {
		_ = unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "hidepid=ptraceable")
	}
}

// binfmtMiscPath is the standard mount point of binfmt_misc. Tasks do not need this mount.
const binfmtMiscPath = "/proc/sys/fs/binfmt_misc"

// hasProcSubmounts reports whether the mountinfo table has a mount below /proc other than
// binfmtMiscPath.
func hasProcSubmounts(table string) bool {
	for _, m := range procfs.ParseMounts(table) {
		if strings.HasPrefix(m.Mountpoint, "/proc/") && m.Mountpoint != binfmtMiscPath {
			return true
		}
	}
	return false
}

// canReplaceProc reports whether nothing is mounted below /proc. The result is cached, because a
// shim runs many tasks and reading the mount table takes longer than a mount.
var canReplaceProc = sync.OnceValue(func() bool {
	table, err := os.ReadFile("/proc/self/mountinfo")
	return err == nil && !hasProcSubmounts(string(table))
})
