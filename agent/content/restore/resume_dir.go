package restore

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file creates a task's resume directory from the files of a merged tree.

// maxUnneededBytes is how much a node fetches beyond the files that it needs, if it then has a whole part.
// The part then counts as a copy.
const maxUnneededBytes = 256 << 10

// resumeStaging is one call to stageMerged.
type resumeStaging struct {
	manager  *content.Manager
	tree     *stagedTree
	scope    string
	uid, gid int
	work     string // only the agent can enter this directory, because processes of the task's user may be running
	inTmpfs  bool
	// A private checkpoint directory starts empty, so it needs a copy of every save.
	needsCopies bool
}

// fileGroup identifies the files that are staged together.
type fileGroup struct {
	part     int
	writable bool // the checkpoint directory links the files, so they must not be the store's own
	direct   bool // the files are copied from other nodes, and bypass the store
}

// stageMerged creates dir with the files of the merged tree, except for the on-demand files.
func (rs *Restorer) stageMerged(ctx context.Context, a *pb.Assignment, tree *stagedTree, dir string) error {
	uid, gid, err := rs.manager.Site().OwnerIDs(a)
	if err != nil {
		return err
	}
	s := &resumeStaging{manager: rs.manager, tree: tree, scope: taskdir.RestoreScope(a), uid: uid, gid: gid, work: dir + ".parts", inTmpfs: rs.manager.Memory().ContainsPath(dir)}
	parent, _ := rs.manager.Task(a).LocateCheckpointDir()
	s.needsCopies = parent == exec.HomeDir(rs.manager.Site().TaskDir(a.GetTask().GetId())) && rs.manager.Task(a).MemoryDir() == ""
	if err := os.RemoveAll(s.work); err != nil {
		return err
	}
	if err := os.Mkdir(s.work, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(s.work)
	staged, err := s.stageFiles(ctx)
	if err != nil {
		return err
	}
	merged := filepath.Join(s.work, taskdir.ResumeDirName)
	if err := assembleTree(tree.merged, staged, merged, uid, gid); err != nil {
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	return os.Rename(merged, dir)
}

// stageFiles returns the location of each staged file, by its path in the tree.
func (s *resumeStaging) stageFiles(ctx context.Context) (map[string]string, error) {
	tree := s.tree
	isStored := make([]bool, len(tree.parts))
	for i, part := range tree.parts {
		isStored[i] = tree.wholeParts || part.IsLocal()
	}
	groups := map[fileGroup][]savetree.File{}
	tree.forEachFile(func(e *savetree.Entry, f savetree.File) {
		if !tree.onDemand[f.Path] {
			group := fileGroup{part: f.Part, writable: s.needsCopies && checkpoint.IsImmutable(e), direct: !isStored[f.Part] && !tree.plan.Likely[f.Path]}
			groups[group] = append(groups[group], f)
		}
	})
	if err := s.fetchLikelyFiles(ctx); err != nil {
		return nil, err
	}
	staged := map[string]string{}
	staging, ctx := errgroup.WithContext(ctx)
	staging.SetLimit(chunk.ScaleWorkers(maxConcurrentCopies))
	for group, files := range groups {
		dir := filepath.Join(s.work, "group"+strconv.Itoa(len(staged)))
		if !group.direct {
			for _, f := range files {
				staged[f.Path] = filepath.Join(dir, f.Stored)
			}
			staging.Go(func() error { return s.stageFromStore(ctx, group, files, dir) })
			continue
		}
		for _, f := range files {
			to := filepath.Join(s.work, "file"+strconv.Itoa(len(staged)))
			staged[f.Path] = to
			staging.Go(func() error { return tree.parts[f.Part].ExplainReadError(s.copyFromPeers(ctx, f, to)) })
		}
	}
	return staged, staging.Wait()
}

// fetchLikelyFiles fetches the files that the rank will read into the store, from which the rank's next
// part links them. The nodes that need the same files relay them to each other.
func (s *resumeStaging) fetchLikelyFiles(ctx context.Context) error {
	var part *content.Part
	var names []string
	s.tree.forEachFile(func(_ *savetree.Entry, f savetree.File) {
		if s.tree.plan.Likely[f.Path] {
			part = s.tree.parts[f.Part]
			names = append(names, f.Stored)
		}
	})
	if part == nil {
		return nil
	}
	m, err := part.Manifest(ctx)
	if err != nil {
		return part.ExplainReadError(err)
	}
	slices.Sort(names)
	files := content.SelectStored(m, names)
	if s.tree.wholeParts || m.TotalSize()-m.SizeOf(files) <= maxUnneededBytes {
		files = nil
	}
	return part.Use(ctx, files, func(*checkpoint.Store) error { return nil })
}

func (s *resumeStaging) stageFromStore(ctx context.Context, group fileGroup, files []savetree.File, dir string) error {
	part := s.tree.parts[group.part]
	m, err := part.Manifest(ctx)
	if err != nil {
		return part.ExplainReadError(err)
	}
	byStored := map[string]savetree.File{}
	for _, f := range files {
		byStored[f.Stored] = f
	}
	o := dirtree.StageOptions{UID: s.uid, GID: s.gid, RequestedAt: part.RequestedAt()}
	o.Files = m.SelectFiles(func(file int) bool {
		_, found := byStored[m.Entries[file].Path]
		return found
	})
	if !s.inTmpfs {
		o.Share = func(file int) chunk.SharedCopy { return s.describeCopy(byStored[m.Entries[file].Path]) }
	}
	fetched := o.Files
	if s.tree.wholeParts {
		fetched = nil
	}
	return part.Use(ctx, fetched, func(store *checkpoint.Store) error {
		o.Access = stagingAccess(store, s.inTmpfs)
		if group.writable {
			o.Access = chunk.ReadWrite
		}
		_, err := dirtree.Stage(ctx, store.Store, part.Digest(), dir, o)
		return err
	})
}

// describeCopy returns the node's copy of a file, without the hash.
func (s *resumeStaging) describeCopy(f savetree.File) chunk.SharedCopy {
	return chunk.SharedCopy{Scope: s.scope, Name: f.Path, Size: f.Size, Mode: f.Mode.Perm(), UID: s.uid, GID: s.gid, Modified: time.Unix(0, f.Modified)}
}

func (s *resumeStaging) copyFromPeers(ctx context.Context, f savetree.File, to string) error {
	from := s.tree.file(f)
	m, file, err := from.Locate(ctx)
	if err != nil {
		return err
	}
	shared := s.describeCopy(f)
	shared.Sum = m.FileSum(file)
	return s.manager.Store.LinkSharedCopy(ctx, shared, to, func(out *os.File) error {
		if err := s.manager.Store.AllocateCopy(out, m, file); err != nil {
			return err
		}
		return from.CopyTo(ctx, out)
	})
}

// stagingAccess returns how a task gets the files of a store.
func stagingAccess(store *checkpoint.Store, inTmpfs bool) chunk.AccessMode {
	switch {
	case !store.InMemory:
		return chunk.ReadOnly
	case inTmpfs:
		return chunk.Shared
	}
	return chunk.ReadWrite
}

// assembleTree creates the directory top, with links to the staged files. It omits the files that
// were not staged.
func assembleTree(tree *savetree.Index, staged map[string]string, top string, uid, gid int) error {
	if err := os.Mkdir(top, 0o700); err != nil {
		return err
	}
	for i := range tree.Entries {
		for _, f := range tree.Entries[i].Files {
			to := filepath.Join(top, f.Path)
			err := os.MkdirAll(filepath.Dir(to), 0o755)
			switch {
			case err != nil:
			case f.Mode.IsDir():
				err = os.MkdirAll(to, 0o755)
			case staged[f.Path] != "":
				err = os.Link(staged[f.Path], to)
			case !f.Mode.IsRegular():
				err = os.Symlink(f.Link, to)
			}
			if err != nil {
				return err
			}
		}
	}
	if uid < 0 {
		return nil
	}
	return filepath.WalkDir(top, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Type().IsRegular() {
			return err
		}
		return os.Lchown(name, uid, gid)
	})
}
