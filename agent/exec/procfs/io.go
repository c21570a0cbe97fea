package procfs

import (
	"os"
	"strconv"
	"strings"
	"syscall"
)

// DiskIO returns the number of bytes that a process has read from and written to storage, including
// the I/O of reaped children.
func DiskIO(pid int) (read, written int64, err error) {
	return readIOCounters(pid, "read_bytes", "write_bytes")
}

// GroupBytesWritten returns the number of bytes that the members of a process group have passed to
// write calls, including the writes of reaped children. ok is false if no member has readable
// counters.
func GroupBytesWritten(pgid int) (total int64, ok bool) {
	for _, pid := range ListPIDs() {
		if group, err := syscall.Getpgid(pid); err != nil || group != pgid {
			continue
		}
		if _, written, err := readIOCounters(pid, "rchar", "wchar"); err == nil {
			total, ok = total+written, true
		}
	}
	return total, ok
}

// readIOCounters returns two counters from /proc/PID/io.
func readIOCounters(pid int, readKey, writeKey string) (read, written int64, err error) {
	account, err := os.ReadFile(Dir(pid) + "/io")
	for line := range strings.Lines(string(account)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		n, _ := strconv.ParseInt(value, 10, 64)
		switch key {
		case readKey:
			read = n
		case writeKey:
			written = n
		}
	}
	return read, written, err
}
