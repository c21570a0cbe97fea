package content

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file fetches the parts of a tree and stages the merged directory for a task.

// maxConcurrentParts limits the parts of a tree that a task fetches at a time.
const maxConcurrentParts = 4

// stagedTree is the checkpoint directory from which a task resumes.
type stagedTree struct {
	parts   []*resumePart // sorted by rank
	indexes []*savetree.Index
	main    int             // position of the part that LLMOS_RESUME comes from
	merged  *savetree.Index // the files in the task's resume directory
}

// stageResumeTree stages the merged parts in the task's resume directory.
func (mgr *Manager) stageResumeTree(ctx context.Context, a *pb.Assignment, main *resumePart) (tree *stagedTree, dir string, err error) {
	tree = &stagedTree{parts: []*resumePart{main}}
	for _, holding := range a.GetResumeParts() {
		part, err := mgr.newResumePart(holding)
		if err != nil {
			return nil, "", err
		}
		defer part.release()
		tree.parts = append(tree.parts, part)
	}
	slices.SortFunc(tree.parts, func(a, b *resumePart) int { return cmp.Compare(a.checkpoint().GetRank(), b.checkpoint().GetRank()) })
	tree.main = slices.Index(tree.parts, main)
	if err := mgr.readIndexes(ctx, tree); err != nil {
		return nil, "", err
	}
	tree.merged = savetree.Merge(tree.indexes, tree.main, a.GetTask().GetRank())
	base := mgr.site.TaskDir(a.GetTask().GetId())
	if memoryDir := mgr.taskMemoryDir(a); memoryDir != "" && mgr.isInMemory(main.ref()) {
		base = memoryDir
	}
	dir = filepath.Join(base, resumeDirName)
	return tree, dir, mgr.stageMerged(ctx, a, tree, dir)
}

// readIndexes fetches the parts. The main part goes first, because all parts list the files that the
// ranks had inherited, and the node should fetch those only once.
func (mgr *Manager) readIndexes(ctx context.Context, tree *stagedTree) error {
	tree.indexes = make([]*savetree.Index, len(tree.parts))
	read := func(ctx context.Context, i int) error {
		return mgr.useResumePart(ctx, tree.parts[i], func(store *checkpoint.Store) error {
			c, err := store.Open(tree.parts[i].digest)
			if err != nil {
				return err
			}
			defer c.Close()
			tree.indexes[i], err = savetree.ReadIndex(c)
			return err
		})
	}
	if err := read(ctx, tree.main); err != nil {
		return err
	}
	fetches, ctx := errgroup.WithContext(ctx)
	fetches.SetLimit(maxConcurrentParts)
	for i := range tree.parts {
		if i != tree.main {
			fetches.Go(func() error { return read(ctx, i) })
		}
	}
	return fetches.Wait()
}

// fileGroup identifies the files that one call to StageSubset stages.
type fileGroup struct {
	part   int
	shared bool // the node's tasks link one copy of the files
}

// isImmutable reports whether an entry is a save that the script does not overwrite, so that several
// directories can link its files.
func isImmutable(e *savetree.Entry) bool {
	return e.Kind == savetree.Save && e.Series != e.Path && !e.Rewritten
}

// stageMerged creates dir with the files of the merged tree. The work happens in directories that only
// the agent can enter, because processes of the task's user may be running.
func (mgr *Manager) stageMerged(ctx context.Context, a *pb.Assignment, tree *stagedTree, dir string) error {
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return err
	}
	work := dir + ".parts"
	if err := cmp.Or(os.RemoveAll(work), os.Mkdir(work, 0o700)); err != nil {
		return err
	}
	defer os.RemoveAll(work)
	// A private checkpoint directory starts empty, so it needs a copy of every save.
	parent, _ := mgr.locateCheckpointDir(a)
	needsCopies := parent == exec.HomeDir(mgr.site.TaskDir(a.GetTask().GetId())) && mgr.taskMemoryDir(a) == ""
	groupOf := func(e *savetree.Entry, f savetree.File) fileGroup {
		return fileGroup{f.Part, needsCopies && isImmutable(e)}
	}
	staging, stagingCtx := errgroup.WithContext(ctx)
	staging.SetLimit(maxConcurrentParts)
	sources := map[fileGroup]string{}
	for group, names := range groupFiles(tree.merged, groupOf) {
		s := subsetStaging{part: tree.parts[group.part], names: names, uid: uid, gid: gid, inTmpfs: mgr.memory.ContainsPath(dir)}
		if !group.shared {
			s.dir = filepath.Join(work, strconv.Itoa(group.part))
			sources[group] = s.dir
			staging.Go(func() error { return mgr.stageSubset(stagingCtx, s) })
			continue
		}
		key := fmt.Sprintf("%s %d %d %d %s %q", a.GetTask().GetJobId(), a.GetTask().GetEpoch(), uid, gid, s.part.digest, names)
		shared, release := mgr.sharedCopies.acquire(key, dir+".shared"+strconv.Itoa(group.part))
		defer release()
		s.dir = filepath.Join(shared.dir, "files")
		s.writable = true
		sources[group] = s.dir
		staging.Go(func() error {
			return shared.ensure(stagingCtx, func() error {
				if err := os.MkdirAll(shared.dir, 0o700); err != nil {
					return err
				}
				return mgr.stageSubset(stagingCtx, s)
			})
		})
	}
	if err := staging.Wait(); err != nil {
		return err
	}
	merged := filepath.Join(work, resumeDirName)
	source := func(e *savetree.Entry, f savetree.File) string {
		return filepath.Join(sources[groupOf(e, f)], f.Stored)
	}
	if err := assembleTree(tree.merged, source, merged, uid, gid); err != nil {
		return err
	}
	return cmp.Or(os.RemoveAll(dir), os.Rename(merged, dir))
}

// groupFiles returns the stored paths of a tree's regular files, sorted within each group.
func groupFiles(tree *savetree.Index, groupOf func(*savetree.Entry, savetree.File) fileGroup) map[fileGroup][]string {
	groups := map[fileGroup][]string{}
	for i := range tree.Entries {
		for _, f := range tree.Entries[i].Files {
			if group := groupOf(&tree.Entries[i], f); f.Mode.IsRegular() {
				groups[group] = append(groups[group], f.Stored)
			}
		}
	}
	for _, names := range groups {
		slices.Sort(names)
	}
	return groups
}

// subsetStaging describes files of one part that a task needs in dir.
type subsetStaging struct {
	part     *resumePart
	names    []string // sorted
	dir      string
	uid, gid int
	inTmpfs  bool
	writable bool // the files must not be links to the store's files
}

func (mgr *Manager) stageSubset(ctx context.Context, s subsetStaging) error {
	return mgr.useResumePart(ctx, s.part, func(store *checkpoint.Store) error {
		m, err := store.Manifest(s.part.digest)
		if err != nil {
			return err
		}
		access := stagingAccess(store, s.inTmpfs)
		if s.writable {
			access = chunk.ReadWrite
		}
		include := func(file int) bool {
			_, found := slices.BinarySearch(s.names, m.Entries[file].Path)
			return found
		}
		_, err = store.StageSubset(ctx, s.part.digest, s.dir, s.uid, s.gid, access, include, s.part.requestedAt)
		return err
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

// assembleTree creates the directory top, with links to the staged files that source locates.
func assembleTree(tree *savetree.Index, source func(*savetree.Entry, savetree.File) string, top string, uid, gid int) error {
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
			case f.Mode.IsRegular():
				err = os.Link(source(&tree.Entries[i], f), to)
			default:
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
