package procfs

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// This file lets a process in a PID namespace use two proc file systems. /proc shows the PIDs of an
// outer namespace, and root shows the PIDs that this process passes to system calls.

// root is the proc file system of this process's PID namespace.
var root = outerRoot

const outerRoot = "/proc"

// UseRoot makes this package read processes from the open proc file system fd, instead of from
// /proc. Call it before any concurrent use of the package.
func UseRoot(fd int) { root = "/proc/self/fd/" + strconv.Itoa(fd) }

// HasOwnRoot reports whether UseRoot was called.
func HasOwnRoot() bool { return root != outerRoot }

// Dir returns the proc directory of process pid.
func Dir(pid int) string { return root + "/" + strconv.Itoa(pid) }

// OuterSelf returns the PID of this process in the namespace of /proc.
func OuterSelf() (int, error) {
	if !HasOwnRoot() {
		return os.Getpid(), nil
	}
	link, err := os.Readlink(outerRoot + "/self")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(link)
}

// OuterChild returns the PID that an unreaped child of this process has in the namespace of /proc.
func OuterChild(pid int) (int, error) {
	if !HasOwnRoot() {
		return pid, nil
	}
	if outer := outerPIDFromPidfd(pid); outer > 0 {
		return outer, nil
	}
	return searchOuterChild(pid)
}

// outerPIDFromPidfd returns 0 if pidfds are unavailable.
func outerPIDFromPidfd(pid int) int {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return 0
	}
	defer unix.Close(fd)
	info, _ := os.ReadFile(outerRoot + "/self/fdinfo/" + strconv.Itoa(fd))
	return lastNumber(string(info), "Pid:")
}

// searchOuterChild scans /proc for the child whose innermost PID is pid.
func searchOuterChild(pid int) (int, error) {
	self, err := OuterSelf()
	if err != nil {
		return 0, err
	}
	for _, outer := range listPIDsIn(outerRoot) {
		status, _ := os.ReadFile(outerRoot + "/" + strconv.Itoa(outer) + "/status")
		if lastNumber(string(status), "PPid:") == self && lastNumber(string(status), "NSpid:") == pid {
			return outer, nil
		}
	}
	return 0, fmt.Errorf("process %d of the task's PID namespace is not in /proc", pid)
}

// ReportsNamespacePIDs reports whether the kernel lists a process's PID in each namespace (Linux
// 4.1), as OuterChild requires.
func ReportsNamespacePIDs() bool {
	status, _ := os.ReadFile(outerRoot + "/self/status")
	return lastNumber(string(status), "NSpid:") > 0
}

// lastNumber returns the last number on the line of text that starts with key, or 0.
func lastNumber(text, key string) int {
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, key) {
			fields := strings.Fields(line)
			n, _ := strconv.Atoi(fields[len(fields)-1])
			return n
		}
	}
	return 0
}
