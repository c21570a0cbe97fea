package save

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file stores a detected save as a part of a tree.

const maxKeptSteps = 1024 // the servers' limit on CheckpointTree.kept_steps

const unstablePathNotice = "the absolute path of the checkpoint directory changes between attempts on node %s, so the Trainer and Lightning " +
	"may not find their best checkpoint after a restart; set a workdir, or run the agent as root"

// storeWriting tells the servers that this rank has begun a save. After an error, the next scan tries
// again.
func (sv *Saver) storeWriting(w *checkpoint.WritingSave) {
	ref, err := sv.addPart(func(store *checkpoint.Store) (*chunk.Manifest, error) { return sv.tree.AddEmptyTree(sv.ctx, store) },
		func(m *chunk.Manifest) (checkpoint.Ref, error) {
			return sv.newPartRef(m, &w.Entry, w.Entry.Path, w.Save.Saved, &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_WRITING, Saves: savesToProto(w.Save)})
		})
	if err == nil {
		sv.tree.CommitWriting(w)
		sv.notePart(ref)
	}
}

func (sv *Saver) storeTree(dir checkpoint.TreeDir, plan *checkpoint.TreePlan, users taskdir.DirUsers, ended bool) error {
	err := sv.fetchAndStoreTree(dir, plan, users, ended)
	if errors.Is(err, checkpoint.ErrDamaged) { // the second try fetches the damaged files
		return sv.fetchAndStoreTree(dir, plan, users, ended)
	}
	return err
}

func (sv *Saver) fetchAndStoreTree(dir checkpoint.TreeDir, plan *checkpoint.TreePlan, users taskdir.DirUsers, ended bool) error {
	copier, start := sv.treeCopier(dir), time.Now()
	fetch, err := sv.fetchKeptFiles(copier, plan, ended)
	defer fetch.unpin(sv.manager.Store)
	if err != nil {
		return err
	}
	copier.Lost = fetch.failed
	ref, err := sv.addPart(func(store *checkpoint.Store) (*chunk.Manifest, error) {
		return sv.tree.AddTree(sv.ctx, store, copier, plan)
	}, func(m *chunk.Manifest) (checkpoint.Ref, error) {
		tree, err := sv.describeTree(m, plan, users)
		if err != nil {
			return checkpoint.Ref{}, err
		}
		ref, err := sv.newPartRef(m, &plan.Primary, plan.Index.Primary, plan.Saved, tree)
		ref.FallbackLevel = plan.Level
		return ref, err
	})
	if err != nil {
		return err
	}
	sv.tree.Commit(plan, ref.Digest)
	sv.pinTrackedParts()
	sv.manager.Log().Info("checkpoint stored", "checkpoint", ref.Key, "bytes", ref.Size, "took", time.Since(start))
	sv.notePart(ref)
	sv.reportLostSaves(plan, fetch.err)
	return nil
}

func (sv *Saver) treeCopier(dir checkpoint.TreeDir) checkpoint.TreeCopier {
	return checkpoint.TreeCopier{Dir: dir, OwnerUID: sv.ownerUID, Open: sv.openStoredPart}
}

// addPart stores the content that add creates, under the Ref that describe returns.
func (sv *Saver) addPart(add func(*checkpoint.Store) (*chunk.Manifest, error), describe func(*chunk.Manifest) (checkpoint.Ref, error)) (ref checkpoint.Ref, err error) {
	return sv.addInMemoryOrOnDisk(sv.tree.InMemory, func(store *checkpoint.Store) (checkpoint.Ref, error) {
		m, err := add(store)
		if err != nil {
			return checkpoint.Ref{}, err
		}
		defer store.Unpin(m.Digest())
		ref, err := describe(m)
		if err != nil {
			return ref, err
		}
		return ref, store.PutRef(ref)
	})
}

// openStoredPart opens a part in either tier. It prefers memory, where the next tree can link the
// files.
func (sv *Saver) openStoredPart(d checkpoint.Digest) (*chunk.Content, error) {
	return cmp.Or(sv.manager.Memory().FindStoreWith(d), sv.manager.Store).Open(d)
}

