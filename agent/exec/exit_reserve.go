package exec

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// This file reserves disk space for a task's exit record before the task starts. Otherwise a
// successful task would be rerun if the disk filled up while the agent was down.

const (
	exitReserveFile = "end.reserved"
	// exitReserveBytes is the size of the reserved space.
	exitReserveBytes = 8 << 10
)

// reserveExitSpace creates the reservation file in the task directory.
func reserveExitSpace(dir string) error {
	// Write zeros, because some file systems do not support fallocate.
	err := os.WriteFile(filepath.Join(dir, exitReserveFile), make([]byte, exitReserveBytes), 0o600)
	if err != nil {
		_ = os.Remove(filepath.Join(dir, exitReserveFile))
		return fmt.Errorf("cannot reserve disk space for the task's exit status: %w", err)
	}
	return nil
}

// writeToReservedSpace writes record into the reserved file and renames the file to dir/name,
// without syncing. The error wraps os.ErrNotExist if the reservation is missing or cannot hold the
// record.
func writeToReservedSpace(dir, name string, record []byte) error {
	if len(record) > exitReserveBytes {
		return fmt.Errorf("the exit record of %d bytes is larger than the reserved space: %w", len(record), os.ErrNotExist)
	}
	reserved := filepath.Join(dir, exitReserveFile)
	f, err := os.OpenFile(reserved, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if _, err = f.Write(record); err == nil {
		err = f.Truncate(int64(len(record)))
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		_ = os.Remove(reserved) // copy-on-write file system: free the space for a new file
		return fmt.Errorf("%w: %w", os.ErrNotExist, err)
	}
	if err != nil {
		return err
	}
	return os.Rename(reserved, filepath.Join(dir, name))
}
