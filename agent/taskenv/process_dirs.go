package taskenv

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// processDirLink is the symlink from a task's record directory to its process directory.
//
// Processes that can be parked have a separate directory for their shim files, home and socket, so
// that their paths stay valid across attempts. The record directory holds only the task's log, its
// exit record and this link. The link is transferred by a rename, so exactly one task owns the
// processes at any time.

const processDirLink = "processes"

// ProcessDirIndex caches the targets of the tasks' processDirLink symlinks. It is safe for
// concurrent use.
type ProcessDirIndex struct{ names sync.Map } // process directory names, by task ID

func (i *ProcessDirIndex) dirNameForTask(id string) string {
	if i != nil {
		if name, kept := i.names.Load(id); kept {
			return name.(string)
		}
	}
	return id
}

// CanParkProcesses reports whether the task's processes can outlive it. Processes in a container
// cannot, because they would not see a later task's resume checkpoint.
func (s Site) CanParkProcesses(a *pb.Assignment) bool {
	return s.ProcessDirs != nil && a.GetKeep() && !RunsInContainer(a)
}

// RecordDir returns the directory that holds the task's log and exit record.
func (s Site) RecordDir(id string) string { return filepath.Join(s.TasksDir, id) }

// HasInheritedProcesses reports whether the task's processes were started for a different task.
func (s Site) HasInheritedProcesses(id string) bool {
	name := s.ProcessDirs.dirNameForTask(id)
	return name != id && name != id+exec.ReusedDirSuffix
}

// linkSeparateProcessDir links a separate process directory for a new task that can be parked, and
// returns the task's record directory. It returns "" for any other task.
func (s Site) linkSeparateProcessDir(a *pb.Assignment) (record string, err error) {
	if !s.CanParkProcesses(a) {
		return "", nil
	}
	id := a.GetTask().GetId()
	if err = os.MkdirAll(s.RecordDir(id), 0o711); err == nil {
		err = os.Symlink(filepath.Join("..", id+exec.ReusedDirSuffix), filepath.Join(s.RecordDir(id), processDirLink))
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return "", fmt.Errorf("cannot create the task's directory: %w", err)
	}
	s.ProcessDirs.names.Store(id, id+exec.ReusedDirSuffix)
	return s.RecordDir(id), nil
}

// RestoreProcessDir loads the process directory link of a task from a previous agent process.
func (s Site) RestoreProcessDir(a *pb.Assignment) {
	if !s.CanParkProcesses(a) {
		return
	}
	if name := s.LinkedProcessDir(a.GetTask().GetId()); name != "" {
		s.ProcessDirs.names.Store(a.GetTask().GetId(), name)
	}
}

// LinkedProcessDir returns the name of the task's separate process directory, or "" if the task has
// no such directory.
func (s Site) LinkedProcessDir(id string) string {
	target, err := os.Readlink(filepath.Join(s.RecordDir(id), processDirLink))
	if err != nil {
		return ""
	}
	return filepath.Base(target)
}

// TransferProcessDir transfers the process directory from one task to another.
func (s Site) TransferProcessDir(from, to string) error {
	err := os.MkdirAll(s.RecordDir(to), 0o711)
	if err == nil {
		err = os.Rename(filepath.Join(s.RecordDir(from), processDirLink), filepath.Join(s.RecordDir(to), processDirLink))
	}
	if err != nil {
		return fmt.Errorf("cannot reuse the processes of task %s: %w", from, err)
	}
	s.ProcessDirs.names.Store(to, s.ProcessDirs.dirNameForTask(from))
	s.ProcessDirs.names.Delete(from)
	return nil
}

// DetachProcessDir removes a finished task from the index and returns the name of its separate
// process directory, or "" if it has none.
func (s Site) DetachProcessDir(id string) string {
	name := s.ProcessDirs.dirNameForTask(id)
	if name == id {
		return ""
	}
	s.ProcessDirs.names.Delete(id)
	return name
}

// PrepareInherited is like Prepare for a task that inherited processes. It replaces the attempt key
// and returns a spec with the per-attempt environment variables. It does not write to directories
// that the processes own, because they may have placed symlinks there.
func (s Site) PrepareInherited(a *pb.Assignment, localWorld int) (exec.Spec, error) {
	key, err := s.writeAttemptKey(a)
	if err != nil {
		return exec.Spec{}, err
	}
	env := slices.DeleteFunc(s.buildEnv(a, localWorld), func(v string) bool { return !isPerAttemptEnvVar(v) })
	return exec.Spec{Env: env, OwnedPaths: []string{key}}, nil
}

// perAttemptEnvPrefixes are the prefixes of the environment variables that change between attempts.
var perAttemptEnvPrefixes = []string{"LLMOS_", "RANK=", "WORLD_SIZE=", "NODE_RANK=", "MASTER_ADDR=", "MASTER_PORT=", "PET_", "GROUP_", "ROLE_", "TORCHELASTIC_",
	"TF_CONFIG=", "JAX_COORDINATOR_ADDRESS=", "JAX_NUM_PROCESSES=", "JAX_PROCESS_ID="}

func isPerAttemptEnvVar(variable string) bool {
	return slices.ContainsFunc(perAttemptEnvPrefixes, func(word string) bool { return strings.HasPrefix(variable, word) })
}

// ChownToTaskUser makes the task's user the owner of paths. For inherited processes, it replaces
// the step that the shim performs before a normal start.
func (s Site) ChownToTaskUser(a *pb.Assignment, paths []string) error {
	uid, gid, err := s.OwnerIDs(a)
	for _, path := range paths {
		if err == nil && uid >= 0 {
			err = os.Lchown(path, uid, gid)
		}
	}
	return err
}