// newPartRef returns the Ref of the task's next part.
func (sv *Saver) newPartRef(m *chunk.Manifest, e *savetree.Entry, name string, saved time.Time, tree *pb.CheckpointTree) (checkpoint.Ref, error) {
	ref := checkpoint.Ref{Key: sv.baseKey, Name: strings.ToValidUTF8(path.Base(name), "?"), Digest: m.Digest(), Size: m.TotalSize(), Files: m.NumFiles(),
		SavedMS: max(saved.UnixMilli(), sv.tree.lastSaved), FallbackLevel: e.Level, WorldSize: sv.worldSize, Proof: sv.proof}
	ref.Revision = sv.tree.Revision + 1
	if ref.Step = e.Step; e.Step == savetree.NoStep {
		ref.Step = max(time.Unix(0, e.Written).Unix(), 0)
	}
	tree.EntryPath = strings.ToValidUTF8(name, "?")
	encoded, err := proto.Marshal(tree)
	ref.Tree = checkpoint.EncodedTree(encoded)
	return ref, err
}

// describeEntry returns the size of a save, and a hash of its paths and data.
func describeEntry(entry *dirtree.Tree) *pb.CheckpointContent {
	described := &pb.CheckpointContent{}
	hash := sha256.New()
	for _, e := range entry.Entries {
		if e.Mode.IsRegular() {
			described.Files++
			described.SizeBytes += e.Size
			_, _ = fmt.Fprintf(hash, "%q %x\n", path.Join(entry.Name, e.Path), e.Content.Manifest().FileSum(int(e.File)))
		}
	}
	described.ManifestSha256 = hash.Sum(nil)
	return described
}

func (sv *Saver) describeTree(m *chunk.Manifest, plan *checkpoint.TreePlan, users taskdir.DirUsers) (*pb.CheckpointTree, error) {
	merged := savetree.Merge([]*savetree.Index{plan.Stored}, 0, sv.baseKey.Rank)
	entry, err := merged.Tree([]dirtree.Content{dirtree.ManifestOnly{Of: m}}, plan.Index.Primary)
	if err != nil {
		return nil, err
	}
	tree := &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_FINISHED, First: plan.First, Explicit: plan.Explicit}
	tree.Saves = savesToProto(plan.Saves...)
	tree.OtherContent = describeEntry(entry)
	model, final := checkpoint.FindTreeModels(m, plan.Index, &plan.Primary, sv.tree.assignment.GetCheckpoint().GetModel())
	tree.Model = modelToProto(model)
	tree.FinalModel = modelToProto(final)
	if plan.Primary.Shard {
		tree.State = pb.TreeState_TREE_STATE_QUIET
	}
	tree.CoveredRanks = sv.coveredRanks(users)
	tree.RestoredEntry = plan.RestoredEntry
	if sv.worldSize > 1 {
		tree.KeptSteps = plan.KeptSteps(maxKeptSteps)
	}
	if site := sv.manager.Site(); !sv.tree.InMemory && !site.HasStableCheckpointPath(sv.tree.assignment) {
		tree.Notice = fmt.Sprintf(unstablePathNotice, site.NodeName)
	}
	return tree, nil
}

func savesToProto(saves ...checkpoint.TreeSave) (out []*pb.TreeSave) {
	for _, s := range saves {
		if s.Restored {
			out = append(out, &pb.TreeSave{Series: s.Series, Step: s.Step, SavedMs: max(s.Saved.UnixMilli(), 0), Restored: true})
			continue
		}
		out = append(out, &pb.TreeSave{Series: s.Series, Step: s.Step, BeganMs: s.Began.UnixMilli(), SavedMs: s.Saved.UnixMilli(), GapMs: s.Gap.Milliseconds()})
	}
	return out
}

func modelToProto(m *checkpoint.Model) *pb.SavedModel {
	if m == nil {
		return nil
	}
	return &pb.SavedModel{Path: strings.ToValidUTF8(m.Path, "?"), Sha256: m.Sum, Problem: m.Problem}
}
