package exec

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/diskusage"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
	"llmos/proto/util/humanize"
)

// This file enforces the size limits of volumes. A limit never prevents the deletion of files.

const (
	// cleanupBytes is how much a full volume may grow, because programs write while they delete.
	cleanupBytes = 1 << 20
	// minWorkspaceExcess is the least that a workspace may exceed its limit before its shell is killed too.
	minWorkspaceExcess = 1 << 30
	// recentWriteTime is how long after a write a file counts as growing.
	recentWriteTime = 2 * time.Second
)

// setVolumeAllowances must run before the task starts.
func (s *shim) setVolumeAllowances() {
	for _, v := range s.spec.Volumes {
		allowed := v.LimitBytes
		if v.MayBeFull {
			if used, _ := diskusage.AllocatedBytes([]string{v.Root}, nil); used > allowed {
				allowed = used + cleanupBytes
			}
		}
		s.volumeBytes = append(s.volumeBytes, allowed)
	}
}

// enforceVolumeLimits fails the task once one of its volumes exceeds its allowance. In a workspace, it first
// ends the programs that keep adding data. The files stay. firstPID is the task's first process.
func (s *shim) enforceVolumeLimits(done <-chan struct{}, firstPID int, list func() []*stop.Process, send func(*stop.Process, unix.Signal)) {
	for i, v := range s.spec.Volumes {
		allowed := s.volumeBytes[i]
		lowest := allowed // the smallest size since the last notice, but at least the allowance
		go scanDiskUntil(done, func() (left int64) {
			used, failure := v.measure(allowed)
			if failure != "" {
				s.handleRequest(controlRequest{Op: opFail, Reason: failure})
			} else if used > lowest+cleanupBytes {
				s.stopLargestWriter(v, firstPID, list(), send)
				lowest = used
			}
			lowest = max(min(lowest, used), allowed)
			return allowed - used
		})
	}
}

// measure returns the size of v, and the reason for which the task must fail, if any.
func (v Volume) measure(allowed int64) (used int64, failure string) {
	used, err := diskusage.AllocatedBytes([]string{v.Root}, nil)
	if v.IsHome {
		allowed += max(v.LimitBytes, minWorkspaceExcess)
	}
	switch {
	case errors.Is(err, diskusage.ErrTooDeep):
		failure = fmt.Sprintf("volume %s is nested more than %d levels deep, so its size cannot be measured", v.Name, diskusage.MaxDepth)
	case used > allowed:
		failure = v.describeExcess()
	}
	return used, failure
}

func (v Volume) describeExcess() string {
	remedy := "raise the limit"
	if v.IsHome {
		remedy += " and reopen the workspace"
	}
	return fmt.Sprintf("volume %s exceeded its size limit of %s; its files are kept; delete some, or %s: llmos volume resize %[1]s SIZE",
		v.Name, humanize.LimitBytes(v.LimitBytes), remedy)
}

// stopLargestWriter terminates the process that is writing the largest file of v, and tells the user.
func (s *shim) stopLargestWriter(v Volume, firstPID int, trees []*stop.Process, send func(*stop.Process, unix.Signal)) {
	var writer *stop.Process
	largest := int64(cleanupBytes)
	for _, p := range stop.Flatten(trees) {
		if p.PID == firstPID || p.IsShell() || p.ContainerOnly {
			continue
		}
		if bytes := v.largestGrowingFile(p.PID); bytes > largest {
			writer = p
			largest = bytes
		}
	}
	s.logNotice(v.describeExcess())
	if writer != nil {
		writeToTerminal(writer.PID, "llmos: "+v.describeExcess())
		send(writer, unix.SIGTERM)
	}
}

// largestGrowingFile returns the disk space of the largest file in v that a process has just written to.
func (v Volume) largestGrowingFile(pid int) (bytes int64) {
	dir := procfs.Dir(pid) + "/fd"
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		link := filepath.Join(dir, e.Name())
		target, _ := os.Readlink(link)
		if !isWithinDir(target, v.Path()) {
			continue
		}
		var access, file unix.Stat_t
		if unix.Lstat(link, &access) != nil || access.Mode&unix.S_IWUSR == 0 || unix.Stat(link, &file) != nil {
			continue
		}
		if time.Since(time.Unix(file.Mtim.Unix())) < recentWriteTime {
			bytes = max(bytes, file.Blocks*512)
		}
	}
	return bytes
}

// writeToTerminal writes a line to the standard error of a process, if that is a pseudoterminal.
func writeToTerminal(pid int, line string) {
	handle, err := unix.Open(procfs.Dir(pid)+"/fd/2", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(handle)
	var fs unix.Statfs_t
	if unix.Fstatfs(handle, &fs) != nil || fs.Type != unix.DEVPTS_SUPER_MAGIC {
		return
	}
	terminal, err := unix.Open(fmt.Sprint("/proc/self/fd/", handle), unix.O_WRONLY|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(terminal)
	_, _ = unix.Write(terminal, []byte("\r\n"+line+"\r\n"))
}
