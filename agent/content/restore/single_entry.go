package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file prepares the checkpoint directory of a task that resumes from a single entry, so that a
// framework that searches the directory for the latest checkpoint finds the right one.

// stageResumeEntry stages a checkpoint that is a single file or directory, and returns its path.
func (rs *Restorer) stageResumeEntry(ctx context.Context, a *pb.Assignment, part *content.Part) (path string, err error) {
	uid, gid, err := rs.manager.Site().OwnerIDs(a)
	if err != nil {
		return "", err
	}
	memoryDir := rs.manager.Task(a).MemoryDir()
	err = part.Use(ctx, nil, func(store *checkpoint.Store) error {
		m, err := store.Manifest(part.Digest())
		if err != nil {
			return err
		}
		inTmpfs := store.InMemory && memoryDir != ""
		o := dirtree.StageOptions{UID: uid, GID: gid, Access: stagingAccess(store, inTmpfs), RequestedAt: time.Now()}
		base := memoryDir
		if !inTmpfs {
			base = rs.manager.Site().TaskDir(a.GetTask().GetId())
			o.Share = content.ShareReadOnlyFiles(m, taskdir.RestoreScope(a), uid, gid)
		}
		path, err = dirtree.Stage(ctx, store.Store, part.Digest(), filepath.Join(base, taskdir.ResumeDirName), o)
		return err
	})
	return path, err
}

// prepareCheckpointDir installs the resume checkpoint in the task's checkpoint directory if a known
// framework wrote it. It also moves aside partial checkpoints of earlier attempts. It does nothing
// for a spare, because the directory's content belongs to the running gang.
func (rs *Restorer) prepareCheckpointDir(ctx context.Context, a *pb.Assignment) {
	task, name := a.GetTask(), a.GetResume().GetCheckpoint().GetName()
	if a.GetCheckpoint() == nil || a.GetSpareOf() != "" || task.GetEpoch() < 2 && name == "" {
		return
	}
	err := rs.placeResumeCheckpoint(ctx, a, name)
	if err != nil && ctx.Err() == nil {
		rs.manager.ReportRejected(taskdir.Key(a), name,
			"cannot restore the checkpoint into the checkpoint directory, so a framework that looks there will not find it: "+err.Error())
	}
	// So that the installed files are not detected as a new checkpoint.
	rs.manager.Site().MarkPrepared(task.GetId())
}

func (rs *Restorer) placeResumeCheckpoint(ctx context.Context, a *pb.Assignment, name string) error {
	d, err := rs.manager.Task(a).OpenCheckpointDir()
	if d == nil || err != nil {
		return err
	}
	defer d.Root.Close()
	if since := rs.partialWritesSince(a); !since.IsZero() {
		err = errors.Join(moveIncompleteAside(d, d.Path, name, since), moveIncompleteAside(d, path.Join(d.Path, taskdir.AccelerateDirName), name, since))
	}
	if name == "" {
		return err
	}
	from, openErr := rs.manager.Task(a).Open(rs.manager.Task(a).ResumeDir())
	if openErr != nil {
		return errors.Join(err, openErr)
	}
	defer from.Close()
	if staged, scanErr := checkpoint.ScanDir(from, ".", nil); scanErr != nil || len(staged) != 1 || !staged[0].Complete {
		// Not a framework checkpoint; the task finds it through its environment.
		return errors.Join(err, scanErr)
	}
	return errors.Join(err, installCheckpoint(ctx, d, from, name))
}

// partialWritesSince returns the time from which earlier attempts may have written partial
// checkpoints. That is when the resume checkpoint was saved, or else when this node prepared the
// previous attempt. It returns the zero time if neither applies.
func (rs *Restorer) partialWritesSince(a *pb.Assignment) (since time.Time) {
	task := a.GetTask()
	if task.GetEpoch() < 2 {
		return since
	}
	if c := a.GetResume().GetCheckpoint(); c.GetJobId() == task.GetJobId() && c.GetEpoch() > 0 {
		return time.UnixMilli(c.GetSavedMs())
	}
	earlier, _ := filepath.Glob(rs.manager.Site().TaskDir(fmt.Sprintf("%s.e%d.r*", task.GetJobId(), task.GetEpoch()-1)))
	for _, dir := range earlier {
		end, err := exec.ReadExit(dir)
		if err != nil || end == nil || end.StartedMS == 0 {
			continue
		}
		// The shim records StartedMS after the process has started, so the task can write earlier.
		for _, at := range []time.Time{time.UnixMilli(end.StartedMS), rs.manager.Site().PreparedAt(filepath.Base(dir))} {
			if !at.IsZero() && (since.IsZero() || at.Before(since)) {
				since = at
			}
		}
	}
	return since
}

// isWrittenSince reports whether an entry was written at or after since, and after the resume
// checkpoint. File times can be as coarse as one second, so consecutive saves can have the same
// time. The steps in the names then decide the order.
func isWrittenSince(e checkpoint.Entry, since time.Time, resumeName string) bool {
	if order := cmp.Compare(e.LastChange().UnixMilli(), since.UnixMilli()); order != 0 {
		return order > 0
	}
	noStep := time.Unix(-1, 0) // makes StepFromName return -1 for a name without a step
	step := checkpoint.StepFromName(e.Name, noStep)
	return e.Name != resumeName && (step < 0 || step >= checkpoint.StepFromName(resumeName, noStep))
}

