package save

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"llmos/agent/checkpoint"
	"llmos/agent/codecopy"
	"llmos/agent/content/taskdir"
	"llmos/agent/envbuild"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/transport/dirtree"
)

// This file stores the files that a task writes into its private working directory.

// Limits on the written files that one task stores in the cluster. A task holds its GPUs until the
// files are stored.
const (
	maxBatchFiles       = 10_000
	maxBatchBytes       = 256 << 20
	maxInteractiveFiles = 200_000
	maxInteractiveBytes = 4 << 30
	maxPackageBytes     = 8 << 30
)

// SaveWrittenFiles stores the files that an ended task has written, up to the limits, and waits until
// the servers have recorded them. It returns a notice about the files that only stay on this node.
// saving is called before any file is stored.
func (res *Results) SaveWrittenFiles(ctx context.Context, a *pb.Assignment, end exec.Exit, saving func()) (notice string) {
	dir := res.manager.Site().TaskDir(a.GetTask().GetId())
	isBuild := slices.ContainsFunc(a.GetOutputs(), func(o *pb.OutputSpec) bool { return o.GetPath() == taskconventions.EnvironmentDir })
	switch {
	case isBuild: // the build's outputs are its only results
		res.markCopy(a)
		return ""
	case taskdir.IsInteractive(a):
		if !codecopy.IsInteractive(dir) { // a partial restore must not replace the stored files
			return ""
		}
	case codecopy.IsHomeEmpty(dir):
		return ""
	}
	if end.OutputMissing {
		if err := codecopy.KeepHiddenFiles(dir); err != nil {
			res.manager.Log().Warn("failed to retain the hidden files of a task", "task", a.GetTask().GetId(), "error", err)
		}
	}
	if err := codecopy.NarrowCheckpointDir(dir); err != nil {
		res.manager.Log().Warn("failed to retain the files in the checkpoint directory of a task", "task", a.GetTask().GetId(), "error", err)
	}
	outputs := storedOutputPaths(a, end)
	saves := res.findSavedPaths(a)
	lost, lossNotice := res.secureFiles(ctx, a, end, &saves, outputs)
	excluded := slices.Concat(saves.all, outputs, storedPartPaths(a, end), lost)
	if taskdir.IsInteractive(a) && saves.memoryLink != "" { // the files would replace the next attempt's link
		excluded = append(excluded, saves.memoryLink)
	}
	packages, packageNotice := scanPackages(ctx, dir)
	if packages != nil {
		defer packages.Close()
	}
	lossNotice = joinNotices(lossNotice, packageNotice)
	omitted, unreadable, err := res.storeWithinLimits(ctx, a, excluded, packages, saving)
	hasOnlyShards := saves.isPending() && end.State != exec.Succeeded && omitted.Files == 0
	isScratch := !end.OutputMissing && (omitted.Bytes > maxBatchBytes || hasOnlyShards && err == nil)
	res.markStored(a, saves, outputs, isScratch)
	res.settleParts(a, end)
	if err == nil && omitted.Files+len(unreadable) == 0 && !saves.isPending() {
		res.markCopy(a)
	}
	if err != nil || omitted.Files > 0 && !res.isInterruptedSave(a, end, omitted) {
		if err := exec.MarkUnstoredFiles(dir); err != nil {
			res.manager.Log().Warn("failed to record that a task has unstored files", "task", a.GetTask().GetId(), "error", err)
		}
	}
	return joinNotices(lossNotice, res.describeOmittedFiles(a, omitted, unreadable, err))
}

// scanPackages returns the changes that a shell or notebook has made to its environment, or a notice about
// their loss. Both can be empty.
func scanPackages(ctx context.Context, taskDir string) (*envbuild.Changes, string) {
	const notice = "llmos did not keep the packages that were installed in the job, because %s; to keep them, use: llmos workspace"
	packages, err := envbuild.ScanChanges(ctx, taskDir)
	switch {
	case err != nil:
		return nil, fmt.Sprintf(notice, "it cannot read them: "+err.Error())
	case packages != nil && packages.Bytes > maxPackageBytes:
		packages.Close()
		return nil, fmt.Sprintf(notice, "they exceed "+humanize.LimitBytes(maxPackageBytes))
	}
	return packages, ""
}

func joinNotices(first, second string) string {
	if first == "" || second == "" {
		return first + second
	}
	return first + "; " + second
}

