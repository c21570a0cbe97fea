package rig

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/util/inotify"
)

// AwaitChange waits until ok returns true. It calls ok once, and again after each change to the
// files in dir. It returns false on timeout or if dir cannot be watched.
func AwaitChange(dir string, timeout time.Duration, ok func() bool) bool {
	changes, err := inotify.NewReader()
	if err != nil {
		return false
	}
	defer changes.Close()
	if _, err := changes.AddWatch(dir, unix.IN_CREATE|unix.IN_MOVED_TO|unix.IN_MODIFY|unix.IN_DELETE); err != nil {
		return false
	}
	if err := changes.SetDeadline(time.Now().Add(timeout)); err != nil {
		return false
	}
	buf := make([]byte, 4096)
	for !ok() {
		if _, err := changes.Read(buf); err != nil {
			return !errors.Is(err, os.ErrDeadlineExceeded) && ok()
		}
	}
	return true
}
