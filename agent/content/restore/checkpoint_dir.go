package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file makes a task's checkpoint directory equal to the tree from which the task resumes.

// maxConcurrentCopies limits the files that a restore writes at a time, per 16 cores.
const maxConcurrentCopies = 8

// prepareTreeDir restores the task's checkpoint directory, and records the result as the baseline of
// the task's saves. tree is nil if the task resumes from a single entry or from nothing.
func (rs *Restorer) prepareTreeDir(ctx context.Context, a *pb.Assignment, tree *stagedTree, spec *exec.Spec) error {
	task := rs.manager.Task(a)
	tracker := task.NewTracker(rs.manager.Now())
	d, err := task.OpenCheckpointDir()
	if d == nil && tree != nil {
		err = cmp.Or(err, errors.New("the task's user cannot open the working directory"))
		return restoreError(a, err)
	}
	if d == nil { // the saver or the start of the task reports the cause
		return task.SaveBaseline(tracker)
	}
	defer func() { d.Root.Close() }()
	uid, _, _ := rs.manager.Site().OwnerIDs(a) // opening the directory has checked the user
	r := treeRestore{restorer: rs, manager: rs.manager, task: task, assignment: a, dir: d, shared: taskdir.NewSharedDir(d, a, uid), uid: uid, tree: tree, isLasting: task.IsLastingDir(d)}
	restored := describeRestored(a, tree, r.isLasting)
	restore := func() error {
		if tree == nil {
			rs.prepareCheckpointDir(ctx, a)
			return nil
		}
		return r.restore(ctx, tree.merged)
	}
	if r.isLasting {
		if err = r.shared.RestoreOnce(ctx, restore); err != nil {
			r.shared.Leave(rs.manager.Now()) // no saver will do so
		}
	} else {
		err = restore()
	}
	if err != nil {
		return restoreError(a, err)
	}
	if tree != nil {
		if err := r.addOnDemandFiles(spec); err != nil {
			return err
		}
		if !r.isLasting { // an overlay changes each directory when it first looks the directory up
			r.setTimes(tree.merged)
		}
		if len(a.GetOutputParts()) > 0 || a.GetOutputMerge() != nil {
			if err := task.SaveOwnVersions(savetree.ListOwnVersions(tree.indexes, tree.manifests, a.GetTask().GetRank())); err != nil {
				return restoreError(a, err)
			}
		}
	}
	rs.manager.Site().MarkPrepared(a.GetTask().GetId())
	err = tracker.SetBaseline(task.TreeDir(d.Root, d.Path), restored)
	if errors.Is(err, checkpoint.ErrTooManyFiles) {
		rs.manager.ReportFallback(taskdir.Key(a), err.Error())
		return nil
	}
	if err != nil && restored.Keepers != nil { // the rank would never store the files that it keeps
		return restoreError(a, err)
	}
	return task.SaveBaseline(tracker) // the saver reports a directory that it cannot list
}

// addOnDemandFiles mounts the files that restore has omitted. A lasting directory has real files, so only
// the resume directory needs the mount then.
func (r *treeRestore) addOnDemandFiles(spec *exec.Spec) error {
	rs, a, d := r.restorer, r.assignment, r.dir
	if r.isLasting {
		return rs.mountOnDemandFiles(a, r.tree, nil, spec)
	}
	spec.UnchargedBytes = r.tree.sizeOf(func(f savetree.File) bool {
		return !r.tree.onDemand[f.Path] && r.tree.indexes[f.Part].Rank != a.GetTask().GetRank()
	})
	if len(r.tree.onDemand) == 0 {
		return nil
	}
	if err := rs.mountOnDemandFiles(a, r.tree, d, spec); err != nil {
		return err
	}
	mounted, err := r.task.Open(d.Root.Name())
	if err != nil {
		return restoreError(a, err)
	}
	_ = d.Root.Close()
	d.Root = mounted
	for name := range r.tree.onDemand { // a link in the job's code can hide a file of the mount
		if _, err := d.Root.Lstat(path.Join(d.Path, name)); err != nil {
			return restoreError(a, err)
		}
	}
	return nil
}

