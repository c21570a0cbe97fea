package taskdir

import (
	"errors"
	"io/fs"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// AccelerateDirName is the directory for Accelerate's numbered checkpoints. Accelerate treats every
// entry in it as a checkpoint.
const AccelerateDirName = "checkpoints"

// Task locates and opens the directories of one task.
type Task struct {
	Site       taskenv.Site
	Memory     *checkpoint.MemoryTier
	Assignment *pb.Assignment
	// ViewFiles, if not nil, wraps each directory that a tracker reads.
	ViewFiles func(chunk.Root) chunk.Root
}

func (t Task) id() string { return t.Assignment.GetTask().GetId() }

func (t Task) dir() string { return t.Site.TaskDir(t.id()) }

// Open opens the task's working, home, tmpfs or resume directory with the task's rights. Every read
// and write of a path that the job names, or that the task can replace, goes through the result.
func (t Task) Open(dir string) (*taskfs.Dir, error) {
	site, a := t.Site, t.Assignment
	memoryDir := t.MemoryDir()
	access, err := site.FileAccess(a, memoryDir)
	if err != nil {
		return nil, err
	}
	if rel, err := taskenv.RelPathWithin(memoryDir, dir); err == nil && memoryDir != "" {
		return access.OpenBeneath(memoryDir, rel)
	}
	// Workdir can block on a container's mounts, so the private directory does not use it.
	if dir != exec.HomeDir(t.dir()) && dir == site.Workdir(a) {
		return site.OpenWorkdir(a, access)
	}
	return site.OpenTaskDir(a, access, dir)
}

// Mount returns the mount of the task's on-demand files. The mount may not exist.
func (t Task) Mount() ondemand.Mount { return ondemand.Mount{TaskDir: t.dir()} }

// IsMissing reports whether name does not exist under root.
func IsMissing(root *taskfs.Dir, name string) bool {
	_, err := root.Lstat(name)
	return errors.Is(err, fs.ErrNotExist)
}