// secureFiles puts the data of every file that no usable step or output has on the node's disk. That data
// can be in memory, or on the nodes that hold the restored step. lost has the paths that stay incomplete.
func (res *Results) secureFiles(ctx context.Context, a *pb.Assignment, end exec.Exit, saves *savedPaths, outputs []string) (lost []string, notice string) {
	task := res.manager.Task(a)
	dir := task.Site.TaskDir(a.GetTask().GetId())
	var cause error
	if saves.memoryLink != "" {
		if cause = copyMemoryDirToDisk(ctx, task, saves, outputs, end.State == exec.Succeeded); cause != nil {
			lost = []string{saves.memoryLink}
		}
	} else {
		lost, cause = task.Mount().Localize(ctx, codecopy.ResultFilter(dir, slices.Concat(saves.usable, outputs)))
	}
	if cause == nil || ctx.Err() != nil {
		return nil, ""
	}
	if len(lost) == 0 { // Remove decides which files are lost
		res.manager.Log().Warn("failed to fetch the restored files that a task has moved", "task", a.GetTask().GetId(), "error", cause)
		return nil, ""
	}
	if err := exec.MarkLostPaths(dir, lost); err != nil {
		res.manager.Log().Warn("failed to record that files of a task are lost", "task", a.GetTask().GetId(), "error", err)
	}
	what := lost[0]
	if len(lost) > 1 {
		what += " and " + humanize.Plural(len(lost)-1, "other path")
	}
	return lost, fmt.Sprintf("llmos could not keep all files in %s of rank %d: %v", what, a.GetTask().GetRank(), cause)
}

// markStored tells the task's retirement which files it may delete.
func (res *Results) markStored(a *pb.Assignment, saves savedPaths, outputs []string, isScratch bool) {
	dir := res.manager.Site().TaskDir(a.GetTask().GetId())
	stored := codecopy.StoredPaths{Restored: saves.restored, Saves: saves.usable, Outputs: outputs}
	dropsSaves, err := codecopy.MarkStored(dir, stored, isScratch)
	if err != nil { // without the list, only the whole directory can be kept
		err = errors.Join(err, exec.RetainWorkdir(dir))
	} else if dropsSaves && saves.isPending() {
		err = res.addPending(dir, pendingSaves{Task: taskdir.Key(a), Needs: saves.needs, Paths: saves.all})
	}
	if err != nil {
		res.manager.Log().Warn("failed to record which files of a task are stored", "task", a.GetTask().GetId(), "error", err)
	}
}

// settleParts makes the task's retirement keep the files of its parts. The files of a task that has not
// succeeded count as written files instead.
func (res *Results) settleParts(a *pb.Assignment, end exec.Exit) {
	dir := res.manager.Site().TaskDir(a.GetTask().GetId())
	isHidden := func(name string) bool { return strings.HasPrefix(name, ".") }
	var err error
	if end.State != exec.Succeeded {
		err = exec.UnmarkOutputParts(dir)
	} else if slices.ContainsFunc(storedPartPaths(a, end), isHidden) {
		err = codecopy.KeepHiddenFiles(dir)
	}
	if err != nil {
		res.manager.Log().Warn("failed to record the output parts of a task", "task", a.GetTask().GetId(), "error", err)
	}
}

// markCopy lets the working directory of a task expire, because the cluster has all of its results.
func (res *Results) markCopy(a *pb.Assignment) {
	if err := exec.MarkFilesStored(res.manager.Site().TaskDir(a.GetTask().GetId())); err != nil {
		res.manager.Log().Warn("failed to record that the files of a task are stored", "task", a.GetTask().GetId(), "error", err)
	}
}

// isInterruptedSave reports whether a task was stopped, and all omitted files are in its checkpoint
// directory. Such files are the rest of an unfinished save, for which no pool should keep a host.
func (res *Results) isInterruptedSave(a *pb.Assignment, end exec.Exit, omitted codecopy.Omitted) bool {
	if end.State != exec.Stopped || a.GetCheckpoint() == nil {
		return false
	}
	base, dir := res.manager.Task(a).LocateCheckpointDir()
	isInHome := base == exec.HomeDir(res.manager.Site().TaskDir(a.GetTask().GetId()))
	return isInHome && dir != "." && strings.HasPrefix(omitted.Dir+"/", dir+"/")
}

// describeOmittedFiles returns the notice for a result of storeWithinLimits, or "".
func (res *Results) describeOmittedFiles(a *pb.Assignment, omitted codecopy.Omitted, unreadable []*dirtree.EntryError, err error) string {
	what, why := "the written files are", fmt.Sprint("they could not be stored: ", err)
	switch {
	case err != nil:
	case omitted.Files == 0 && len(unreadable) > 0:
		return fmt.Sprintf("llmos did not store %s that the task's user cannot read, such as %q; see %s on node %s",
			humanize.Plural(len(unreadable), "written path"), strings.TrimPrefix(unreadable[0].Path, codecopy.WrittenName+"/"),
			res.manager.Site().Workdir(a), res.manager.Site().NodeName)
	case omitted.Files == 0:
		return ""
	case a.GetTooManyArtifacts():
		why = "the cluster has too many artifacts"
	default:
		files, bytes := writtenFileLimits(a)
		what = fmt.Sprintf("%s (%s) %s", humanize.Plural(omitted.Files, "written file"), humanize.Bytes(omitted.Bytes), humanize.IsOrAre(omitted.Files))
		why = fmt.Sprintf("llmos moves at most %s in %d files", humanize.Bytes(bytes), files)
	}
	return fmt.Sprintf("%s only on node %s, because %s; to keep such files, declare an output, or run: llmos pull --rank %d %s",
		what, res.manager.Site().NodeName, why, a.GetTask().GetRank(), a.GetTask().GetJobId())
}

