package content

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"llmos/agent/codecopy"
	"llmos/agent/content/taskdir"
	"llmos/agent/envbuild"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file gives the files that a task has written to a later task, or to a user.

// restoreWrittenFiles puts the files of an earlier attempt or job into the working directory
// and the environment of a shell or notebook.
func (mgr *Manager) restoreWrittenFiles(ctx context.Context, a *pb.Assignment) error {
	if !taskdir.IsInteractive(a) {
		return nil
	}
	dir := mgr.site.TaskDir(a.GetTask().GetId())
	if at := slices.IndexFunc(a.GetInputs(), taskdir.IsWrittenFilesInput); at >= 0 {
		in := a.Inputs[at]
		restore := func(c *chunk.Content) error { return mgr.restoreFrom(ctx, a, c) }
		if err := mgr.ReadStored(ctx, in.GetName(), in.GetContent(), restore); err != nil {
			return err
		}
	}
	return codecopy.MarkInteractive(dir)
}

func (mgr *Manager) restoreFrom(ctx context.Context, a *pb.Assignment, c *chunk.Content) error {
	dir := mgr.site.TaskDir(a.GetTask().GetId())
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return err
	}
	files, err := dirtree.ReadWrittenFiles(c)
	if err != nil {
		return err
	}
	if err := mgr.Store.MakeRoom(c.Manifest().DiskUsage()); err != nil {
		return err
	}
	if packages := files.Sub(taskconventions.WrittenPackagesDir); packages != nil {
		if err := envbuild.RestoreChanges(ctx, dir, packages); err != nil {
			return fmt.Errorf("cannot restore the installed packages: %w", err)
		}
	}
	var checkpointDir string
	if a.GetCheckpoint() != nil {
		_, checkpointDir = mgr.Task(a).LocateCheckpointDir()
	}
	files = files.SubDir(".").Select(func(e *dirtree.Entry) bool { return e.Path != taskconventions.WrittenPackagesDir })
	if err := codecopy.Restore(ctx, dir, files, dirtree.OwnerOrNil(uid, gid), checkpointDir); err != nil {
		return fmt.Errorf("cannot restore the files of the working directory: %w", err)
	}
	return nil
}

// WrittenFileStore lists the files that tasks have written. *save.Results implements it.
type WrittenFileStore interface {
	// ListWrittenFiles returns the files of the requested task, or nil if the task has none.
	ListWrittenFiles(context.Context, *pb.StoreWrittenFilesRequest) (*codecopy.Written, error)
	// LostPaths returns the paths of a task whose data the node could not keep.
	LostPaths(taskID string) []string
}

// StoreWrittenFiles adds all files that a task has written to the store, for a download. The content
// stays pinned for uploadRetention.
func (s *Service) StoreWrittenFiles(ctx context.Context, req *pb.StoreWrittenFilesRequest) (*pb.StoreWrittenFilesResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	written, err := s.writtenFiles.ListWrittenFiles(ctx, req)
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
	m, err := written.Save(ctx, s.manager.Store.Store, dirtree.SaveOptions{IsLive: true})
	if err != nil {
		return nil, s.toAPIError(err)
	}
	d := m.Digest()
	s.scheduleUnpin(d)
	resp.ManifestSha256 = d[:]
	resp.Content = manifestToStat(m)
	resp.OmittedFiles = int32(len(written.Unreadable()))
	return resp, nil
}
