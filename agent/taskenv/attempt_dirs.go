package taskenv

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	pb "llmos/proto/llmos/v1"
)

// AttemptDirs manages the directories that the tasks of one attempt share on this node. An attempt
// directory holds a temporary directory for each Unix user, and a record of each task that uses it.
// An AttemptDirs is safe for concurrent use.
type AttemptDirs struct {
	Dir string // absolute path of the parent directory

	mu sync.Mutex // keeps a task from joining a directory that is being removed
}

const sharedTempDirInImage = "/run/llmos/tmp"

// attemptDirName returns the name of the task's attempt directory. Processes that can be parked
// continue in later attempts, so all attempts of their job use one directory.
func (s Site) attemptDirName(a *pb.Assignment) string {
	if s.CanParkProcesses(a) {
		return cmp.Or(a.GetSpareOf(), a.GetTask().GetJobId()) + exec.ReusedDirSuffix
	}
	return fmt.Sprintf("%s.e%d", a.GetTask().GetJobId(), a.GetTask().GetEpoch())
}

// joinAttemptDir creates the task's attempt directory if necessary, and makes the task's temporary
// directory a symlink into it.
func (s Site) joinAttemptDir(a *pb.Assignment, spec *exec.Spec) error {
	uid, gid, err := s.OwnerIDs(a)
	if err != nil && spec.Imported == nil { // an image can define the user
		return nil // the shim reports the error with more context
	}
	taskDir, dir := s.TaskDir(a.GetTask().GetId()), filepath.Join(s.Attempts.Dir, s.attemptDirName(a))
	temp := filepath.Join(dir, fmt.Sprintf("tmp-%d", max(uid, 0)))
	s.Attempts.mu.Lock()
	defer s.Attempts.mu.Unlock()
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return err
	}
	if err := exec.AddAttemptMember(dir, taskDir, spec.DiskBytes); err != nil {
		return err
	}
	if err := os.MkdirAll(temp, 0o700); err != nil {
		return err
	}
	if err := os.Lchown(temp, uid, gid); err != nil {
		return err
	}
	if err := os.Symlink(temp, exec.TempDir(taskDir)); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	spec.AttemptDir, spec.AttemptTempDir = dir, temp
	// Ranks send each other socket paths, and cannot see each other's task directories.
	s.ensureShortLink(temp)
	if i := slices.Index(spec.Env, "TMPDIR="+exec.TempDir(spec.ShortDir)); i >= 0 {
		spec.Env[i] = "TMPDIR=" + s.shortPathIfLinked(temp)
	}
	// A mount at /tmp would hide the files that the image has there.
	if i := slices.Index(spec.Env, "TMPDIR=/tmp"); i >= 0 && spec.Imported != nil && spec.HasLocalPeers {
		spec.Env[i] = "TMPDIR=" + sharedTempDirInImage
		spec.Mounts = append(spec.Mounts, exec.Mount{Source: temp, Target: sharedTempDirInImage})
	}
	return nil
}

// ReleaseAttemptDir removes the attempt directory of an ended task, unless another task still uses
// the directory.
func (s Site) ReleaseAttemptDir(id string) {
	if s.Attempts == nil {
		return
	}
	if temp, err := os.Readlink(exec.TempDir(s.TaskDir(id))); err == nil && filepath.Dir(filepath.Dir(temp)) == s.Attempts.Dir {
		s.removeAttemptDirIfUnused(filepath.Dir(temp))
	}
}

// removeUnusedAttemptDirs removes the attempt directories that ReleaseAttemptDir missed, for example
// because the agent crashed.
func (s Site) removeUnusedAttemptDirs() {
	if s.Attempts == nil {
		return
	}
	entries, _ := os.ReadDir(s.Attempts.Dir)
	for _, e := range entries {
		s.removeAttemptDirIfUnused(filepath.Join(s.Attempts.Dir, e.Name()))
	}
}

// removeAttemptDirIfUnused removes dir if all of its tasks have ended. After an error, the next
// removeUnusedAttemptDirs tries again.
func (s Site) removeAttemptDirIfUnused(dir string) {
	// Deleting many files is slow, so only the rename happens under the lock.
	trash := filepath.Join(s.Attempts.Dir, ".removed-"+rand.Text())
	s.Attempts.mu.Lock()
	unused := !s.isAttemptDirInUse(dir) && os.Rename(dir, trash) == nil
	if unused {
		entries, _ := os.ReadDir(trash)
		for _, e := range entries {
			if e.IsDir() {
				s.removeShortLinkTo(filepath.Join(dir, e.Name()))
			}
		}
	}
	s.Attempts.mu.Unlock()
	if unused && procfs.CheckNoMountsUnder(trash) == nil && os.RemoveAll(sharedMemParent(trash)) == nil {
		_ = os.RemoveAll(trash)
	}
}

func (s Site) isAttemptDirInUse(dir string) bool {
	for name := range exec.ReadAttemptMembers(dir) {
		taskDir := filepath.Join(s.TasksDir, name)
		if _, err := os.Lstat(taskDir); !errors.Is(err, fs.ErrNotExist) && !exec.HasExited(taskDir) {
			return true
		}
	}
	return false
}
