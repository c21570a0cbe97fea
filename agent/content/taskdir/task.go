package taskdir

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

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
// and write of a path that the job names, or that the task can replace, goes through the result. A
// directory with on-demand files is mounted first, or Open fails.
func (t Task) Open(dir string) (*taskfs.Dir, error) {
	site, a := t.Site, t.Assignment
	if filepath.Dir(dir) == t.dir() {
		if err := t.Mount().Ensure(); err != nil {
			return nil, err
		}
	}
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

// CopyFile copies a regular file to a new file.
func CopyFile(from *taskfs.Dir, name string, to *taskfs.Dir, toName string, perm fs.FileMode) error {
	in, err := from.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // O_NONBLOCK in case name is a named pipe
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := to.OpenFile(toName, os.O_WRONLY|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return err
	}
	if info, statErr := in.Stat(); statErr == nil && info.Sys().(*syscall.Stat_t).Blocks*512 < info.Size() { // the file has holes
		err = chunk.MirrorFile(context.Background(), out, in, info.Size())
	} else {
		_, err = io.Copy(out, in) // uses reflinks if the file system supports them
	}
	if err == nil {
		err = to.SetPermissions(out, perm) // the umask has applied to the new file
	}
	return errors.Join(err, out.Close())
}
