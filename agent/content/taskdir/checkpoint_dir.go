package taskdir

import (
	"errors"
	"os"
	"path/filepath"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
)

// CheckpointDir is the directory in which a task saves checkpoints.
type CheckpointDir struct {
	Root *taskfs.Dir // the task's working directory
	Path string      // relative to Root
}

// LocateCheckpointDir returns the task's checkpoint directory as a base (the task's home or working
// directory) and a relative path. Both are empty if another task prepares the directory, or if the
// path is invalid, which the saver reports.
func (t Task) LocateCheckpointDir() (dir, rel string) {
	a := t.Assignment
	dir, name := exec.HomeDir(t.dir()), a.GetCheckpoint().GetPath()
	switch {
	case taskenv.UsesPrivateCheckpointDir(a):
		name = exec.DefaultCheckpointDir(t.dir())
	case a.GetRole().GetWorkdir() == "" || taskenv.RunsInContainer(a):
	case a.GetTask().GetLocalRank() > 0 && !RecordsTree(a):
		// local rank 0 prepares the directory that the node's ranks share
		return "", ""
	default:
		dir = t.Site.Workdir(a)
	}
	rel, err := taskenv.RelPathWithin(dir, name)
	if err != nil {
		return "", ""
	}
	return dir, rel
}

// OpenCheckpointDir opens the task's checkpoint directory. It returns nil if another task prepares
// the directory or its base does not exist.
func (t Task) OpenCheckpointDir() (*CheckpointDir, error) {
	a := t.Assignment
	dir, rel := t.LocateCheckpointDir()
	if dir == "" {
		return nil, nil
	}
	id := a.GetTask().GetId()
	private := exec.HomeDir(t.Site.TaskDir(id))
	// Inherited processes already have the directory, or may have replaced it with a symlink.
	create := dir == private && !t.Site.HasInheritedProcesses(id)
	if memoryDir, _ := t.MemoryDirAndLink(); memoryDir != "" {
		private, dir, rel = filepath.Join(memoryDir, checkpoint.SavesDirName), memoryDir, checkpoint.SavesDirName
	}
	if create { // only the agent can write to the parent of private
		if err := os.MkdirAll(private, 0o700); err != nil {
			return nil, err
		}
		if err := t.Site.ChownToTaskUser(a, []string{private}); err != nil {
			return nil, err
		}
	}
	root, err := t.Open(dir)
	if err != nil {
		return nil, nil // starting the task or the saver will report the error
	}
	if create {
		if err := root.MkdirAll(rel, 0o700); err != nil {
			return nil, errors.Join(err, root.Close())
		}
	}
	return &CheckpointDir{Root: root, Path: rel}, nil
}

// IsLastingDir reports whether the checkpoint directory is in a workdir, which outlives the task
// and which other tasks may use.
func (t Task) IsLastingDir(d *CheckpointDir) bool {
	return d.Root.Name() != exec.HomeDir(t.dir()) && !t.Memory.ContainsPath(d.Root.Name())
}
