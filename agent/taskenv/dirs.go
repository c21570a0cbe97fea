package taskenv

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// TaskDir returns the directory of the task's processes. It equals RecordDir unless the processes
// can be parked; see process_dirs.go.
func (s Site) TaskDir(taskID string) string {
	return filepath.Join(s.TasksDir, s.ProcessDirs.dirNameForTask(taskID))
}

// MakeTaskDir creates the task directory if it does not exist.
func (s Site) MakeTaskDir(id string) error {
	if err := os.Mkdir(s.TaskDir(id), 0o711); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("cannot create the task's directory: %w", err)
	}
	return nil
}

// MarkPrepared sets the task's PreparedAt time to now, so that all staged files are older than
// anything the task writes.
func (s Site) MarkPrepared(id string) {
	now := time.Now()
	// On failure, the resume checkpoint is merely stored again.
	_ = os.Chtimes(filepath.Join(s.TaskDir(id), attemptKeyFile), now, now)
}

// PreparedAt returns when the task was prepared, or the zero time if it was not.
func (s Site) PreparedAt(id string) time.Time {
	info, err := os.Stat(filepath.Join(s.TaskDir(id), attemptKeyFile))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// RecordExit writes the exit record of a task that has no shim, creating the task directory if
// necessary.
func (s Site) RecordExit(id string, e exec.Exit) error {
	if err := s.MakeTaskDir(id); err != nil {
		return err
	}
	if dir := s.TaskDir(id); dir != s.RecordDir(id) {
		return errors.Join(exec.WriteExit(dir, e), exec.WriteExit(s.RecordDir(id), e))
	}
	return exec.WriteExit(s.TaskDir(id), e)
}

// FindTaskDir returns the directory for an untrusted task ID. It returns false if the ID is invalid
// or the directory does not exist.
func (s Site) FindTaskDir(id string) (string, bool) {
	if id == "" || id == "." || id == ".." || id != filepath.Base(id) {
		return "", false
	}
	dir := s.TaskDir(id)
	info, err := os.Stat(dir)
	return dir, err == nil && info.IsDir()
}

// Workdir returns the host path of the task's working directory. If that directory is inside the
// container image, it returns the host directory to which checkpoints and outputs are copied.
func (s Site) Workdir(a *pb.Assignment) string {
	dir := a.GetRole().GetWorkdir()
	if RunsInContainer(a) && dir != "" {
		dir = filepath.Join(s.containerPathToHost(a, filepath.Clean(dir)))
	}
	if dir != "" {
		return dir
	}
	return exec.HomeDir(s.TaskDir(a.GetTask().GetId()))
}

// RelPathWithin returns path, which is absolute or relative to dir, as a clean path relative to
// dir. It returns an error if path is outside dir.
func RelPathWithin(dir, path string) (string, error) {
	if filepath.IsAbs(path) {
		rel, err := filepath.Rel(dir, path)
		if err != nil {
			return "", err
		}
		path = rel
	}
	path = filepath.Clean(path)
	if !filepath.IsLocal(path) || strings.ContainsRune(path, 0) {
		return "", fmt.Errorf("%s is outside the working directory", path)
	}
	return filepath.ToSlash(path), nil
}
