package content

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/codecopy"
	"llmos/agent/content/taskdir"
	"llmos/agent/envbuild"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/chunk"
)

// This file gives the files that a task has written to a later task, or to a user.

// restoreWrittenFiles moves the staged files of an earlier attempt or job into the working directory
// and the environment of a shell or notebook.
func (mgr *Manager) restoreWrittenFiles(ctx context.Context, a *pb.Assignment, inputsDir string) error {
	if !taskdir.IsInteractive(a) {
		return nil
	}
	dir := mgr.site.TaskDir(a.GetTask().GetId())
	if slices.ContainsFunc(a.GetInputs(), taskdir.IsWrittenFilesInput) {
		uid, gid, err := mgr.site.OwnerIDs(a)
		if err != nil {
			return err
		}
		staged := filepath.Join(inputsDir, taskconventions.WrittenFilesInput)
		if err := restorePackages(ctx, dir, filepath.Join(staged, taskconventions.WrittenPackagesDir)); err != nil {
			return fmt.Errorf("cannot restore the installed packages: %w", err)
		}
		options := codecopy.RestoreOptions{UID: uid, GID: gid}
		if a.GetCheckpoint() != nil {
			_, options.CheckpointDir = mgr.Task(a).LocateCheckpointDir()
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

// restorePackages applies and removes the staged changes to the environment, if there are any.
func restorePackages(ctx context.Context, taskDir, staged string) error {
	if info, err := os.Lstat(staged); err != nil || !info.IsDir() {
		return nil
	}
	saved, err := os.OpenRoot(staged)
	if err != nil {
		return err
	}
	defer saved.Close()
	if err := envbuild.RestoreChanges(ctx, taskDir, saved); err != nil {
		return err
	}
	return os.RemoveAll(staged)
}

// WrittenFileStore stores the files that tasks have written. *save.Results implements it.
type WrittenFileStore interface {
	// ListWrittenFiles returns the files of the requested task, or nil if the task has none.
	ListWrittenFiles(*pb.StoreWrittenFilesRequest) (*codecopy.Written, error)
	// AddWrittenFiles adds a copy of the files to the store, and pins the content for the caller.
	AddWrittenFiles(context.Context, *codecopy.Written) (*chunk.Manifest, error)
	// LostPaths returns the paths of a task whose data the node could not keep.
	LostPaths(taskID string) []string
}

// StoreWrittenFiles adds all files that a task has written to the store, for a download. The content
// stays pinned for uploadRetention.
func (s *Service) StoreWrittenFiles(ctx context.Context, req *pb.StoreWrittenFilesRequest) (*pb.StoreWrittenFilesResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	written, err := s.writtenFiles.ListWrittenFiles(req)
	if err != nil {
		return nil, err
	}
	resp := &pb.StoreWrittenFilesResponse{}
	for _, name := range s.writtenFiles.LostPaths(req.GetTaskId()) {
		resp.LostPaths = append(resp.LostPaths, strings.ToValidUTF8(name, "?"))
	}
	if written == nil {
		return resp, nil
	}
	defer written.Close()
	m, err := s.writtenFiles.AddWrittenFiles(ctx, written)
	if err != nil {
		return nil, s.toAPIError(err)
	}
	d := m.Digest()
	s.scheduleUnpin(d)
	resp.ManifestSha256 = d[:]
	resp.Content = manifestToStat(m)
	resp.OmittedFiles = int32(written.Omitted.Unreadable)
	return resp, nil
}
