package content

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file contains the CheckpointSaver logic for tasks whose checkpoints are whole directories.

const (
	// trackerFile holds a task's TreeTracker, in the task's record directory. A task without this file
	// stores single entries.
	trackerFile      = "checkpoint-tree"
	defaultKeptSaves = 3
	maxKeptSteps     = 1024 // the servers' limit on CheckpointTree.kept_steps
	// maxTreesPerScan bounds the work for a task that saves faster than the node stores.
	maxTreesPerScan = 64
)

const unstablePathNotice = "the absolute path of the checkpoint directory changes between attempts on node %s, so the Trainer and Lightning " +
	"may not find their best checkpoint after a restart; set a workdir, or run the agent as root"

// treeRecorder is the CheckpointSaver state for trees.
type treeRecorder struct {
	*checkpoint.TreeTracker
	assignment       *pb.Assignment
	unpin            func() // releases the parts that hold the tracker's files
	nextScan         time.Time
	pacer            scanPacer
	retryAt          time.Time
	unavailableSince time.Time       // since when the files that the rank keeps cannot be fetched
	lastSaved        int64           // SavedMS of the latest part
	reported         map[string]bool // the problems of the directory that the user has seen
}

func (mgr *Manager) treeOptions(a *pb.Assignment) checkpoint.TreeOptions {
	_, link := mgr.memoryDirAndLink(a)
	return checkpoint.TreeOptions{Rank: a.GetTask().GetRank(), InGang: a.GetAttempt().GetWorldSize() > 1, InMemory: link != "",
		Keep: cmp.Or(int(a.GetCheckpoint().GetKeep()), defaultKeptSaves), PerRank: savesPerRank(a.GetCheckpoint()),
		IsAuxiliary: a.GetRole().GetAuxiliary()}
}

func (mgr *Manager) trackerPath(taskID string) string {
	return filepath.Join(mgr.site.RecordDir(taskID), trackerFile)
}

// saveBaseline writes the tracker of a task that has not started. It does not sync the file, because a
// sync can wait for the restored files to reach the disk. A power failure ends the task in any case.
func (mgr *Manager) saveBaseline(taskID string, t *checkpoint.TreeTracker) error {
	var state bytes.Buffer
	if err := t.Save(&state); err != nil {
		return err
	}
	return os.WriteFile(mgr.trackerPath(taskID), state.Bytes(), 0o600)
}

func (mgr *Manager) saveTracker(taskID string, t *checkpoint.TreeTracker) error {
	var state bytes.Buffer
	if err := t.Save(&state); err != nil {
		return err
	}
	return atomicfile.Write(mgr.trackerPath(taskID), state.Bytes(), 0o600)
}

// reportFallback tells the user that a task stores single entries instead of its directory.
func (mgr *Manager) reportFallback(key checkpoint.Key, reason string) {
	mgr.reportRejected(key, "directory", reason+", so llmos stores only single checkpoints of this task and not the files next to them")
}

// loadTreeRecorder continues with the tracker that the task's staging, or an earlier agent process, left.
func (sv *CheckpointSaver) loadTreeRecorder(a *pb.Assignment) {
	state, err := os.ReadFile(sv.manager.trackerPath(sv.taskID))
	if errors.Is(err, fs.ErrNotExist) {
		sv.leaveSharedScan(a)
		return
	}
	tracker, loadErr := checkpoint.LoadTreeTracker(sv.manager.treeOptions(a), bytes.NewReader(state))
	sv.tree = &treeRecorder{TreeTracker: tracker, assignment: a, unpin: func() {}, reported: map[string]bool{}}
	if err = cmp.Or(err, loadErr); err != nil {
		sv.manager.reportRejected(sv.baseKey, "directory", "cannot read the record of the checkpoint directory, so llmos stores no further checkpoints of this attempt: "+err.Error())
		sv.scanDir = ""
		return
	}
	for _, ref := range sv.storedRefs() {
		tracker.Revision = max(tracker.Revision, ref.Revision)
	}
	sv.pinTrackedParts()
}