// incompleteSuffix marks a partial checkpoint. Such entries are kept for inspection until the next
// attempt starts.
const incompleteSuffix = ".incomplete"

// moveIncompleteAside renames the partial checkpoints in dir, so that a framework does not resume
// from them.
func moveIncompleteAside(d *taskdir.CheckpointDir, dir, keep string, since time.Time) error {
	entries, err := checkpoint.ScanDir(d.Root, dir, nil)
	if err != nil || len(entries) == 0 {
		return err
	}
	asideDir := dir
	if path.Base(dir) == taskdir.AccelerateDirName {
		asideDir = path.Dir(dir)
	}
	for _, s := range entries {
		if strings.HasPrefix(s.Name, ".") && strings.HasSuffix(s.Name, incompleteSuffix) && checkpoint.IsCheckpointName(s.Name) {
			// Moved aside by an earlier attempt.
			if err := d.Root.RemoveAll(path.Join(dir, s.Name)); err != nil {
				return err
			}
		}
		if s.Name == keep && s.IncompleteReason == "" && !s.Overwriting || !isWrittenSince(s, since, keep) || !checkpoint.IsPartiallyWritten(s) {
			continue
		}
		to := path.Join(asideDir, "."+s.Name+incompleteSuffix)
		if err := d.Root.RemoveAll(to); err != nil {
			return err
		}
		if err := d.Root.Rename(path.Join(dir, s.Name), to); err != nil {
			return fmt.Errorf("cannot move the incomplete checkpoint %s aside: %w", s.Name, err)
		}
	}
	return nil
}

// installCheckpoint copies a staged checkpoint into the directory, unless an earlier attempt on
// this node left it there. It also adds the symlink under which the framework looks for the
// checkpoint.
func installCheckpoint(ctx context.Context, d *taskdir.CheckpointDir, from *taskfs.Dir, name string) error {
	dir, link, target := d.Path, "", name
	switch {
	case strings.HasPrefix(name, "checkpoint_") && path.Base(dir) != taskdir.AccelerateDirName:
		// either Accelerate or the script may have chosen the directory name
		dir, link, target = path.Join(dir, taskdir.AccelerateDirName), name, path.Join(taskdir.AccelerateDirName, name)
	case strings.HasSuffix(name, ".ckpt") && !strings.HasPrefix(name, "last"):
		// for Lightning's ckpt_path="last"
		link = "last.ckpt"
	}
	if taskdir.IsMissing(d.Root, path.Join(dir, name)) && taskdir.IsMissing(d.Root, path.Join(d.Path, name)) {
		if err := copyInAtomically(ctx, d, from, name, dir); err != nil {
			return err
		}
	} else if dir != d.Path {
		return nil // the checkpoint is still where the script saved it
	}
	if link == "" {
		return nil
	}
	at := path.Join(d.Path, link)
	if info, err := d.Root.Lstat(at); err == nil && info.Mode()&fs.ModeSymlink == 0 {
		return nil // keep a file that the framework wrote
	}
	if err := d.Root.RemoveAll(at); err != nil {
		return err
	}
	return d.Root.Symlink(target, at)
}

// copyInAtomically copies a staged checkpoint into dir under a temporary name and then renames it.
func copyInAtomically(ctx context.Context, d *taskdir.CheckpointDir, from *taskfs.Dir, name, dir string) error {
	if err := d.Root.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	tmpPath := path.Join(dir, "."+name+incompleteSuffix)
	if err := d.Root.RemoveAll(tmpPath); err != nil {
		return err
	}
	err := copyTree(ctx, d, from, name, tmpPath)
	if err == nil {
		err = d.Root.Rename(tmpPath, path.Join(dir, name))
	}
	if err != nil {
		return errors.Join(err, d.Root.RemoveAll(tmpPath))
	}
	return nil
}

// copyTree copies a staged file or directory.
func copyTree(ctx context.Context, d *taskdir.CheckpointDir, from *taskfs.Dir, name, to string) error {
	info, err := from.Lstat(name)
	if err = errors.Join(err, ctx.Err()); err != nil {
		return err
	}
	if target, err := from.Readlink(name); err == nil {
		return d.Root.Symlink(target, to)
	}
	if info.IsDir() {
		children, err := chunk.ReadDirNames(from, name, -1)
		if err == nil {
			err = d.Root.MkdirAll(to, 0o755)
		}
		for i := 0; i < len(children) && err == nil; i++ {
			err = copyTree(ctx, d, from, path.Join(name, children[i]), path.Join(to, children[i]))
		}
		return err
	}
	// In the tmpfs, hard-link the files of a directory to save memory. A single-file checkpoint is
	// copied, because a framework may write through the symlink to it.
	if path.Dir(name) != "." && from.Name() == filepath.Join(d.Root.Name(), taskdir.ResumeDirName) {
		return d.Root.Link(path.Join(taskdir.ResumeDirName, name), to)
	}
	return taskdir.CopyFile(from, name, d.Root, to, info.Mode().Perm()|0o200)
}
