package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file merges the parts of a tree, and decides which files the node gets before the task starts.

const (
	// maxConcurrentParts limits the parts of a tree that a task fetches or stages at a time. A restore
	// scales the limit with the cores.
	maxConcurrentParts = 4
	// maxConcurrentIndexes limits the indexes that a task reads at a time.
	maxConcurrentIndexes = 16
)

// stagedTree is the checkpoint directory from which a task resumes.
type stagedTree struct {
	parts     []*content.Part // sorted by rank
	manifests []*chunk.Manifest
	indexes   []*savetree.Index
	main      int             // position of the part that LLMOS_RESUME comes from
	merged    *savetree.Index // the files in the task's resume directory
	plan      *checkpoint.RestorePlan

	wholeParts bool             // the node fetches each part completely
	onDemand   map[string]bool  // the paths of the files that the mount serves
	omitted    []savetree.Entry // the saves for which the node has no space
}

// release lets the node drop the parts.
func (t *stagedTree) release() {
	for _, part := range t.parts {
		part.Release()
	}
}

// file returns the data of a regular file of the merged tree.
func (t *stagedTree) file(f savetree.File) *content.SourceFile {
	return t.parts[f.Part].File(f.Stored, f.Size)
}

// forEachFile calls fn for each regular file of the merged tree.
func (t *stagedTree) forEachFile(fn func(*savetree.Entry, savetree.File)) {
	for i := range t.merged.Entries {
		for _, f := range t.merged.Entries[i].Files {
			if f.Mode.IsRegular() {
				fn(&t.merged.Entries[i], f)
			}
		}
	}
}

// sizeOf returns the total size of the regular files that satisfy include.
func (t *stagedTree) sizeOf(include func(savetree.File) bool) (size int64) {
	t.forEachFile(func(_ *savetree.Entry, f savetree.File) {
		if include(f) {
			size += f.Size
		}
	})
	return size
}

// stageResumeTree stages the merged parts in the task's resume directory. The tree takes over main. The
// caller must release the tree, even after an error.
func (rs *Restorer) stageResumeTree(ctx context.Context, a *pb.Assignment, main *content.Part) (tree *stagedTree, dir string, err error) {
	memoryDir := rs.manager.Task(a).MemoryDir()
	// A store outside the cluster may delete the version during the attempt. In memory, all ranks of a
	// node need their own copies.
	tree = &stagedTree{parts: []*content.Part{main}, wholeParts: a.GetResume().GetStored() != nil || a.GetCheckpoint().GetMemoryEveryMs() > 0}
	for _, holding := range a.GetResumeParts() {
		part, err := rs.manager.OpenPart(holding)
		if err != nil {
			return tree, "", err
		}
		tree.parts = append(tree.parts, part)
	}
	slices.SortFunc(tree.parts, func(a, b *content.Part) int { return cmp.Compare(a.Checkpoint().GetRank(), b.Checkpoint().GetRank()) })
	tree.main = slices.Index(tree.parts, main)
	if err := rs.readIndexes(ctx, tree); err != nil {
		return tree, "", err
	}
	rank, saved := a.GetTask().GetRank(), main.Checkpoint()
	tree.merged = savetree.Merge(tree.indexes, tree.main, rank)
	isOwnPart := saved.GetRank() == rank && saved.GetWorldSize() == a.GetAttempt().GetWorldSize()
	tree.plan = checkpoint.PlanRestore(tree.merged, tree.indexes, tree.main, isOwnPart, rs.limits.FileBytes)
	if len(saved.GetTree().GetCoveredRanks()) > 0 { // the part has the shards of all ranks of a shared directory
		clear(tree.plan.Likely)
	}
	base := rs.manager.Site().TaskDir(a.GetTask().GetId())
	if memoryDir != "" && main.IsInMemory() {
		base = memoryDir
	}
	dir = filepath.Join(base, taskdir.ResumeDirName)
	return tree, dir, rs.stageWhatFits(ctx, a, tree, dir)
}