// leaveSharedScan stops the scans of a task that stores single entries and shares its directory with
// local rank 0.
func (sv *CheckpointSaver) leaveSharedScan(a *pb.Assignment) {
	if sharesWorkdirWithLowerRank(a) {
		sv.scanDir = ""
	}
}

// fallBackToEntries makes the task store single entries from now on.
func (sv *CheckpointSaver) fallBackToEntries(reason string) {
	sv.storeKeptPart(sv.tree.PlanOwedPart(sv.manager.now()), dirUsers{}, true)
	sv.manager.reportFallback(sv.baseKey, reason)
	sv.recordTreeSaves()
	_ = os.Remove(sv.manager.trackerPath(sv.taskID)) // a restarted agent would fall back again
	sv.tree.unpin()
	sv.leaveSharedScan(sv.tree.assignment)
	sv.tree = nil
	sv.hasStored = false
}

// pinTrackedParts keeps the parts from which the next tree takes its unchanged files.
func (sv *CheckpointSaver) pinTrackedParts() {
	var releases []func()
	for _, d := range sv.tree.Contents() {
		store := cmp.Or(sv.manager.memory.FindStoreWith(d), sv.manager.Store)
		if store.Pin(d) == nil {
			releases = append(releases, func() {
				store.Unpin(d)
				store.RemoveIfUnpinned(d)
			})
		}
	}
	sv.tree.unpin()
	sv.tree.unpin = func() {
		for _, release := range releases {
			release()
		}
		releases = nil
	}
}

// scanTree stores the finished changes of the checkpoint directory. It returns false if the task must
// store single entries instead.
func (sv *CheckpointSaver) scanTree(ended bool, users dirUsers) bool {
	r, now := sv.tree, sv.manager.now()
	if sv.scanDir == "" || !sv.isDirComplete() {
		return true
	}
	if users.otherJob != "" {
		sv.fallBackToEntries("job " + users.otherJob + " is using the same checkpoint directory")
		return false
	}
	if !ended && (now.Before(r.nextScan) || now.Before(r.retryAt)) {
		return true
	}
	for range maxTreesPerScan {
		obs, outside := sv.observe(ended, users)
		if outside != "" {
			sv.fallBackToEntries("the task announced the checkpoint " + outside + ", which is not a file or directory in checkpoint.path")
			return false
		}
		more, err := sv.storeNextTree(obs, users)
		if errors.Is(err, checkpoint.ErrTooManyFiles) {
			sv.fallBackToEntries(err.Error())
			return false
		}
		if more && sv.ctx.Err() == nil {
			continue
		}
		if !errors.Is(err, errKeptFilesUnavailable) && sv.ctx.Err() == nil {
			sv.storeKeptPart(r.PlanKeptPart(sv.treeDir(), obs), users, ended)
		}
		break
	}
	sv.freeDroppedEntries()
	sv.freeDeletedSaves()
	return true
}

// observe describes the task to the tracker. outside is an announced path that no tree can hold.
func (sv *CheckpointSaver) observe(ended bool, users dirUsers) (obs *checkpoint.Observation, outside string) {
	root, dir := sv.rootAndRelPath(sv.scanDir)
	obs = &checkpoint.Observation{Announcements: map[string]checkpoint.Announcement{}, Tolerance: checkpoint.ClockTolerance(root, dir),
		OnlyAnnounced: len(users.ranks) > 0 && users.ranks[0] < sv.baseKey.Rank}
	obs.Leader, obs.Leads = sv.manager.leaderTree(sv.baseKey)
	obs.Task, obs.Now = sv.taskState(ended)
	if obs.Task == checkpoint.TaskSucceeded && users.running && !obs.OnlyAnnounced { // other ranks may still be writing
		obs.Task = checkpoint.TaskTerminated
	}
	if sv.watcher != nil {
		obs.Renames = sv.watcher.Renames()
	}
	for p, state := range sv.paths {
		if state.announcement == nil {
			continue
		}
		name, inside := sv.pathInTree(p)
		if info, err := root.Lstat(path.Join(dir, name)); !inside || name == "." || err == nil && info.Mode()&fs.ModeSymlink != 0 {
			return nil, state.announcement.Path
		}
		a := checkpoint.Announcement{Step: state.announcement.Step}
		if ns := state.announcement.TimeNS; ns > 0 {
			a.At = time.Unix(0, ns)
		}
		obs.Announcements[name] = a
	}
	return obs, ""
}

