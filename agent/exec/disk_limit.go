package exec

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"llmos/agent/exec/diskusage"
	"llmos/proto/util/humanize"
)

// Timing of the scans that measure a task's disk usage.
const (
	minDiskScanInterval = time.Second
	maxDiskScanInterval = 10 * time.Second
	assumedWriteRate    = 1 << 30 // assumed maximum, in bytes per second
	diskScanIdleFactor  = 20      // minimum ratio of the scan interval to the scan duration
)

// enforceDiskLimit fails the task once dirs use more disk space than the task requested. The check
// runs in the shim so that the limit holds while the agent is down.
func (s *shim) enforceDiskLimit(done <-chan struct{}, dirs []string, members func() []int) {
	limit := s.spec.DiskBytes
	scanDiskUntil(done, func() (left int64) {
		used, err := diskusage.AllocatedBytes(dirs, members())
		if s.spec.AttemptTempDir != "" && err == nil {
			var shared int64
			shared, err = s.sharedTempCharge()
			used += shared
		}
		used -= s.spec.UnchargedBytes
		switch {
		case errors.Is(err, diskusage.ErrTooDeep):
			s.handleRequest(controlRequest{Op: opFail, Reason: diskusage.ErrTooDeep.Error() + ", so its disk usage cannot be measured"})
		case used > limit:
			s.handleRequest(controlRequest{Op: opFail, Reason: fmt.Sprintf("exceeded its disk limit of %s", humanize.LimitBytes(limit))})
		}
		return limit - used
	})
}

// scanDiskUntil calls scan repeatedly until done is closed. scan returns the bytes that the task may
// still write.
func scanDiskUntil(done <-chan struct{}, scan func() (left int64)) {
	delay, before := minDiskScanInterval, time.Duration(0)
	for {
		select {
		case <-done:
			return
		case <-time.After(delay):
		}
		start := time.Now()
		left := scan()
		took := time.Since(start)
		delay = diskScanInterval(left, min(took, before)) // a single slow scan may be due to a host stall
		before = took
	}
}

// sharedTempCharge returns the bytes in the attempt's temporary directory that count toward this
// task's limit: the part that exceeds the combined limits of the other tasks. The writer of a file
// is unknown.
func (s *shim) sharedTempCharge() (int64, error) {
	used, err := diskusage.AllocatedBytes([]string{s.spec.AttemptTempDir}, s.tree.group.PIDs())
	for name, limit := range ReadAttemptMembers(s.spec.AttemptDir) {
		switch {
		case name == filepath.Base(s.dir):
		case limit == 0:
			return 0, err
		default:
			used -= limit
		}
	}
	return max(used, 0), err
}

// diskScanInterval returns the delay before the next scan. The delay is the time needed to write
// left bytes at assumedWriteRate, clamped to the interval limits. The delay is always at least
// diskScanIdleFactor times the scan duration took.
func diskScanInterval(left int64, took time.Duration) time.Duration {
	delay := time.Duration(max(0, left)/(assumedWriteRate/1000)) * time.Millisecond
	return max(min(max(delay, minDiskScanInterval), maxDiskScanInterval), diskScanIdleFactor*took)
}

// DiskUsage returns the bytes used by the home and temporary directories of the task in dir, and by the
// task's changes to its environment or its image.
func DiskUsage(dir string) int64 {
	shared, _ := os.Readlink(TempDir(dir))
	dirs := []string{LocalHomeDir(dir), cmp.Or(shared, TempDir(dir)), EnvironmentLayersDir(dir), ImageLayersDir(dir)}
	sum, _ := diskusage.AllocatedBytes(dirs, nil)
	return sum
}
