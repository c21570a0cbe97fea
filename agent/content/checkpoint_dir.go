package content

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// This file prepares the checkpoint directory of a task that resumes from a single entry, so that a
// framework that searches the directory for the latest checkpoint finds the right one.

// checkpointDir is the directory in which a task saves checkpoints.
type checkpointDir struct {
	root *taskfs.Dir // the task's working directory
	dir  string      // path relative to root
}

// prepareCheckpointDir installs the resume checkpoint in the task's checkpoint directory if a known
// framework wrote it. It also moves aside partial checkpoints of earlier attempts. It does nothing
// for a spare, because the directory's content belongs to the running gang.
func (mgr *Manager) prepareCheckpointDir(ctx context.Context, a *pb.Assignment) {
	task, name := a.GetTask(), a.GetResume().GetCheckpoint().GetName()
	if a.GetCheckpoint() == nil || a.GetSpareOf() != "" || task.GetEpoch() < 2 && name == "" {
		return
	}
	err := mgr.placeResumeCheckpoint(ctx, a, name)
	if err != nil && ctx.Err() == nil {
		mgr.reportRejected(taskKey(a), name,
			"cannot restore the checkpoint into the checkpoint directory, so a framework that looks there will not find it: "+err.Error())
	}
	// So that the installed files are not detected as a new checkpoint.
	mgr.site.MarkPrepared(task.GetId())
}

func (mgr *Manager) placeResumeCheckpoint(ctx context.Context, a *pb.Assignment, name string) error {
	d, err := mgr.openCheckpointDir(a)
	if d == nil || err != nil {
		return err
	}
	defer d.root.Close()
	if since := mgr.partialWritesSince(a); !since.IsZero() {
		err = errors.Join(d.moveIncompleteAside(d.dir, name, since), d.moveIncompleteAside(path.Join(d.dir, accelerateDirName), name, since))
	}
	if name == "" {
		return err
	}
	from, openErr := mgr.filesOf(a).open(mgr.resumeDir(a))
	if openErr != nil {
		return errors.Join(err, openErr)
	}
	defer from.Close()
	if staged, scanErr := checkpoint.ScanDir(from, ".", nil); scanErr != nil || len(staged) != 1 || !staged[0].Complete {
		// Not a framework checkpoint; the task finds it through its environment.
		return errors.Join(err, scanErr)
	}
	return errors.Join(err, d.installCheckpoint(ctx, from, name))
}

// locateCheckpointDir returns the task's checkpoint directory as a base (the task's home or working
// directory) and a relative path. Both are empty if another task prepares the directory, or if the
// path is invalid, which the CheckpointSaver reports.
func (mgr *Manager) locateCheckpointDir(a *pb.Assignment) (dir, rel string) {
	dir, name := exec.HomeDir(mgr.site.TaskDir(a.GetTask().GetId())), a.GetCheckpoint().GetPath()
	switch {
	case taskenv.UsesPrivateCheckpointDir(a):
		name = exec.DefaultCheckpointDir(mgr.site.TaskDir(a.GetTask().GetId()))
	case a.GetRole().GetWorkdir() == "" || taskenv.RunsInContainer(a):
	case a.GetTask().GetLocalRank() > 0 && !recordsTree(a):
		// local rank 0 prepares the directory that the node's ranks share
		return "", ""
	default:
		dir = mgr.site.Workdir(a)
	}
	rel, err := taskenv.RelPathWithin(dir, name)
	if err != nil {
		return "", ""
	}
	return dir, rel
}

// openCheckpointDir opens the task's checkpoint directory. It returns nil if another task prepares
// the directory or its base does not exist.
func (mgr *Manager) openCheckpointDir(a *pb.Assignment) (*checkpointDir, error) {
	dir, rel := mgr.locateCheckpointDir(a)
	if dir == "" {
		return nil, nil
	}
	id := a.GetTask().GetId()
	private := exec.HomeDir(mgr.site.TaskDir(id))
	// Inherited processes already have the directory, or may have replaced it with a symlink.
	create := dir == private && !mgr.site.HasInheritedProcesses(id)
	if memoryDir, _ := mgr.memoryDirAndLink(a); memoryDir != "" {
		private, dir, rel = filepath.Join(memoryDir, checkpoint.SavesDirName), memoryDir, checkpoint.SavesDirName
	}
	if create { // only the agent can write to the parent of private
		if err := os.MkdirAll(private, 0o700); err != nil {
			return nil, err
		}
		if err := mgr.site.ChownToTaskUser(a, []string{private}); err != nil {
			return nil, err
		}
	}
	root, err := mgr.filesOf(a).open(dir)
	if err != nil {
		return nil, nil // starting the task or the saver will report the error
	}
	if create {
		if err := root.MkdirAll(rel, 0o700); err != nil {
			return nil, errors.Join(err, root.Close())
		}
	}
	return &checkpointDir{root: root, dir: rel}, nil
}