func writtenFileLimits(a *pb.Assignment) (files int, bytes int64) {
	switch {
	case taskdir.IsInteractive(a):
		return maxInteractiveFiles, maxInteractiveBytes
	case a.GetTooManyArtifacts():
		return 0, 0
	}
	return maxBatchFiles, maxBatchBytes
}

// storedOutputPaths returns the paths of the working directory that the cluster stores as outputs.
func storedOutputPaths(a *pb.Assignment, end exec.Exit) (paths []string) {
	if end.State == exec.Succeeded || taskconventions.IsPythonFunction(a.GetRole().GetCommand()) {
		for _, out := range a.GetOutputs() {
			paths = append(paths, path.Clean(out.GetPath()))
		}
	}
	return paths
}

// storedPartPaths returns the paths that the task has stored as parts of merged outputs. The node keeps
// those files, because the merge can fail.
func storedPartPaths(a *pb.Assignment, end exec.Exit) (paths []string) {
	if end.State == exec.Succeeded {
		for _, out := range a.GetOutputParts() {
			paths = append(paths, path.Clean(out.GetPath()))
		}
	}
	return paths
}

// storeWithinLimits stores the written files together with packages, which may be nil.
func (res *Results) storeWithinLimits(
	ctx context.Context, a *pb.Assignment, excluded []string, packages *envbuild.Changes, saving func(),
) (_ codecopy.Omitted, unreadable []*dirtree.EntryError, err error) {
	written, err := codecopy.Scan(ctx, res.manager.Site().TaskDir(a.GetTask().GetId()), excluded)
	if err != nil {
		return codecopy.Omitted{}, nil, err
	}
	defer written.Close()
	written.Limit(writtenFileLimits(a))
	if packages != nil {
		written.Graft(taskconventions.WrittenPackagesDir, packages.Listing)
	}
	// If the user has deleted the restored files, an empty version must replace them.
	if !written.IsEmpty() || slices.ContainsFunc(a.GetInputs(), taskdir.IsWrittenFilesInput) {
		saving()
		err = res.storeWrittenFiles(ctx, a, written)
	}
	return written.OverLimit, written.Unreadable(), err
}

func (res *Results) storeWrittenFiles(ctx context.Context, a *pb.Assignment, written *codecopy.Written) error {
	task := a.GetTask()
	m, err := written.Save(ctx, res.manager.Store.Store, dirtree.SaveOptions{IsLive: true})
	if err != nil {
		return err
	}
	defer res.manager.Store.Unpin(m.Digest())
	name := taskconventions.WrittenFilesArtifact(task.GetJobId(), a.GetJobSubmittedMs(), task.GetRank(), "")
	ref := checkpoint.NewRef(checkpoint.Key{Artifact: name, Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()}, m)
	ref.SavedMS = res.manager.Now().UnixMilli()
	if err := res.manager.Store.PutRef(ref); err != nil {
		return err
	}
	if waitForAck := res.manager.ReportOutput(ref, "", nil); !waitForAck(ctx) {
		return errOutputCorrupt
	}
	return nil
}

// ListWrittenFiles returns all files that the requested task has written, for a download. It
// returns nil if the task has none. The caller must close the result.
func (res *Results) ListWrittenFiles(ctx context.Context, req *pb.StoreWrittenFilesRequest) (*codecopy.Written, error) {
	site := res.manager.Site()
	dir, found := site.FindTaskDir(req.GetTaskId())
	if !found {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "node %s no longer has the files of task %s", site.NodeName, req.GetTaskId()).
			Hint("to keep a file permanently, list it in the job's outputs")
	}
	exit, _ := exec.ReadExit(dir) // an unreadable record is treated like a missing one
	if exit != nil && !req.GetLive() {
		if err := (ondemand.Mount{TaskDir: dir}).Remove(); err != nil {
			return nil, err
		}
		if err := codecopy.KeepWrittenFiles(dir); err != nil {
			return nil, err
		}
		if !exec.IsWorkdirRetained(dir) {
			return nil, nil
		}
	}
	written, err := codecopy.Scan(ctx, dir, nil)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s cannot list the files in %s: %w", site.NodeName, exec.HomeDir(dir), err)
	}
	if written.IsEmpty() {
		written.Close()
		return nil, nil
	}
	return written, nil
}

// LostPaths returns the paths of a task's working directory whose data the node could not keep.
func (res *Results) LostPaths(taskID string) []string {
	dir, found := res.manager.Site().FindTaskDir(taskID)
	if !found {
		return nil
	}
	return exec.LostPaths(dir)
}
