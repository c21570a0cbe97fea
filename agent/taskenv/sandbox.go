package taskenv

import (
	"fmt"
	"path/filepath"
	"slices"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// configureSandbox sets the directories that the task's sandbox hides, and the directories that the
// task shares with the attempt's other tasks on the node. Docker and Podman isolate their containers
// themselves.
func (s Site) configureSandbox(a *pb.Assignment, localWorld int, spec *exec.Spec) error {
	if err := s.checkCanIsolate(a, spec); err != nil || spec.UsesContainerRuntime() {
		return err
	}
	if spec.Imported == nil {
		if err := s.hideOtherTasks(a, spec); err != nil {
			return err
		}
	}
	// Parked processes and spares meet the tasks of later attempts.
	spec.HasLocalPeers = s.Attempts != nil && (localWorld > 1 || s.CanParkProcesses(a))
	isolated := a.GetIsolatedQueue() != ""
	if !spec.HasLocalPeers && !isolated {
		return nil
	}
	if err := s.joinAttemptDir(a, spec); err != nil {
		return fmt.Errorf("create the attempt's temporary directory: %w", err)
	}
	if isolated {
		s.isolateQueue(a, spec)
	} else if spec.Imported == nil {
		return nil
	}
	if err := s.createSharedMemDir(spec); err != nil {
		return fmt.Errorf("create the attempt's private /dev/shm: %w", err)
	}
	return nil
}

func (s Site) hideOtherTasks(a *pb.Assignment, spec *exec.Spec) error {
	spec.OtherHiddenDirs = slices.Clip(s.TmpfsDirs)
	if s.Caches != nil && !isBelow(s.HiddenDir, s.Caches.Dir) {
		spec.OtherHiddenDirs = append(spec.OtherHiddenDirs, s.Caches.Dir)
	}
	if omitted := s.omittedMount(a); omitted != "" && s.hidesJobDirs(a) {
		spec.DetachedMount = omitted
	} else if s.hidesJobDirs(a) {
		dirs, err := s.otherJobDirs(a)
		if err != nil {
			return fmt.Errorf("list the shared directory: %w", err)
		}
		spec.OtherHiddenDirs = append(spec.OtherHiddenDirs, s.jobsDir())
		for _, name := range dirs.topLevel {
			spec.OtherHiddenDirs = append(spec.OtherHiddenDirs, filepath.Join(s.SharedDir, name))
		}
		spec.VisiblePaths = append(spec.VisiblePaths, s.SharedDir) // it may be in an isolated queue's /tmp
		for _, name := range dirs.published {
			spec.VisiblePaths = append(spec.VisiblePaths, filepath.Join(s.jobsDir(), name))
		}
	}
	return nil
}

// isBelow reports whether path is inside dir. Both paths must be absolute.
func isBelow(dir, path string) bool {
	_, err := RelPathWithin(dir, path)
	return err == nil
}
