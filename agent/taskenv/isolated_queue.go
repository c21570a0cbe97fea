package taskenv

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/exec/cgroup"
	pb "llmos/proto/llmos/v1"
)

// sharedMemLink is the symlink from an attempt directory to the directory that contains the
// attempt's private /dev/shm. Only root can enter that directory.
const sharedMemLink = "shm"

// checkCanIsolate returns an error if the task's queue is isolated and this node cannot enforce
// that.
func (s Site) checkCanIsolate(a *pb.Assignment, spec *exec.Spec) error {
	switch queue := a.GetIsolatedQueue(); {
	case queue == "":
	case spec.UsesContainerRuntime():
		return fmt.Errorf("queue %s is isolated, and llmos cannot isolate Docker or Podman containers; run the image with Apptainer, or use another queue", queue)
	case s.Attempts == nil || s.Node == nil || !s.Node().GetIsolatesQueues():
		return fmt.Errorf("queue %s is isolated, which requires an agent that runs as root on Linux 5.8 or later with cgroup v2; on the node, run: llmos agent --check", queue)
	}
	return nil
}

// isolateQueue configures a task of an isolated queue.
func (s Site) isolateQueue(a *pb.Assignment, spec *exec.Spec) {
	sum := sha256.Sum256([]byte(a.GetIsolatedQueue()))
	spec.Isolation.Tag = cgroup.QueueTag(binary.BigEndian.Uint64(sum[:]) | 1)
	spec.VisiblePaths = append(spec.VisiblePaths, s.Executable, s.ShortLinkDir) // either may be in /tmp
}

// createSharedMemDir gives the task's attempt its own /dev/shm. The task must have joined its attempt directory.
func (s Site) createSharedMemDir(spec *exec.Spec) error {
	if spec.AttemptDir == "" {
		return nil // the task's user does not exist, which the shim reports
	}
	s.Attempts.mu.Lock()
	defer s.Attempts.mu.Unlock()
	parent := sharedMemParent(spec.AttemptDir)
	if parent == "" {
		var err error
		if parent, err = os.MkdirTemp("/dev/shm", "llmos-attempt-"); err != nil {
			return err
		}
		link := filepath.Join(spec.AttemptDir, sharedMemLink)
		_ = os.Remove(link) // may be left over from before a reboot
		if err := os.Symlink(parent, link); err != nil {
			_ = os.Remove(parent)
			return err
		}
	}
	spec.Isolation.SharedMemDir = filepath.Join(parent, "shm")
	if err := os.MkdirAll(spec.Isolation.SharedMemDir, 0o700); err != nil {
		return err
	}
	return os.Chmod(spec.Isolation.SharedMemDir, fs.ModeSticky|0o777)
}

// sharedMemParent returns the target of an attempt directory's sharedMemLink, or "" if there is
// none. After a reboot, any user could have created the target.
func sharedMemParent(attemptDir string) string {
	parent, err := os.Readlink(filepath.Join(attemptDir, sharedMemLink))
	var st unix.Stat_t
	if err != nil || unix.Lstat(parent, &st) != nil || int(st.Uid) != os.Geteuid() || st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return ""
	}
	return parent
}