// pathInTree converts a saver path to a path relative to the checkpoint directory.
func (sv *CheckpointSaver) pathInTree(p string) (name string, inside bool) {
	if sv.scanDir == "." {
		return p, !strings.HasPrefix(p, homePathPrefix)
	}
	return cmp.Or(strings.TrimPrefix(strings.TrimPrefix(p, sv.scanDir), "/"), "."), savetree.IsWithin(p, sv.scanDir)
}

func (sv *CheckpointSaver) treeDir() checkpoint.TreeDir {
	dir := sv.manager.treeDir(sv.rootAndRelPath(sv.scanDir))
	dir.Locate = func(name string) (string, bool) {
		p, err := sv.resolveTaskPath(name)
		name, inside := sv.pathInTree(p)
		return name, inside && err == nil
	}
	return dir
}

// storeNextTree scans the directory and stores at most one tree. It reports whether another scan may
// find more to store.
func (sv *CheckpointSaver) storeNextTree(obs *checkpoint.Observation, users dirUsers) (more bool, err error) {
	r, dir, start := sv.tree, sv.treeDir(), time.Now()
	scan, err := r.Scan(dir, obs)
	if errors.Is(err, checkpoint.ErrRejected) {
		sv.reportOnce(path.Base(sv.scanDir), rejectionReason(err))
	}
	if err != nil || !sv.isDirComplete() {
		return false, err
	}
	sv.watchDirs(scan.Containers...)
	decision := r.Plan(scan)
	if pause := r.pacer.pauseAfter(time.Since(start)); pause > 0 && decision.Tree == nil {
		r.nextScan = sv.manager.now().Add(pause)
	}
	for _, name := range scan.Unselected {
		sv.reportOnce(name, "the directory is not a checkpoint, but contains checkpoints; in the job file, set checkpoint: {path: "+name+"}")
	}
	for _, name := range decision.Resolved {
		sv.forgetPath(path.Join(sv.scanDir, name))
	}
	if decision.Writing != nil {
		sv.storeWriting(decision.Writing)
	}
	// A later save hides the report of a skipped one, so the report comes last.
	defer func() {
		for _, skipped := range decision.Skipped {
			sv.manager.reportRejected(sv.baseKey, skipped.Name, skipped.Reason)
		}
	}()
	plan := decision.Tree
	if plan == nil {
		return false, nil
	}
	name, ended := path.Base(plan.Index.Primary), obs.Task != checkpoint.TaskRunning
	err = sv.storeTree(dir, plan, users, ended)
	switch failed := checkpoint.FailedFile(err); {
	case err == nil:
		return true, nil
	case sv.ctx.Err() != nil, errors.Is(err, checkpoint.ErrTooManyFiles), errors.Is(err, checkpoint.ErrChanged) && !ended:
	case errors.Is(err, checkpoint.ErrNoSpace) && !ended, errors.Is(err, errKeptFilesUnavailable):
		r.retryAt = sv.manager.now().Add(diskFullRetryDelay)
		sv.manager.reportRejected(sv.baseKey, name, err.Error())
	case failed != "" && !errors.Is(err, checkpoint.ErrNoSpace) && r.Reject(plan, failed, rejectionReason(err)+"; "+sv.retainUnstoredCheckpoint(path.Join(sv.scanDir, failed))):
		return true, nil
	default:
		r.retryAt = sv.manager.now().Add(diskFullRetryDelay)
		sv.manager.reportRejected(sv.baseKey, name, rejectionReason(err)+"; "+sv.retainUnstoredCheckpoint(path.Join(sv.scanDir, plan.Index.Primary)))
	}
	return false, err
}

