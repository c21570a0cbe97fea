package content

import (
	"cmp"
	"context"
	"os"
	"path/filepath"

	"llmos/agent/codecopy"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file rebuilds the files of a task's working directory from a copy of its checkpoint.

// StoreSavedFiles adds the files of a checkpoint to the store as a working directory, for a download.
// The content stays pinned for uploadRetention.
func (s *Service) StoreSavedFiles(ctx context.Context, req *pb.StoreSavedFilesRequest) (*pb.StoreWrittenFilesResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	m, err := s.manager.addAsWorkdir(ctx, req)
	if err != nil {
		return nil, s.toAPIError(err)
	}
	d := m.Digest()
	s.scheduleUnpin(d)
	return &pb.StoreWrittenFilesResponse{ManifestSha256: d[:], Content: manifestToStat(m)}, nil
}

// addAsWorkdir stores a working directory that has only the requested checkpoint, and pins that content.
func (mgr *Manager) addAsWorkdir(ctx context.Context, req *pb.StoreSavedFilesRequest) (*chunk.Manifest, error) {
	d, err := chunk.DigestFromBytes(req.GetManifestSha256())
	if err != nil {
		return nil, err
	}
	from := cmp.Or(mgr.memory.FindStoreWith(d), mgr.Store).Store
	saved, err := from.Open(d)
	if err != nil {
		return nil, err
	}
	defer saved.Close()
	files, err := readCheckpoint(saved, req.GetTree())
	if err != nil {
		return nil, err
	}
	name := req.GetCheckpointPath()
	if !filepath.IsLocal(name) { // the path is unset, or is a path in a container
		name = filepath.Base(exec.DefaultCheckpointDir(""))
	}
	if !req.GetTree() {
		name = filepath.Join(name, files.Name)
	}
	return dirtree.SaveGenerated(ctx, mgr.Store.Store, codecopy.WrittenName, saved.Manifest().TotalSize(), func(dest string) error {
		target := filepath.Join(dest, name)
		if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
			return err
		}
		return files.Extract(ctx, target, dirtree.ExtractOptions{})
	})
}

func readCheckpoint(c *chunk.Content, isTree bool) (*dirtree.Tree, error) {
	if !isTree {
		return dirtree.Read(c)
	}
	index, err := savetree.ReadIndex(c)
	if err != nil {
		return nil, err
	}
	return savetree.Merge([]*savetree.Index{index}, 0, index.Rank).Tree([]dirtree.Content{c}, "")
}
