package exec

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// This file reserves disk space for the records that a shim writes after the task has started. By
// then, the task may have filled the disk. The shim kills a task whose identity record it cannot
// write. A successful task without an exit record runs again if the agent was down.

const (
	reservedSuffix = ".reserved"
	// reservedBytes is the size of the space that is reserved for each record.
	reservedBytes = 8 << 10
)

// reserveRecordSpace creates the reservation files in the task directory.
func reserveRecordSpace(dir string) error {
	for _, name := range []string{exitFile, identityFile} {
		reserved := filepath.Join(dir, name+reservedSuffix)
		// Write zeros, because some file systems do not support fallocate.
		if err := os.WriteFile(reserved, make([]byte, reservedBytes), 0o600); err != nil {
			_ = os.Remove(reserved)
			return fmt.Errorf("cannot reserve disk space for the task's records: %w", err)
		}
	}
	return nil
}

// writeReservedJSON writes a record into the space reserved before the start, without syncing. If
// the reservation is unusable, writeReservedJSON writes and syncs a new file.
func writeReservedJSON(dir, name string, record any) error {
	data, err := json.Marshal(record)
	if err == nil {
		err = writeToReservedSpace(dir, name, data)
	}
	if errors.Is(err, os.ErrNotExist) {
		return writeAtomic(dir, name, data, syncAll)
	}
	return err
}

// writeToReservedSpace writes record into the reserved file and renames the file to dir/name,
// without syncing. The error wraps os.ErrNotExist if the reservation is missing or cannot hold the
// record.
func writeToReservedSpace(dir, name string, record []byte) error {
	if len(record) > reservedBytes {
		return fmt.Errorf("the record of %d bytes is larger than the reserved space: %w", len(record), os.ErrNotExist)
	}
	reserved := filepath.Join(dir, name+reservedSuffix)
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