func (sv *CheckpointSaver) reportOnce(name, reason string) {
	if !sv.tree.reported[reason] && len(sv.tree.reported) < maxTreesPerScan {
		sv.tree.reported[reason] = true
		sv.manager.reportRejected(sv.baseKey, name, reason)
	}
}

// addPart stores the content that add creates, under the Ref that describe returns.
func (sv *CheckpointSaver) addPart(add func(*checkpoint.Store) (*chunk.Manifest, error), describe func(*chunk.Manifest) (checkpoint.Ref, error)) (ref checkpoint.Ref, err error) {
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

// newPartRef returns the Ref of the task's next part.
func (sv *CheckpointSaver) newPartRef(m *chunk.Manifest, e *savetree.Entry, name string, saved time.Time, tree *pb.CheckpointTree) (checkpoint.Ref, error) {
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

// storeWriting tells the servers that this rank has begun a save. After an error, the next scan tries
// again.
func (sv *CheckpointSaver) storeWriting(w *checkpoint.WritingSave) {
	ref, err := sv.addPart(func(store *checkpoint.Store) (*chunk.Manifest, error) { return sv.tree.AddEmptyTree(sv.ctx, store) },
		func(m *chunk.Manifest) (checkpoint.Ref, error) {
			return sv.newPartRef(m, &w.Entry, w.Entry.Path, w.Save.Saved, &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_WRITING, Saves: savesToProto(w.Save)})
		})
	if err == nil {
		sv.tree.CommitWriting(w)
		sv.notePart(ref)
	}
}

func (sv *CheckpointSaver) storeTree(dir checkpoint.TreeDir, plan *checkpoint.TreePlan, users dirUsers, ended bool) error {
	err := sv.fetchAndStoreTree(dir, plan, users, ended)
	if errors.Is(err, checkpoint.ErrDamaged) { // the second try fetches the damaged files
		return sv.fetchAndStoreTree(dir, plan, users, ended)
	}
	return err
}

func (sv *CheckpointSaver) fetchAndStoreTree(dir checkpoint.TreeDir, plan *checkpoint.TreePlan, users dirUsers, ended bool) error {
	copier, start := checkpoint.TreeCopier{Dir: dir, OwnerUID: sv.ownerUID, Open: sv.manager.openPart}, time.Now()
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
		return sv.newPartRef(m, &plan.Primary, plan.Index.Primary, plan.Saved, tree)
	})
	if err != nil {
		return err
	}
	sv.tree.Commit(plan, ref.Digest)
	sv.pinTrackedParts()
	sv.manager.log.Info("checkpoint stored", "checkpoint", ref.Key, "bytes", ref.Size, "took", time.Since(start))
	sv.notePart(ref)
	sv.reportLostSaves(plan, fetch.err)
	return nil
}

// notePart reports a part that the tracker has committed.
func (sv *CheckpointSaver) notePart(ref checkpoint.Ref) {
	sv.tree.lastSaved = ref.SavedMS
	sv.noteStored(ref)
	sv.manager.reportStored(ref)
	if err := sv.manager.saveTracker(sv.taskID, sv.tree.TreeTracker); err != nil {
		sv.manager.log.Warn("failed to record the state of a checkpoint directory; a restarted agent will store the latest save again", "task", sv.taskID, "error", err)
	}
}