// readIndexes reads the index of each part. The main part goes first, because the parts of an earlier
// release all have the files that the ranks had inherited, and the node should fetch those only once.
func (rs *Restorer) readIndexes(ctx context.Context, tree *stagedTree) error {
	tree.indexes = make([]*savetree.Index, len(tree.parts))
	tree.manifests = make([]*chunk.Manifest, len(tree.parts))
	read := func(ctx context.Context, i int) (err error) {
		part := tree.parts[i]
		if tree.wholeParts {
			if err := part.Use(ctx, nil, func(*checkpoint.Store) error { return nil }); err != nil {
				return err
			}
		}
		if tree.manifests[i], err = part.Manifest(ctx); err == nil {
			tree.indexes[i], err = readIndex(ctx, part, tree.manifests[i])
		}
		return part.ExplainReadError(err)
	}
	if err := read(ctx, tree.main); err != nil {
		return err
	}
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(maxConcurrentIndexes)
	if tree.wholeParts {
		reads.SetLimit(chunk.ScaleWorkers(maxConcurrentParts))
	}
	for i := range tree.parts {
		if i != tree.main {
			reads.Go(func() error { return read(ctx, i) })
		}
	}
	return reads.Wait()
}

func readIndex(ctx context.Context, part *content.Part, m *chunk.Manifest) (*savetree.Index, error) {
	file, err := savetree.IndexFile(m)
	if err != nil {
		return nil, err
	}
	index := part.File(m.Entries[file].Path, m.Entries[file].Size)
	data, err := index.ReadAll(ctx)
	if err != nil {
		return nil, err
	}
	return savetree.Decode(data)
}

// stageWhatFits stages the tree in dir. Without a mount, it omits the older saves if the node has no space
// for them.
func (rs *Restorer) stageWhatFits(ctx context.Context, a *pb.Assignment, tree *stagedTree, dir string) error {
	isDeferrable := func(f savetree.File) bool { return !tree.plan.Likely[f.Path] && !tree.plan.Small[f.Path] }
	if tree.sizeOf(isDeferrable) <= rs.limits.TreeBytes {
		return rs.stageMerged(ctx, a, tree, dir)
	}
	need := tree.sizeOf(func(savetree.File) bool { return true })
	nextSave := 2 * tree.sizeOf(func(f savetree.File) bool { return tree.plan.Likely[f.Path] }) // in the directory and in the store
	freeBytes := rs.availableBytes() + rs.manager.Store.SharedCopyBytes(taskdir.RestoreScope(a)) - need - nextSave
	hasAllParts := !slices.ContainsFunc(tree.parts, func(p *content.Part) bool { return !p.IsLocal() })
	if (!hasAllParts || freeBytes < 0) && !tree.wholeParts && rs.canMountFor(a) {
		tree.onDemand = map[string]bool{}
		tree.forEachFile(func(_ *savetree.Entry, f savetree.File) {
			if isDeferrable(f) {
				tree.onDemand[f.Path] = true
			}
		})
		return rs.stageMerged(ctx, a, tree, dir)
	}
	// All nodes need a single part, and can relay it to each other if they store it.
	tree.wholeParts = tree.wholeParts || len(tree.parts) == 1 && freeBytes > need
	var noSpace error
	if hasAllParts || freeBytes >= 0 { // links and reflinks may need no space
		if noSpace = rs.stageMerged(ctx, a, tree, dir); !errors.Is(noSpace, checkpoint.ErrNoSpace) {
			return noSpace
		}
	}
	tree.omitted = tree.plan.OmitOlderSaves(func(f savetree.File) io.ReaderAt { return tree.file(f).ReaderAt(ctx) })
	if len(tree.omitted) == 0 && noSpace != nil {
		return noSpace
	}
	if len(tree.omitted) > 0 {
		rs.manager.ReportRejected(taskdir.Key(a), "directory", fmt.Sprintf("node %s has no space for all %s of retained saves and cannot fetch them on demand, "+
			"so llmos restored only the latest and the best saves, and omitted %s", rs.manager.Site().NodeName, humanize.CompactBytes(need), taskdir.NameEntries(tree.omitted)))
	}
	return rs.stageMerged(ctx, a, tree, dir)
}
