package content

import (
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/codecopy"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/transport/chunk"
)

// This file stores and restores the files that a task writes into its private working directory.

// Limits on the written files that one task stores in the cluster. A task holds its GPUs until the
// files are stored.
const (
	maxBatchFiles       = 10_000
	maxBatchBytes       = 256 << 20
	maxInteractiveFiles = 200_000
	maxInteractiveBytes = 4 << 30
)

func isInteractive(a *pb.Assignment) bool {
	return a.GetRole().GetWorkdir() == "" && taskconventions.IsInteractive(a.GetRole().GetCommand(), a.GetRole().GetPorts())
}

func isWrittenFilesInput(in *pb.AssignedInput) bool {
	return in.GetPath() == taskconventions.WrittenFilesInput
}

// restoreWrittenFiles moves the staged files of an earlier attempt or job into the working directory
// of a shell or notebook.
func (mgr *Manager) restoreWrittenFiles(a *pb.Assignment, inputsDir string) error {
	if !isInteractive(a) {
		return nil
	}
	dir := mgr.site.TaskDir(a.GetTask().GetId())
	if slices.ContainsFunc(a.GetInputs(), isWrittenFilesInput) {
		uid, gid, err := mgr.site.OwnerIDs(a)
		if err != nil {
			return err
		}
		staged := filepath.Join(inputsDir, taskconventions.WrittenFilesInput)
		options := codecopy.RestoreOptions{UID: uid, GID: gid}
		if a.GetCheckpoint() != nil {
			_, options.CheckpointDir = mgr.locateCheckpointDir(a)
		}
		if err := codecopy.Restore(dir, staged, options); err != nil {
			return fmt.Errorf("cannot restore the files of the working directory: %w", err)
		}
		if err := os.RemoveAll(staged); err != nil {
			return err
		}
	}
	return codecopy.MarkInteractive(dir)
}

// SaveWrittenFiles stores the files that an ended task has written, up to the limits, and waits until
// the servers have recorded them. It returns a notice about the files that only stay on this node.
// saving is called before any file is stored.
func (mgr *Manager) SaveWrittenFiles(ctx context.Context, a *pb.Assignment, end exec.Exit, saving func()) (notice string) {
	dir := mgr.site.TaskDir(a.GetTask().GetId())
	isBuild := slices.ContainsFunc(a.GetOutputs(), func(o *pb.OutputSpec) bool { return o.GetPath() == taskconventions.EnvironmentDir })
	switch {
	case isBuild:
		return ""
	case isInteractive(a):
		if !codecopy.IsInteractive(dir) { // a partial restore must not replace the stored files
			return ""
		}
	case codecopy.IsHomeEmpty(dir):
		return ""
	}
	if end.OutputMissing {
		if err := codecopy.KeepHiddenFiles(dir); err != nil {
			mgr.log.Warn("failed to retain the hidden files of a task", "task", a.GetTask().GetId(), "error", err)
		}
	}
	saves := mgr.storedSavePaths(a)
	if err := codecopy.NarrowCheckpointDir(dir, saves); err != nil {
		mgr.log.Warn("failed to retain the files in the checkpoint directory of a task", "task", a.GetTask().GetId(), "error", err)
	}
	stored := slices.Concat(saves, storedOutputPaths(a, end))
	omitted, err := mgr.storeWithinLimits(ctx, a, stored, saving)
	isScratch := err != nil || omitted.Bytes > maxBatchBytes
	// Leftover files would keep the next job with such a request off the node.
	if omitted.Bytes > maxBatchBytes && a.GetRole().GetResources().GetDiskBytes() > 0 && end.UnsavedResults == "" && !codecopy.IsTracked(dir) {
		return fmt.Sprintf("%s of written files were deleted with the job's requested disk space; to keep such files, declare an output", humanize.Bytes(omitted.Bytes))
	}
	if err := codecopy.TrackPrivateDir(dir, stored, isScratch); err != nil {
		mgr.log.Warn("failed to retain the written files of a task", "task", a.GetTask().GetId(), "error", err)
	}
	if err != nil || omitted.Files > 0 && !mgr.isInterruptedSave(a, end, omitted) {
		if err := exec.MarkUnstoredFiles(dir); err != nil {
			mgr.log.Warn("failed to record that a task has unstored files", "task", a.GetTask().GetId(), "error", err)
		}
	}
	return mgr.describeOmittedFiles(a, omitted, err)
}

// isInterruptedSave reports whether a task was stopped, and all omitted files are in its checkpoint
// directory. Such files are the rest of an unfinished save, for which no pool should keep a host.
func (mgr *Manager) isInterruptedSave(a *pb.Assignment, end exec.Exit, omitted codecopy.Omitted) bool {
	if end.State != exec.Stopped || a.GetCheckpoint() == nil {
		return false
	}
	base, dir := mgr.locateCheckpointDir(a)
	isInHome := base == exec.HomeDir(mgr.site.TaskDir(a.GetTask().GetId()))
	return isInHome && dir != "." && strings.HasPrefix(omitted.Dir+"/", dir+"/")
}