// openPart opens a part in either tier. It prefers memory, where the next tree can link the files.
func (mgr *Manager) openPart(d checkpoint.Digest) (*chunk.Content, error) {
	return cmp.Or(mgr.memory.FindStoreWith(d), mgr.Store).Open(d)
}

func (sv *CheckpointSaver) describeTree(m *chunk.Manifest, plan *checkpoint.TreePlan, users dirUsers) (*pb.CheckpointTree, error) {
	entry, _, err := savetree.Merge([]*savetree.Index{plan.Stored}, 0, sv.baseKey.Rank).Compose([]*chunk.Manifest{m}, plan.Index.Primary)
	if err != nil {
		return nil, err
	}
	digest := entry.Digest()
	tree := &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_FINISHED, Saves: savesToProto(plan.Saves...), First: plan.First, Explicit: plan.Explicit,
		OtherContent: &pb.CheckpointContent{ManifestSha256: digest[:], SizeBytes: entry.TotalSize(), Files: clampFileCount(entry.NumFiles())}}
	model, final := checkpoint.FindTreeModels(m, plan.Index, &plan.Primary, sv.tree.assignment.GetCheckpoint().GetModel())
	tree.Model = modelToProto(model)
	tree.FinalModel = modelToProto(final)
	if plan.Primary.Shard {
		tree.State = pb.TreeState_TREE_STATE_QUIET
	}
	if len(users.ranks) > 0 && users.ranks[0] > sv.baseKey.Rank {
		tree.CoveredRanks = slices.DeleteFunc(slices.Clone(users.ranks), func(rank int32) bool {
			// If this rank announces its own shard, the node's other ranks will announce theirs.
			return sv.perRank && sv.announces && slices.Contains(users.localRanks, rank)
		})
	}
	if sv.worldSize > 1 {
		tree.KeptSteps = plan.KeptSteps(maxKeptSteps)
	}
	if site := sv.manager.site; !sv.tree.InMemory && !site.HasStableCheckpointPath(sv.tree.assignment) {
		tree.Notice = fmt.Sprintf(unstablePathNotice, site.NodeName)
	}
	return tree, nil
}

func savesToProto(saves ...checkpoint.TreeSave) (out []*pb.TreeSave) {
	for _, s := range saves {
		out = append(out, &pb.TreeSave{Series: s.Series, Step: s.Step, BeganMs: s.Began.UnixMilli(), SavedMs: s.Saved.UnixMilli(), GapMs: s.Gap.Milliseconds()})
	}
	return out
}

// leaderTree returns what the servers know of the rank that leads a task's gang, or nil if that is the
// task's own rank or not known yet.
func (mgr *Manager) leaderTree(task checkpoint.Key) (other *checkpoint.LeaderTree, isOwn bool) {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	for _, r := range mgr.treeRetention {
		switch {
		case r.JobId != task.Job || r.Epoch != task.Epoch:
		case r.LeadingRank == task.Rank:
			return nil, true
		default:
			return &checkpoint.LeaderTree{KeptSteps: r.KeptSteps, Saved: time.UnixMilli(r.SavedMs), Explicit: r.Explicit}, false
		}
	}
	return nil, false
}

// freeDroppedEntries deletes the older saves from an in-memory directory once no part in memory has them.
func (sv *CheckpointSaver) freeDroppedEntries() {
	if !sv.tree.InMemory || len(sv.tree.Dropped) == 0 {
		return
	}
	root, dir := sv.rootAndRelPath(sv.scanDir)
	refs := slices.DeleteFunc(sv.storedRefs(), func(ref checkpoint.Ref) bool { return !sv.manager.isInMemory(ref) })
	for name, dropped := range sv.tree.Dropped {
		inUse := slices.ContainsFunc(refs, func(ref checkpoint.Ref) bool { return dropped.First <= ref.Revision && ref.Revision <= dropped.Last })
		if !inUse && root.RemoveAll(path.Join(dir, name)) == nil {
			sv.tree.Forget(name)
		}
	}
}
