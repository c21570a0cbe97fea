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
	"llmos/proto/util/removeall"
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

	staged map[string]*stagedFile // by the path in the tree
}

// stagedFile is a file in the work directory.
type stagedFile struct {
	path     string
	isLinked bool // others use the same file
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
	if err := removeall.Writable(s.work); err != nil {
		return err
	}
	if err := os.Mkdir(s.work, 0o700); err != nil {
		return err
	}
	defer func() { _ = removeall.Writable(s.work) }()
	if err := s.stageFiles(ctx); err != nil {
		return err
	}
	merged := filepath.Join(s.work, taskdir.ResumeDirName)
	if err := s.assemble(ctx, merged); err != nil {
		return err
	}
	if err := removeall.Writable(dir); err != nil {
		return err
	}
	return os.Rename(merged, dir)
}

// stageFiles fills s.staged.
func (s *resumeStaging) stageFiles(ctx context.Context) error {
	s.staged = map[string]*stagedFile{}
	tree := s.tree
	isStored := make([]bool, len(tree.parts))
	for i, part := range tree.parts {
		isStored[i] = tree.wholeParts || part.IsLocal()
	}
	groups := map[fileGroup][]savetree.File{}
	tree.forEachFile(func(e *savetree.Entry, f savetree.File) {
		if !tree.onDemand[f.Path] {
			s.staged[f.Path] = &stagedFile{path: filepath.Join(s.work, strconv.Itoa(len(s.staged))), isLinked: true}
			group := fileGroup{part: f.Part, writable: s.needsCopies && checkpoint.IsImmutable(e), direct: !isStored[f.Part] && !tree.plan.Likely[f.Path]}
			groups[group] = append(groups[group], f)
		}
	})
	if err := s.fetchLikelyFiles(ctx); err != nil {
		return err
	}
	staging, ctx := errgroup.WithContext(ctx)
	staging.SetLimit(chunk.ScaleWorkers(maxConcurrentCopies))
	for group, files := range groups {
		if !group.direct {
			staging.Go(func() error { return s.stageFromStore(ctx, group, files) })
			continue
		}
		for _, f := range files {
			staging.Go(func() error {
				return tree.parts[f.Part].ExplainReadError(s.copyFromPeers(ctx, f, s.staged[f.Path].path))
			})
		}
	}
	return staging.Wait()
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

func (s *resumeStaging) stageFromStore(ctx context.Context, group fileGroup, files []savetree.File) error {
	part := s.tree.parts[group.part]
	m, err := part.Manifest(ctx)
	if err != nil {
		return part.ExplainReadError(err)
	}
	byStored := map[string]savetree.File{}
	for _, f := range files {
		byStored[f.Stored] = f
	}
	o := chunk.StageOptions{UID: s.uid, GID: s.gid, RequestedAt: part.RequestedAt()}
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
		return store.Stage(ctx, part.Digest(), o, func(_ *chunk.Content, stager *chunk.Stager) error {
			return chunk.ForEachParallel(ctx, len(files), func(i int, _ []byte) (err error) {
				file, found := m.FindFile(files[i].Stored)
				if !found {
					return chunk.ErrNotFound
				}
				staged := s.staged[files[i].Path]
				_ = os.Remove(staged.path) // an earlier try can have left the file
				staged.isLinked, err = stager.Place(ctx, file, staged.path, time.Unix(0, files[i].Modified))
				return err
			})
		})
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

// assemble creates the directory top from the staged files.
func (s *resumeStaging) assemble(ctx context.Context, top string) error {
	var parts []dirtree.Content
	for _, m := range s.tree.manifests {
		parts = append(parts, dirtree.ManifestOnly{Of: m})
	}
	files, err := s.tree.merged.Tree(parts, "")
	if err != nil {
		return err
	}
	files = files.Select(func(e *dirtree.Entry) bool { return !s.tree.onDemand[e.Path] })
	files.Entries[0].Mode = fs.ModeDir | 0o700
	o := dirtree.ExtractOptions{Owner: dirtree.OwnerOrNil(s.uid, s.gid)}
	o.Place = func(e *dirtree.Entry, dst string) (dirtree.Placement, error) {
		staged := s.staged[e.Path]
		if staged.isLinked {
			return dirtree.Linked, os.Rename(staged.path, dst)
		}
		return dirtree.Placed, os.Rename(staged.path, dst)
	}
	return files.Extract(ctx, top, o)
}