func restoreError(a *pb.Assignment, err error) error {
	if _, isExplained := errors.AsType[sourceError](err); isExplained {
		return err
	}
	source := starterror.Job
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EIO) {
		source = starterror.Node
	}
	return starterror.Wrap(source, false, fmt.Errorf("cannot restore the checkpoint into %s: %w", a.GetCheckpoint().GetPath(), err))
}

// sourceError is an error from reading a part, which already names the party at fault.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

func describeRestored(a *pb.Assignment, tree *stagedTree, isLasting bool) checkpoint.Restored {
	c := a.GetResume().GetCheckpoint()
	r := checkpoint.Restored{Entry: c.GetName(), OtherJob: c.GetEpoch() == 0, SameRanks: c.GetWorldSize() == a.GetAttempt().GetWorldSize()}
	if tree == nil {
		return r
	}
	r.Tree = tree.merged
	r.Older = tree.plan.OlderSaves()
	r.Omitted = tree.omitted
	keepers := &checkpoint.Keepers{Ranks: a.GetAttempt().GetKeeperRanks(), WorldSize: a.GetAttempt().GetWorldSize()}
	if len(keepers.Ranks) > 0 {
		r.Keepers = keepers
	}
	if !isLasting {
		r.OnDemand = tree.onDemand
	}
	for i, part := range tree.parts {
		r.Parts = append(r.Parts, tree.manifests[i])
		keepers.PartRanks = append(keepers.PartRanks, part.Checkpoint().GetRank())
		if tree.indexes[i].Rank == a.GetTask().GetRank() {
			r.Own = tree.indexes[i]
		}
	}
	return r
}

// treeRestore is one restore of a tree.
type treeRestore struct {
	restorer   *Restorer
	manager    *content.Manager
	task       taskdir.Task
	assignment *pb.Assignment
	dir        *taskdir.CheckpointDir
	shared     *taskdir.SharedDir
	uid        int
	tree       *stagedTree // nil if the task does not resume from a tree
	isLasting  bool        // see taskdir.Task.IsLastingDir
	// Another job is running in the directory, so the restore only adds files.
	addOnly bool
	// The new directories whose modes would keep the restore from filling them, parents first.
	restrictedDirs []savetree.File
	inheritedMode  fs.FileMode // the setgid bit of the checkpoint directory
}

// hardLinkGroup identifies the names of one file.
type hardLinkGroup struct {
	part, number int
	mode         fs.FileMode // another rank may have changed the mode of one name
}

func (r *treeRestore) report(reason string) {
	r.manager.ReportRejected(taskdir.Key(r.assignment), r.assignment.GetResume().GetCheckpoint().GetName(), reason)
}

func (r *treeRestore) restore(ctx context.Context, tree *savetree.Index) error {
	from, err := r.task.Open(r.task.ResumeDir())
	if err != nil {
		return err
	}
	defer from.Close()
	if err := r.dir.Root.MkdirAll(r.dir.Path, 0o755); err != nil {
		return err
	}
	if info, err := r.dir.Root.Stat(r.dir.Path); err == nil {
		r.inheritedMode = info.Mode() & fs.ModeSetgid
	}
	if r.isLasting {
		if job := r.shared.Users(r.manager.Now()).OtherJob; job != "" {
			r.addOnly = true
			r.report(fmt.Sprintf("job %s is using the same checkpoint directory, so llmos restored only the missing files; give each job its own checkpoint.path", job))
		}
	}
	if err := r.removeStale(tree); err != nil {
		return err
	}
	for _, dir := range tree.Parents {
		if err := r.makeDir(dir); err != nil {
			return err
		}
	}
	linked := map[hardLinkGroup][]savetree.File{}
	copies, ctx := errgroup.WithContext(ctx)
	copies.SetLimit(chunk.ScaleWorkers(maxConcurrentCopies))
	for i := range tree.Entries {
		e := &tree.Entries[i]
		for _, f := range e.Files {
			missing, err := r.makeRoomFor(e, f)
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return cmp.Or(copies.Wait(), err)
			}
			switch {
			case !missing, !r.isLasting && r.tree.onDemand[f.Path]:
			case f.HardLink != 0 && f.Mode.IsRegular():
				group := hardLinkGroup{f.Part, f.HardLink, f.Mode}
				linked[group] = append(linked[group], f)
			default:
				copies.Go(func() error { return r.create(ctx, from, f, checkpoint.IsImmutable(e)) })
			}
		}
	}
	for _, names := range linked {
		copies.Go(func() error { return r.createHardLinks(ctx, from, names) })
	}
	if err := copies.Wait(); err != nil {
		return err
	}
	for _, dir := range slices.Backward(r.restrictedDirs) {
		if err := r.setDirMode(dir.Path, dir.Mode); err != nil {
			return err
		}
	}
	if r.isLasting && !r.addOnly { // only one of the tasks that share the directory gets here
		r.setTimes(tree)
	}
	return nil
}

