package content

import (
	"cmp"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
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

// stageMerged creates dir with the files of the merged tree. The work happens in a directory that only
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
	files := tree.merged.FilesByPath()
	wanted := make([]map[string]bool, len(tree.parts))
	for _, f := range files {
		if f.Mode.IsRegular() {
			if wanted[f.Part] == nil {
				wanted[f.Part] = map[string]bool{}
			}
			wanted[f.Part][f.Stored] = true
		}
	}
	inTmpfs := mgr.memory.ContainsPath(dir)
	staging, stagingCtx := errgroup.WithContext(ctx)
	staging.SetLimit(maxConcurrentParts)
	for i, part := range tree.parts {
		if wanted[i] == nil {
			continue
		}
		staging.Go(func() error {
			return mgr.useResumePart(stagingCtx, part, func(store *checkpoint.Store) error {
				m, err := store.Manifest(part.digest)
				if err != nil {
					return err
				}
				include := func(file int) bool { return wanted[i][m.Entries[file].Path] }
				_, err = store.StageSubset(stagingCtx, part.digest, filepath.Join(work, strconv.Itoa(i)), uid, gid, stagingAccess(store, inTmpfs), include, part.requestedAt)
				return err
			})
		})
	}
	if err := staging.Wait(); err != nil {
		return err
	}
	merged := filepath.Join(work, resumeDirName)
	if err := assembleTree(files, work, merged, uid, gid); err != nil {
		return err
	}
	return cmp.Or(os.RemoveAll(dir), os.Rename(merged, dir))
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

// assembleTree moves the files of the parts that are staged in work into the new directory top.
func assembleTree(files map[string]savetree.File, work, top string, uid, gid int) error {
	if err := os.Mkdir(top, 0o700); err != nil {
		return err
	}
	for _, f := range files {
		to := filepath.Join(top, f.Path)
		err := os.MkdirAll(filepath.Dir(to), 0o755)
		switch {
		case err != nil:
		case f.Mode.IsDir():
			err = os.MkdirAll(to, 0o755)
		case f.Mode.IsRegular():
			err = os.Rename(filepath.Join(work, strconv.Itoa(f.Part), f.Stored), to)
		default:
			err = os.Symlink(f.Link, to)
		}
		if err != nil {
			return err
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
