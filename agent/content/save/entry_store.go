package save

import (
	"cmp"
	"errors"
	"io/fs"
	"slices"

	"llmos/agent/checkpoint"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file copies a finished save into the store and chooses its key.

// maxDeepScans is the number of most recently stored directories whose files every scan examines. An
// older directory is examined only if the directory itself changes or is announced, because a job
// can have thousands of them.
const maxDeepScans = 4

// storeCandidate stores an entry or reports why it was rejected.
func (sv *Saver) storeCandidate(f checkpointCandidate, ended bool) {
	state, key := sv.state(f.path), sv.baseKey
	key.Step = f.step()
	if f.RejectReason != "" {
		state.markHandled(f)
		sv.manager.ReportRejected(key, f.Name, f.RejectReason)
		return
	}
	if state.wasStored() && state.stored == f.Fingerprint && state.storedStep == key.Step || sv.isDuplicateStep(f) {
		sv.recordStoredEntry(f.path, f.WriteTime, sv.newest)
		state.markHandled(f)
		return
	}
	start := sv.manager.Now()
	ref, err := sv.storeAsNextRevision(f, key, ended)
	switch {
	case err == nil:
		sv.markStored(f, ref)
		sv.manager.Log().Info("checkpoint stored", "checkpoint", ref.Key, "bytes", ref.Size, "took", sv.manager.Now().Sub(start))
		sv.manager.ReportStored(ref)
	case sv.ctx.Err() != nil:
	case errors.Is(err, checkpoint.ErrChanged) && !ended:
	case errors.Is(err, checkpoint.ErrNoSpace):
		state.retryAt = sv.manager.Now().Add(diskFullRetryDelay)
		reason := err.Error()
		if ended {
			reason += "; " + sv.retainUnstoredCheckpoint(f.path)
		}
		sv.manager.ReportRejected(key, f.Name, reason)
	case sv.isMissing(f.path):
		state.markHandled(f)
		if !sv.isSuperseded(f) {
			sv.manager.ReportRejected(key, f.Name, rejectionReason(err))
		}
	default:
		state.markHandled(f)
		sv.manager.ReportRejected(key, f.Name, rejectionReason(err)+"; "+sv.retainUnstoredCheckpoint(f.path))
	}
}

func (sv *Saver) isMissing(p string) bool {
	root, rel := sv.rootAndRelPath(p)
	_, err := root.Lstat(rel)
	return errors.Is(err, fs.ErrNotExist)
}

// isSuperseded reports whether the task has announced a later save than the announced save f. Scripts delete
// such saves, and a restarted agent gets their announcements again.
func (sv *Saver) isSuperseded(f checkpointCandidate) bool {
	return f.announcement != nil && f.announcement.Number < sv.lastAnnouncement
}

// markHandled makes the saver ignore the entry until the entry changes or is announced again.
func (s *pathState) markHandled(f checkpointCandidate) {
	s.handled, s.announcement, s.skipReason = f.Fingerprint, nil, ""
}

// storeAsNextRevision stores an entry without replacing an earlier save of the same step. If the
// content equals that of the earlier save, the result is the earlier Ref.
func (sv *Saver) storeAsNextRevision(f checkpointCandidate, key checkpoint.Key, ended bool) (checkpoint.Ref, error) {
	root, rel := sv.rootAndRelPath(f.path)
	src := checkpoint.Source{Root: root, Path: rel, Owner: sv.ownerUID, TaskExited: ended, FallbackLevel: f.fallbackLevel(), WorldSize: sv.worldSize, Proof: sv.proof}
	if f.Fingerprint.Top != "" {
		src.Verify = checkpoint.WatchForChanges(root, rel, f.Entry)
	}
	savedMS := f.LastChange().UnixMilli()
	earlier, found := sv.latestSaveOf(key.Step)
	if found {
		savedMS = max(savedMS, earlier.SavedMS+1) // the times of a step's revisions must increase
		key.Revision = earlier.Revision + 1
	}
	ref, err := sv.storeInMemoryOrOnDisk(f, src, key, savedMS)
	if err != nil || key.Revision == 0 || !sv.haveSameFiles(ref.Digest, earlier.Digest) {
		return ref, err
	}
	if _, kept := sv.manager.FindRef(earlier.Key, earlier.Digest); !kept {
		return ref, nil
	}
	sv.manager.Store.DropRef(key)
	sv.manager.Memory().DropRef(key)
	return earlier, nil
}

// haveSameFiles reports whether two stored saves differ at most in their modification times.
func (sv *Saver) haveSameFiles(a, b checkpoint.Digest) bool {
	var sums []checkpoint.Digest
	for _, d := range []checkpoint.Digest{a, b} {
		m, err := cmp.Or(sv.manager.Memory().FindStoreWith(d), sv.manager.Store).Manifest(d)
		if err != nil {
			return false
		}
		sums = append(sums, dirtree.FilesSum(m))
	}
	return sums[0] == sums[1]
}

// storedRefs returns the checkpoints of this task that the node has.
func (sv *Saver) storedRefs() []checkpoint.Ref {
	return slices.DeleteFunc(append(sv.manager.Store.Refs(), sv.manager.Memory().Refs()...), func(ref checkpoint.Ref) bool {
		return ref.Artifact != "" || ref.Job != sv.baseKey.Job || ref.Epoch != sv.baseKey.Epoch || ref.Rank != sv.baseKey.Rank
	})
}

// latestSaveOf returns this task's latest stored save of a step.
func (sv *Saver) latestSaveOf(step int64) (latest checkpoint.Ref, found bool) {
	for _, ref := range sv.storedRefs() {
		if ref.Step == step && (!found || ref.Revision > latest.Revision) {
			latest, found = ref, true
		}
	}
	return latest, found
}

// markStored records that the entry was stored as ref.
func (sv *Saver) markStored(f checkpointCandidate, ref checkpoint.Ref) {
	state := sv.state(f.path)
	if sv.isHardLinked(f) { // the store may have backdated the linked files
		root, rel := sv.rootAndRelPath(f.path)
		if now, exists := checkpoint.ScanEntry(root, rel, checkpoint.Fingerprint{}); exists && !now.WriteTime.After(f.WriteTime) {
			f.Fingerprint = now.Fingerprint
		}
	}
	sv.trackInMemory(f, ref.Key)
	sv.recordStoredEntry(f.path, f.WriteTime, ref)
	state.markHandled(f)
	state.stored, state.storedStep, state.renameUsed = f.Fingerprint, ref.Step, f.renamedAt
	sv.noteStored(ref)
	if !f.IsDir || !f.HasStep() {
		return
	}
	sv.recentlyStored = append(slices.DeleteFunc(sv.recentlyStored, func(p string) bool { return p == f.path }), f.path)
	if len(sv.recentlyStored) > maxDeepScans {
		if oldest := sv.paths[sv.recentlyStored[0]]; oldest != nil {
			oldest.handled.Tree = ""
		}
		sv.recentlyStored = sv.recentlyStored[1:]
	}
}

// noteStored makes ref the newest checkpoint, unless the job would rather resume from another.
func (sv *Saver) noteStored(ref checkpoint.Ref) {
	order := cmp.Or(cmp.Compare(sv.newest.FallbackLevel, ref.FallbackLevel), cmp.Compare(ref.Step, sv.newest.Step), cmp.Compare(ref.Revision, sv.newest.Revision))
	if ref.Tree != "" {
		order = cmp.Compare(ref.Revision, sv.newest.Revision)
	}
	if !sv.hasStored || order >= 0 {
		sv.newest, sv.hasStored = ref, true
	}
}

// isDuplicateStep reports whether another file with the same embedded step was already stored, as
// happens with Lightning's last.ckpt.
func (sv *Saver) isDuplicateStep(f checkpointCandidate) bool {
	if f.Step == 0 || f.announcement != nil {
		return false
	}
	for p, state := range sv.paths {
		if state.wasStored() && state.storedStep == f.Step && p != f.path {
			return true
		}
	}
	return false
}

// rejectionReason returns the reason why files cannot be stored.
func rejectionReason(err error) string {
	if rejected, ok := errors.AsType[chunk.DetailedError](err); ok && rejected.Kind == checkpoint.ErrRejected {
		return rejected.Detail.Error()
	}
	return err.Error()
}
