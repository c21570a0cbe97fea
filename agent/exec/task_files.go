package exec

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/proto/util/atomicfile"
)

// syncMode selects the durability of a write. Data that must survive a power loss needs syncAll.
// Data that must only outlive this process needs no sync.
type syncMode int

const (
	syncNone syncMode = iota
	syncAll           // sync the file and the directory
)

// writeAtomic atomically replaces dir/name with data.
func writeAtomic(dir, name string, data []byte, sync syncMode) error {
	path := filepath.Join(dir, name)
	if sync == syncAll {
		return atomicfile.Write(path, data, 0o600)
	}
	return atomicfile.WriteUnsynced(path, data, 0o600)
}

func writeJSON(dir, name string, v any, sync syncMode) error {
	data, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return writeAtomic(dir, name, data, sync)
}

// readJSON decodes dir/name into v. If the file does not exist, found is false.
func readJSON(dir, name string, v any) (found bool, err error) {
	f, err := os.Open(filepath.Join(dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("read %s: %w", name, err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxSpecBytes+1))
	if err == nil && len(data) > maxSpecBytes {
		err = fmt.Errorf("the file is larger than %d bytes", maxSpecBytes)
	}
	if err == nil {
		err = json.Unmarshal(data, v)
	}
	if err != nil {
		return true, fmt.Errorf("read %s: %w", filepath.Join(dir, name), err)
	}
	return true, nil
}

// isCorruptJSON reports whether err is a JSON syntax error. Task files are written atomically, so
// corruption implies a power loss, which can leave unsynced files empty or zeroed. No process of
// the task survived that power loss.
func isCorruptJSON(err error) bool {
	var syntax *json.SyntaxError
	return errors.As(err, &syntax)
}

// ReadExit returns the exit record of the task in dir, or nil if there is no record.
func ReadExit(dir string) (*Exit, error) {
	var e exitRecord
	found, err := readJSON(dir, exitFile, &e)
	if isCorruptJSON(err) { // a short task's record, not synced before a power loss
		return nil, nil
	}
	if err != nil || !found {
		return nil, err
	}
	if !e.Typed {
		e.inferReleasedFields()
	}
	return &e.Exit, nil
}

// HasExited reports whether the task in dir has an exit record.
func HasExited(dir string) bool { return unix.Access(filepath.Join(dir, exitFile), unix.F_OK) == nil }

// syncUnreportedExit syncs the exit record of a short task, unless the servers have recorded the
// exit. A missing spec indicates that case, because the agent then calls PruneTaskDir.
func syncUnreportedExit(dir string) {
	if unix.Access(filepath.Join(dir, specFile), unix.F_OK) == nil {
		_ = syncFileAndDir(dir, exitFile) // the exit was already reported, so an error has no recipient
	}
}

// WriteExit durably writes the exit record of the task in dir, unless a record exists. The agent
// uses WriteExit for tasks that have no shim.
func WriteExit(dir string, e Exit) error {
	if old, err := ReadExit(dir); err == nil && old != nil {
		return nil
	}
	return writeJSON(dir, exitFile, exitRecord{Exit: e, Typed: true}, syncAll)
}

// tryClaim atomically creates the locked claim file of the task in dir, with content c. The lock
// lasts until held is closed. If the task is already claimed, won is false.
func tryClaim(dir string, c shimClaim) (held *os.File, won bool, err error) {
	data, err := json.Marshal(c)
	if err != nil {
		return nil, false, err
	}
	f, err := os.CreateTemp(dir, "."+claimFile+".*")
	if err != nil {
		return nil, false, fmt.Errorf("cannot create the task's lock file: %w", err)
	}
	defer os.Remove(f.Name())
	_, err = f.Write(data)
	if err == nil {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	}
	if err == nil {
		err = os.Link(f.Name(), filepath.Join(dir, claimFile))
	}
	if err != nil {
		f.Close()
		if errors.Is(err, os.ErrExist) {
			return nil, false, nil
		}
		return nil, false, fmt.Errorf("cannot create the task's lock file: %w", err)
	}
	return f, true, nil
}

// isClaimLocked reports whether a process still holds the lock on the claim of the task in dir.
func isClaimLocked(dir string) (bool, error) {
	f, err := os.Open(filepath.Join(dir, claimFile))
	if err != nil {
		return false, fmt.Errorf("cannot check the task's lock file: %w", err)
	}
	defer f.Close()
	err = unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("cannot check the task's lock file: %w", err)
	}
	return false, nil
}

// IsRunning reports whether a shim holds the claim of the task in dir and has recorded no exit.
func IsRunning(dir string) bool {
	held, _ := isClaimLocked(dir)
	return held && !HasExited(dir)
}

// IsClaimedByOtherHost reports whether any task under the directory tasks has a locked claim with a
// different boot ID. Such a claim means that another host uses the same directory.
func IsClaimedByOtherHost(tasks string) bool {
	entries, _ := os.ReadDir(tasks)
	for _, e := range entries {
		var c shimClaim
		dir := filepath.Join(tasks, e.Name())
		if _, err := readJSON(dir, claimFile, &c); err != nil || c.BootID == "" || c.BootID == procfs.BootID() {
			continue
		}
		if held, err := isClaimLocked(dir); held && err == nil {
			return true
		}
	}
	return false
}
