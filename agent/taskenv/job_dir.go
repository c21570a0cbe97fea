package taskenv

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

// This file creates the directories of jobs. See "Job directories" in DESIGN.md.

// nestedJobDirFile exists in a task directory if the job's directory is in taskfs.JobsDirName.
const nestedJobDirFile = "nested-job-dir"

func jobDirName(a *pb.Assignment) string { return cmp.Or(a.GetSpareOf(), a.GetTask().GetJobId()) }

func (s Site) jobsDir() string { return filepath.Join(s.SharedDir, taskfs.JobsDirName) }

// sharedJobDir returns the directory of a prepared task's job, or "" if the node has no shared
// directory. It does not access the shared directory.
func (s Site) sharedJobDir(a *pb.Assignment) string {
	if s.SharedDir == "" || s.omittedMount(a) != "" {
		return ""
	}
	if syscall.Access(s.nestedMarker(a), syscall.F_OK) == nil {
		return filepath.Join(s.jobsDir(), jobDirName(a))
	}
	return filepath.Join(s.SharedDir, jobDirName(a))
}

func (s Site) nestedMarker(a *pb.Assignment) string {
	return filepath.Join(s.TaskDir(a.GetTask().GetId()), nestedJobDirFile)
}

// hidesJobDirs reports whether the task's sandbox hides the directories of other jobs.
func (s Site) hidesJobDirs(a *pb.Assignment) bool {
	return s.SharedDir != "" && s.SharedEntries != nil && s.RunAsUser(a) != ""
}

// realSharedDir returns the path of the shared directory without symbolic links.
func (s Site) realSharedDir() string {
	if s.RealSharedDir != nil {
		return s.RealSharedDir()
	}
	return taskfs.ResolveTrusted(s.SharedDir)
}

// prepareJobDir creates the directory of the task's job if necessary. If needsChown is true, the shim
// must transfer the directory to the task's user.
func (s Site) prepareJobDir(a *pb.Assignment) (needsChown bool, err error) {
	user, _ := s.fileCredential(a) // only the shim can resolve a user that the image defines
	if err := s.makeJobsDir(user); err != nil {
		return false, s.jobDirError(a, err)
	}
	isNested := false
	err = taskfs.AsUserOrAgent(user, func() (err error) {
		isNested, err = s.placeJobDir(a)
		return err
	})
	if err != nil {
		return false, s.jobDirError(a, err)
	}
	if isNested {
		s.linkJobDir(a, user)
		if err := os.WriteFile(s.nestedMarker(a), nil, 0o600); err != nil {
			return false, err
		}
	}
	return awaitsTransfer(s.sharedJobDir(a)), nil
}

// linkJobDir makes a nested job directory available directly in the shared directory, if possible.
func (s Site) linkJobDir(a *pb.Assignment, user *syscall.Credential) {
	if a.GetIsolatedQueue() != "" { // the link would show the job's name to other queues
		return
	}
	target := filepath.Join(taskfs.JobsDirName, jobDirName(a))
	link := filepath.Join(s.SharedDir, jobDirName(a))
	_ = taskfs.AsUserOrAgent(user, func() error { return os.Symlink(target, link) }) // the name may be taken
}

func (s Site) jobDirError(a *pb.Assignment, err error) error {
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w; on the file server, run: mkdir -p %[2]s && chmod 1777 %[2]s", err, s.jobsDir())
	}
	return fmt.Errorf("cannot create a job directory for user %s in the shared directory: %w", s.effectiveUserName(a), err)
}

// makeJobsDir creates taskfs.JobsDirName if necessary. user does that only if the agent cannot.
func (s Site) makeJobsDir(user *syscall.Credential) error {
	dir := s.jobsDir()
	return taskfs.AsAgentOrUser(user, func() error {
		if _, err := lstatDir(dir); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		parent, err := os.Stat(s.SharedDir)
		if err != nil {
			return err
		}
		if err := os.Mkdir(dir, 0o755); errors.Is(err, fs.ErrExist) {
			return nil
		} else if err != nil {
			return err
		}
		created, err := openDirNoFollow(dir)
		if err != nil {
			return err
		}
		defer created.Close()
		mode := fs.ModeSticky | 0o777
		if isWritableOnlyByRoot(parent) {
			mode = 0o755
		}
		_ = created.Chmod(mode | parent.Mode()&fs.ModeSetgid) // some file systems have fixed modes
		return nil
	})
}

func isWritableOnlyByRoot(dir fs.FileInfo) bool {
	return taskfs.Owner(dir) == 0 && dir.Mode()&0o022 == 0
}