// removeStale takes the job's entries that the tree lacks out of the directory.
func (r *treeRestore) removeStale(tree *savetree.Index) error {
	a, resumed := r.assignment, r.assignment.GetResume().GetCheckpoint()
	q := checkpoint.StaleQuery{Tree: tree, OwnerUID: r.uid}
	// The restored files of a shell have new times, but no other job wrote them.
	if finished := resumed.GetTree().GetSourceFinishedMs(); finished > 0 && !taskdir.IsInteractive(a) {
		q.IdleFrom = time.UnixMilli(finished + 1).Add(checkpoint.ClockTolerance(r.dir.Root, r.dir.Path))
		q.IdleUntil = time.UnixMilli(resumed.GetRegisteredMs() + 1) // when this job was submitted
		if a.GetTask().GetEpoch() == 1 {
			q.IdleUntil = r.manager.Now().Add(time.Hour)
		}
	}
	q.OwnOnly = taskdir.MayRestoreOwnPart(a.GetCheckpoint()) && a.GetAttempt().GetWorldSize() > 1 && r.isLasting
	stale, foreign, err := checkpoint.FindStale(r.task.TreeDir(r.dir.Root, r.dir.Path), q)
	if err != nil {
		return err
	}
	if len(foreign) > 0 {
		return fmt.Errorf("the directory has later checkpoints of another job or user, from which a framework would resume: %s; move them, or use another directory",
			strings.Join(foreign[:min(len(foreign), 3)], ", "))
	}
	if r.addOnly {
		return nil
	}
	for _, name := range stale {
		if err := r.takeOut(name); err != nil {
			return err
		}
	}
	return nil
}

// takeOut moves an entry aside. In memory, where the space is needed, it deletes the entry.
func (r *treeRestore) takeOut(name string) error {
	if r.manager.Memory().ContainsPath(r.dir.Root.Name()) {
		return r.dir.Root.RemoveAll(path.Join(r.dir.Path, name))
	}
	r.manager.Log().Info("moved a checkpoint entry aside", "task", r.assignment.GetTask().GetId(), "entry", name, "to", r.shared.AsideDir())
	return r.shared.MoveAside(r.dir, name)
}

// makeRoomFor takes another version of f out of the directory, and creates f if it is a directory. It
// reports whether f must still be created.
func (r *treeRestore) makeRoomFor(e *savetree.Entry, f savetree.File) (missing bool, err error) {
	root, name := r.dir.Root, path.Join(r.dir.Path, f.Path)
	if info, err := root.Lstat(name); err == nil {
		if r.addOnly || e.Kind == savetree.Log || isSameFile(root, name, info, f) {
			return false, nil
		}
		if owner := int(info.Sys().(*syscall.Stat_t).Uid); r.uid >= 0 && owner != r.uid && r.isLasting {
			return false, fmt.Errorf("%s belongs to another user and differs from the checkpoint; move it, or use another directory", f.Path)
		}
		if err := r.takeOut(f.Path); err != nil {
			return false, err
		}
	}
	if f.Mode.IsDir() {
		return false, r.makeDir(f)
	}
	return true, root.MkdirAll(path.Dir(name), 0o755)
}