// partialWritesSince returns the time from which earlier attempts may have written partial
// checkpoints. That is when the resume checkpoint was saved, or else when this node prepared the
// previous attempt. It returns the zero time if neither applies.
func (mgr *Manager) partialWritesSince(a *pb.Assignment) (since time.Time) {
	task := a.GetTask()
	if task.GetEpoch() < 2 {
		return since
	}
	if c := a.GetResume().GetCheckpoint(); c.GetJobId() == task.GetJobId() && c.GetEpoch() > 0 {
		return time.UnixMilli(c.GetSavedMs())
	}
	earlier, _ := filepath.Glob(mgr.site.TaskDir(fmt.Sprintf("%s.e%d.r*", task.GetJobId(), task.GetEpoch()-1)))
	for _, dir := range earlier {
		end, err := exec.ReadExit(dir)
		if err != nil || end == nil || end.StartedMS == 0 {
			continue
		}
		// The shim records StartedMS after the process has started, so the task can write earlier.
		for _, at := range []time.Time{time.UnixMilli(end.StartedMS), mgr.site.PreparedAt(filepath.Base(dir))} {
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

// accelerateDirName is the directory for Accelerate's numbered checkpoints. Accelerate treats every
// entry in it as a checkpoint.
const accelerateDirName = "checkpoints"

// incompleteSuffix marks a partial checkpoint. Such entries are kept for inspection until the next
// attempt starts.
const incompleteSuffix = ".incomplete"

// moveIncompleteAside renames the partial checkpoints in dir, so that a framework does not resume
// from them.
func (d *checkpointDir) moveIncompleteAside(dir, keep string, since time.Time) error {
	entries, err := checkpoint.ScanDir(d.root, dir, nil)
	if err != nil || len(entries) == 0 {
		return err
	}
	asideDir := dir
	if path.Base(dir) == accelerateDirName {
		asideDir = path.Dir(dir)
	}
	for _, s := range entries {
		if strings.HasPrefix(s.Name, ".") && strings.HasSuffix(s.Name, incompleteSuffix) && checkpoint.IsCheckpointName(s.Name) {
			// Moved aside by an earlier attempt.
			if err := d.root.RemoveAll(path.Join(dir, s.Name)); err != nil {
				return err
			}
		}
		if s.Name == keep && s.IncompleteReason == "" && !s.Overwriting || !isWrittenSince(s, since, keep) || !checkpoint.IsPartiallyWritten(s) {
			continue
		}
		to := path.Join(asideDir, "."+s.Name+incompleteSuffix)
		if err := d.root.RemoveAll(to); err != nil {
			return err
		}
		if err := d.root.Rename(path.Join(dir, s.Name), to); err != nil {
			return fmt.Errorf("cannot move the incomplete checkpoint %s aside: %w", s.Name, err)
		}
	}
	return nil
}

// installCheckpoint copies a staged checkpoint into the directory, unless an earlier attempt on
// this node left it there. It also adds the symlink under which the framework looks for the
// checkpoint.
func (d *checkpointDir) installCheckpoint(ctx context.Context, from *taskfs.Dir, name string) error {
	dir, link, target := d.dir, "", name
	switch {
	case strings.HasPrefix(name, "checkpoint_") && path.Base(dir) != accelerateDirName:
		// either Accelerate or the script may have chosen the directory name
		dir, link, target = path.Join(dir, accelerateDirName), name, path.Join(accelerateDirName, name)
	case strings.HasSuffix(name, ".ckpt") && !strings.HasPrefix(name, "last"):
		// for Lightning's ckpt_path="last"
		link = "last.ckpt"
	}
	if isMissing(d.root, path.Join(dir, name)) && isMissing(d.root, path.Join(d.dir, name)) {
		if err := d.copyInAtomically(ctx, from, name, dir); err != nil {
			return err
		}
	} else if dir != d.dir {
		return nil // the checkpoint is still where the script saved it
	}
	if link == "" {
		return nil
	}
	at := path.Join(d.dir, link)
	if info, err := d.root.Lstat(at); err == nil && info.Mode()&fs.ModeSymlink == 0 {
		return nil // keep a file that the framework wrote
	}
	if err := d.root.RemoveAll(at); err != nil {
		return err
	}
	return d.root.Symlink(target, at)
}

// copyInAtomically copies a staged checkpoint into dir under a temporary name and then renames it.
func (d *checkpointDir) copyInAtomically(ctx context.Context, from *taskfs.Dir, name, dir string) error {
	if err := d.root.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	tmpPath := path.Join(dir, "."+name+incompleteSuffix)
	if err := d.root.RemoveAll(tmpPath); err != nil {
		return err
	}
	err := d.copyTree(ctx, from, name, tmpPath)
	if err == nil {
		err = d.root.Rename(tmpPath, path.Join(dir, name))
	}
	if err != nil {
		return errors.Join(err, d.root.RemoveAll(tmpPath))
	}
	return nil
}

// copyTree copies a staged file or directory.
func (d *checkpointDir) copyTree(ctx context.Context, from *taskfs.Dir, name, to string) error {
	info, err := from.Lstat(name)
	if err = errors.Join(err, ctx.Err()); err != nil {
		return err
	}
	if info.IsDir() {
		children, err := chunk.ReadDirNames(from, name, -1)
		if err == nil {
			err = d.root.MkdirAll(to, 0o755)
		}
		for i := 0; i < len(children) && err == nil; i++ {
			err = d.copyTree(ctx, from, path.Join(name, children[i]), path.Join(to, children[i]))
		}
		return err
	}
	// In the tmpfs, hard-link the files of a directory to save memory. A single-file checkpoint is
	// copied, because a framework may write through the symlink to it.
	if path.Dir(name) != "." && from.Name() == filepath.Join(d.root.Name(), resumeDirName) {
		return d.root.Link(path.Join(resumeDirName, name), to)
	}
	return copyFile(from, name, d.root, to, 0o644)
}