// placeJobDir finds or creates the job's directory. The first node that creates the job's entry in
// taskfs.JobsDirName decides the location for all nodes and attempts.
func (s Site) placeJobDir(a *pb.Assignment) (isNested bool, err error) {
	name := jobDirName(a)
	entry := filepath.Join(s.jobsDir(), name)
	topLevel := filepath.Join(s.SharedDir, name)
	if s.prefersNestedJobDir(a, topLevel) {
		err = os.Mkdir(entry, 0o770)
	} else {
		err = os.Symlink("../"+name, entry)
	}
	if errors.Is(err, syscall.EACCES) {
		return false, err
	}
	info, statErr := os.Lstat(entry)
	if statErr != nil || !info.IsDir() { // the entry is missing on a file system without links
		return false, makeJobDir(topLevel)
	}
	return true, nil
}

// prefersNestedJobDir reports where a job without an entry in taskfs.JobsDirName gets its directory.
func (s Site) prefersNestedJobDir(a *pb.Assignment, topLevel string) bool {
	if _, err := os.Lstat(topLevel); err == nil {
		// An agent of an earlier release may have created the directory for an earlier attempt.
		_, notDir := lstatDir(topLevel)
		return notDir != nil || a.GetTask().GetEpoch() <= 1 && a.GetSpareOf() == ""
	}
	// An export may allow writes only to taskfs.JobsDirName.
	return s.hidesJobDirs(a) || unix.Access(s.SharedDir, unix.W_OK) != nil
}

// makeJobDir creates the job's directory if necessary.
func makeJobDir(path string) error {
	if err := os.Mkdir(path, 0o770); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	_, err := lstatDir(path)
	return err
}

// awaitsTransfer reports whether a job's directory is empty and belongs to the agent's user, meaning
// that no node has transferred it to the task's user yet. A directory with content may be an
// administrator's. Call it as the agent, because the task's user cannot read such a directory.
func awaitsTransfer(path string) bool {
	info, err := lstatDir(path)
	return err == nil && taskfs.Owner(info) == os.Geteuid() && isEmptyDir(path)
}

func lstatDir(path string) (fs.FileInfo, error) {
	info, err := os.Lstat(path)
	if err == nil && !info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory", path)
	}
	return info, err
}

func openDirNoFollow(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
}

func isEmptyDir(path string) bool {
	dir, err := openDirNoFollow(path)
	if err != nil {
		return false
	}
	defer dir.Close()
	_, err = dir.Readdirnames(1)
	return errors.Is(err, io.EOF)
}

// CheckSharedDir creates and removes a job directory for the default user of tasks.
func (s Site) CheckSharedDir() error {
	user, err := s.fileCredential(nil)
	if err != nil {
		return err
	}
	if err := s.makeJobsDir(user); err != nil {
		return s.jobDirError(nil, err)
	}
	err = taskfs.AsUserOrAgent(user, func() error {
		dir, err := os.MkdirTemp(s.jobsDir(), ".check-")
		if err != nil {
			return err
		}
		defer os.Remove(dir)
		if info, err := os.Lstat(dir); err != nil || user == nil || taskfs.Owner(info) != 0 {
			return err
		}
		return os.Lchown(dir, int(user.Uid), int(user.Gid))
	})
	if err == nil {
		err = taskfs.AsUser(user, func() error {
			_, err := os.Stat(s.jobsDir() + "/.")
			return err
		})
		if err != nil {
			return fmt.Errorf("user %s cannot enter the shared directory: %w", s.DefaultUserName(), err)
		}
		return nil
	}
	return s.jobDirError(nil, err)
}

// RemoveEmptyJobDir removes the directory of a trial task, and the link to the directory.
func (s Site) RemoveEmptyJobDir(a *pb.Assignment) {
	if s.SharedDir == "" {
		return
	}
	user, _ := s.fileCredential(a)
	for _, parent := range []string{s.SharedDir, s.jobsDir()} {
		_ = taskfs.AsUserOrAgent(user, func() error { return os.Remove(filepath.Join(parent, jobDirName(a))) })
	}
}

// RecordEarlierJobDirs adds entries to taskfs.JobsDirName for the jobs of tasks that an agent of an
// earlier release has started, so that their directories stay hidden from other jobs.
func (s Site) RecordEarlierJobDirs(taskIDs []string) {
	for _, id := range taskIDs {
		end := strings.LastIndex(id, ".e")
		if end <= 0 {
			continue
		}
		name := id[:end]
		if _, err := lstatDir(filepath.Join(s.SharedDir, name)); err == nil {
			_ = os.Symlink("../"+name, filepath.Join(s.jobsDir(), name)) // another node may have been first
		}
	}
}