// makeDir creates a directory unless its path exists. It sets the mode before the directory has entries,
// because the tracker takes a later change of the directory for a rename.
func (r *treeRestore) makeDir(f savetree.File) error {
	root, name := r.dir.Root, path.Join(r.dir.Path, f.Path)
	if _, err := root.Lstat(name); err == nil {
		return nil
	}
	mode := f.Mode | 0o700
	if mode != f.Mode {
		r.restrictedDirs = append(r.restrictedDirs, f)
	}
	if err := root.MkdirAll(name, mode.Perm()); err != nil {
		return err
	}
	return r.setDirMode(f.Path, mode) // the umask has applied to the new directory
}

// setDirMode sets the mode of a directory of the tree, and keeps a setgid bit of the checkpoint directory.
func (r *treeRestore) setDirMode(name string, mode fs.FileMode) error {
	dir, err := r.dir.Root.OpenFile(path.Join(r.dir.Path, name), os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	info, err := dir.Stat()
	if mode |= r.inheritedMode; err == nil && info.Mode() != mode {
		err = r.dir.Root.SetPermissions(dir, mode)
	}
	return errors.Join(err, dir.Close())
}

// createHardLinks creates one file with several names. A file system without hard links gets copies.
func (r *treeRestore) createHardLinks(ctx context.Context, from *taskfs.Dir, names []savetree.File) error {
	first := path.Join(r.dir.Path, names[0].Path)
	for i, f := range names {
		if i > 0 && r.dir.Root.Link(first, path.Join(r.dir.Path, f.Path)) == nil {
			continue
		}
		if err := r.create(ctx, from, f, false); err != nil { // the script can overwrite the file by any name
			return err
		}
	}
	return nil
}

// isSameFile reports whether the directory already has f. A link that the tree records as a file counts.
func isSameFile(root *taskfs.Dir, name string, info fs.FileInfo, f savetree.File) bool {
	if info.Mode()&fs.ModeSymlink != 0 {
		if target, err := root.Readlink(name); err == nil && target == f.Link {
			return true
		}
		var err error
		if info, err = root.Stat(name); err != nil || !f.Mode.IsRegular() {
			return false
		}
	}
	return info.Mode().Type() == f.Mode.Type() && (f.Mode.IsDir() || info.Size() == f.Size && info.ModTime().UnixNano() == f.Modified)
}

// create copies a file or link from the resume directory, or from the nodes that have it.
func (r *treeRestore) create(ctx context.Context, from *taskfs.Dir, f savetree.File, isImmutable bool) error {
	root, name := r.dir.Root, path.Join(r.dir.Path, f.Path)
	var err error
	switch {
	case !f.Mode.IsRegular():
		err = root.Symlink(f.Link, name)
	case r.tree.onDemand[f.Path]:
		err = r.copyFromPeers(ctx, f, name)
	case isImmutable && r.mayLink(from, f) && root.LinkFrom(from, f.Path, name) == nil:
	default:
		err = taskdir.CopyFile(from, f.Path, root, name, f.Mode.Perm())
	}
	if err != nil {
		return err
	}
	return root.SetModified(name, f.Modified)
}

func (r *treeRestore) copyFromPeers(ctx context.Context, f savetree.File, name string) error {
	out, err := r.dir.Root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, f.Mode.Perm())
	if err != nil {
		return err
	}
	err = r.tree.file(f).CopyTo(ctx, out)
	if _, isWriteError := errors.AsType[*fs.PathError](err); err != nil && !isWriteError {
		err = sourceError{r.tree.parts[f.Part].ExplainReadError(err)}
	}
	if err == nil {
		err = r.dir.Root.SetPermissions(out, f.Mode.Perm()) // the umask has applied to the new file
	}
	if err = errors.Join(err, out.Close()); err != nil {
		_ = r.dir.Root.RemoveAll(name) // the file has its full size, and would look complete
	}
	return err
}

// mayLink reports whether the checkpoint directory and the resume directory can share a file that the
// script does not overwrite. The file must be the task's own.
func (r *treeRestore) mayLink(from *taskfs.Dir, f savetree.File) bool {
	info, err := from.Lstat(f.Path)
	if err != nil {
		return false
	}
	return r.uid < 0 || int(info.Sys().(*syscall.Stat_t).Uid) == r.uid
}