// describeOmittedFiles returns the notice for a result of storeWithinLimits, or "".
func (mgr *Manager) describeOmittedFiles(a *pb.Assignment, omitted codecopy.Omitted, err error) string {
	what, why := "the written files are", fmt.Sprint("they could not be stored: ", err)
	switch {
	case err != nil:
	case omitted.Files == 0 && omitted.Unreadable > 0:
		return fmt.Sprintf("llmos did not store %s that the task's user cannot read, or whose name or depth is not supported; see %s on node %s",
			humanize.Plural(omitted.Unreadable, "written path"), mgr.site.Workdir(a), mgr.site.NodeName)
	case omitted.Files == 0:
		return ""
	case a.GetTooManyArtifacts():
		why = "the cluster has too many artifacts"
	default:
		files, bytes := writtenFileLimits(a)
		what = fmt.Sprintf("%s (%s) %s", humanize.Plural(omitted.Files, "written file"), humanize.Bytes(omitted.Bytes), humanize.IsOrAre(omitted.Files))
		why = fmt.Sprintf("llmos moves at most %s in %d files", humanize.Bytes(bytes), files)
	}
	return fmt.Sprintf("%s only on node %s, for up to %d days, because %s; to keep such files, declare an output, or run: llmos pull --rank %d %s",
		what, mgr.site.NodeName, exec.WorkdirRetention/(24*time.Hour), why, a.GetTask().GetRank(), a.GetTask().GetJobId())
}

func writtenFileLimits(a *pb.Assignment) (files int, bytes int64) {
	switch {
	case isInteractive(a):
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

func (mgr *Manager) storeWithinLimits(ctx context.Context, a *pb.Assignment, excluded []string, saving func()) (codecopy.Omitted, error) {
	task := a.GetTask()
	written, err := codecopy.Scan(mgr.site.TaskDir(task.GetId()), excluded)
	if err != nil {
		return codecopy.Omitted{}, err
	}
	defer written.Close()
	written.Limit(writtenFileLimits(a))
	// If the user has deleted the restored files, an empty version must replace them.
	if written.IsEmpty() && !slices.ContainsFunc(a.GetInputs(), isWrittenFilesInput) {
		return written.Omitted, nil
	}
	saving()
	m, err := mgr.addWrittenFiles(ctx, written, isInteractive(a))
	if err != nil {
		return written.Omitted, err
	}
	defer mgr.Store.Unpin(m.Digest())
	name := taskconventions.WrittenFilesArtifact(task.GetJobId(), a.GetJobSubmittedMs(), task.GetRank(), "")
	key := checkpoint.Key{Artifact: name, Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()}
	ref := checkpoint.Ref{Key: key, Name: m.Name(), Digest: m.Digest(), Size: m.TotalSize(), Files: m.NumFiles(), SavedMS: mgr.now().UnixMilli()}
	if err := mgr.Store.PutRef(ref); err != nil {
		return written.Omitted, err
	}
	if !mgr.reportOutput(ref, "", nil).wait(ctx) {
		return written.Omitted, errOutputCorrupt
	}
	return written.Omitted, nil
}

// addWrittenFiles adds a copy of the files to the store, and pins the content for the caller.
func (mgr *Manager) addWrittenFiles(ctx context.Context, written *codecopy.Written, withLayout bool) (*chunk.Manifest, error) {
	return mgr.Store.AddGenerated(ctx, "files", written.Bytes(), func(dest string) error {
		if err := written.CopyTo(ctx, dest); err != nil || !withLayout {
			return err
		}
		return written.WriteLayout(dest)
	})
}

// StoreWrittenFiles adds all files that a task has written to the store, for a download. The content
// stays pinned for uploadRetention.
func (s *Service) StoreWrittenFiles(ctx context.Context, req *pb.StoreWrittenFilesRequest) (*pb.StoreWrittenFilesResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	site := s.manager.site
	dir, found := site.FindTaskDir(req.GetTaskId())
	exit, _ := exec.ReadExit(dir) // an unreadable record is treated like a missing one
	if !found || exit != nil && time.Since(time.UnixMilli(exit.EndedMS)) > exec.WorkdirRetention {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "node %s no longer has the files of task %s", site.NodeName, req.GetTaskId()).
			Hint("to keep a file permanently, list it in the job's outputs")
	}
	if exit != nil && !req.GetLive() {
		if err := (ondemand.Mount{TaskDir: dir}).Remove(); err != nil {
			return nil, err
		}
		if err := codecopy.KeepWrittenFiles(dir); err != nil {
			return nil, err
		}
		if !exec.IsWorkdirRetained(dir, time.Now()) {
			return &pb.StoreWrittenFilesResponse{}, nil
		}
	}
	written, err := codecopy.Scan(dir, nil)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s cannot list the files in %s: %w", site.NodeName, exec.HomeDir(dir), err)
	}
	defer written.Close()
	if len(written.Files) == 0 {
		return &pb.StoreWrittenFilesResponse{}, nil
	}
	m, err := s.manager.addWrittenFiles(ctx, written, false)
	if err != nil {
		return nil, s.toAPIError(err)
	}
	d := m.Digest()
	s.scheduleUnpin(d)
	return &pb.StoreWrittenFilesResponse{ManifestSha256: d[:], Content: manifestToStat(m), OmittedFiles: int32(written.Omitted.Unreadable)}, nil
}
