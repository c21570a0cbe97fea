package save

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/exec/diskusage"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// This file contains the Saver logic for tasks that save to a tmpfs. The task's directory
// and the store hold hard links to the same files, so memory is freed only when both links are
// gone. The saver therefore removes an entry from the task's directory once the store has dropped
// it.

// memoryPathPrefix marks a saver path as relative to the task's tmpfs directory.
const memoryPathPrefix = homePathPrefix + "../"

const (
	// A full tmpfs this shortly before a failure counts as its cause.
	tmpfsFullBlameWindow = time.Minute
	// Checkpoints count as the cause of an OOM kill if they use over 1/10 of the memory limit.
	oomBlameDivisor   = 10
	maxUsageScanFiles = 10_000 // file limit when summing checkpoint sizes after an OOM kill
)

// memorySaveState is the Saver state for the memory tier. The saver's goroutine owns it
// until that goroutine exits.
type memorySaveState struct {
	memoryDir string // the task's tmpfs directory; empty if it has none
	// Symlink that replaces the checkpoint directory; empty if that directory is on disk.
	memoryLink  string
	memoryRoot  *taskfs.Dir // root for memoryDir
	memoryLimit int64       // the task's memory limit in bytes; 0 if unspecified
	linked      map[string]sharedEntry
	lastFullMS  atomic.Int64 // Unix time in milliseconds at which the tmpfs was last seen full

	resumed     checkpoint.Key // key of the resume checkpoint
	resumePaths []string       // paths of the resume checkpoint that have not been removed yet
}

// sharedEntry is a stored entry of the task's tmpfs checkpoint directory.
type sharedEntry struct {
	key         checkpoint.Key
	fingerprint string
	// The name is specific to one step, so the entry can be removed once the step is dropped.
	removable bool
}

// initMemoryState configures the saver for the task's tmpfs directory, if it has one.
func (sv *Saver) initMemoryState(a *pb.Assignment) {
	sv.memoryDir, sv.memoryLimit, sv.linked = sv.task.MemoryDir(), a.GetAllocation().GetMemoryBytes(), map[string]sharedEntry{}
	if _, sv.memoryLink = sv.task.MemoryDirAndLink(); sv.memoryLink != "" {
		sv.scanDir = memoryPathPrefix + checkpoint.SavesDirName
	}
	if c := a.GetResume().GetCheckpoint(); sv.memoryDir != "" && filepath.IsLocal(c.GetName()) {
		sv.resumed = content.KeyFromProto(c)
		if c.Tree != nil {
			sv.resumePaths = []string{path.Join(taskdir.ResumeDirName, c.Tree.EntryPath)}
			return
		}
		for _, dir := range []string{taskdir.ResumeDirName, checkpoint.SavesDirName, path.Join(checkpoint.SavesDirName, taskdir.AccelerateDirName)} {
			sv.resumePaths = append(sv.resumePaths, path.Join(dir, c.GetName()))
		}
	}
}

// resolveMemoryPath converts a path in the task's tmpfs directory, given directly or through the
// symlink, to a saver path. It returns false for other paths.
func (sv *Saver) resolveMemoryPath(name string) (string, bool) {
	if sv.memoryLink == "" {
		return "", false
	}
	if !filepath.IsAbs(name) {
		name = filepath.Join(sv.workDir, name)
	}
	for _, dir := range []string{sv.memoryLink, filepath.Join(sv.memoryDir, checkpoint.SavesDirName)} {
		if rel, err := taskenv.RelPathWithin(dir, name); err == nil && rel != "." {
			return memoryPathPrefix + path.Join(checkpoint.SavesDirName, rel), true
		}
	}
	return "", false
}

// storeInMemoryOrOnDisk stores a single entry.
func (sv *Saver) storeInMemoryOrOnDisk(f checkpointCandidate, src checkpoint.Source, key checkpoint.Key, savedMS int64) (ref checkpoint.Ref, err error) {
	return sv.addInMemoryOrOnDisk(isInTmpfs(f), func(store *checkpoint.Store) (checkpoint.Ref, error) {
		src.HardLink = store.InMemory && sv.isHardLinked(f)
		return store.AddCheckpoint(sv.ctx, src, key, savedMS)
	})
}

// addInMemoryOrOnDisk calls add for the memory tier if the job uses that tier and there is space, and
// otherwise for the disk. inTmpfs means that the files need no further space.
func (sv *Saver) addInMemoryOrOnDisk(inTmpfs bool, add func(*checkpoint.Store) (checkpoint.Ref, error)) (checkpoint.Ref, error) {
	if inTmpfs || sv.memoryDir != "" && sv.manager.Memory().NoSpaceReason(0) == "" {
		if store, release, err := sv.manager.Memory().AcquireStore(sv.baseKey.Job); err == nil {
			defer release()
			if ref, err := add(store); !errors.Is(err, checkpoint.ErrNoSpace) {
				return ref, err
			}
		}
	}
	return add(sv.manager.Store)
}

func isInTmpfs(f checkpointCandidate) bool { return strings.HasPrefix(f.path, memoryPathPrefix) }

// isHardLinked reports whether the memory tier links the files of an entry that is being stored.
// Other entries are copied, because a script may rewrite a file such as last.pt in place.
func (sv *Saver) isHardLinked(f checkpointCandidate) bool {
	return isInTmpfs(f) && (sv.wasRenamed(f) || sv.isNamedAfterStep(f))
}

// wasRenamed reports whether the entry got its name by a rename, even if the entry was also announced.
func (sv *Saver) wasRenamed(f checkpointCandidate) bool {
	if f.announcement == nil || sv.watcher == nil || path.Dir(f.path) != sv.scanDir {
		return !f.renamedAt.IsZero()
	}
	at, renamed := sv.watcher.Renames()[f.Name]
	return renamed && !sv.isWrittenAfter(f, at)
}

// isNamedAfterStep reports whether the entry's name has its step and was not used for an earlier save.
func (sv *Saver) isNamedAfterStep(f checkpointCandidate) bool {
	return checkpoint.StepFromName(f.Name, time.Unix(-1, 0)) == f.step() && !sv.peekState(f.path).wasStored()
}

// trackInMemory records an entry of the tmpfs that is being stored under key, to free it later.
func (sv *Saver) trackInMemory(f checkpointCandidate, key checkpoint.Key) {
	if isInTmpfs(f) {
		removable := sv.isNamedAfterStep(f) || f.announcement != nil && !sv.peekState(f.path).wasStored() && f.HasStep()
		sv.linked[f.path] = sharedEntry{key: key, fingerprint: f.Fingerprint.Top, removable: removable}
	}
}

// freeDroppedCheckpoints removes checkpoints that the memory tier has dropped from the task's tmpfs
// directory. The newest checkpoint is always kept.
func (sv *Saver) freeDroppedCheckpoints() {
	if sv.memoryRoot == nil {
		return
	}
	for p, l := range sv.linked {
		if _, kept := sv.manager.Memory().Ref(l.key); kept || l.key == sv.newest.Key {
			continue
		}
		root, rel := sv.rootAndRelPath(p)
		if l.removable && l.fingerprint == checkpoint.TopFingerprint(root, rel) && root.RemoveAll(rel) != nil {
			continue
		}
		if taskdir.IsMissing(root, rel) {
			sv.forgetPath(p)
		}
	}
	if len(sv.resumePaths) > 0 && sv.isResumeCheckpointObsolete() {
		if sv.resume.GetTree() != nil {
			sv.resumePaths, _ = chunk.ReadDirNames(sv.memoryRoot, taskdir.ResumeDirName, -1)
			for i, name := range sv.resumePaths {
				sv.resumePaths[i] = path.Join(taskdir.ResumeDirName, name)
			}
		}
		for _, rel := range sv.resumePaths {
			if !sv.peekState(memoryPathPrefix+rel).wasStored() && (path.Dir(rel) == taskdir.ResumeDirName || sv.isPlacedResumeEntry(rel)) {
				_ = sv.memoryRoot.RemoveAll(rel) // on failure, the files are removed with the task
			}
		}
		sv.resumePaths = nil
	}
}

// forgetPath removes all state for a path. A month of training can produce 100,000 paths.
func (sv *Saver) forgetPath(p string) {
	delete(sv.linked, p)
	delete(sv.paths, p)
}

// hasOwnSave reports whether the task has saved, and so has finished reading its resume checkpoint. The
// saves of other ranks prove nothing, because those ranks can start earlier.
func (sv *Saver) hasOwnSave() bool {
	if sv.tree != nil { // a stored part may have only restored files
		return sv.tree.HasOwnSave()
	}
	return sv.hasStored
}

// isResumeCheckpointObsolete reports whether the task has saved, and the memory tier has dropped the
// resume checkpoint.
func (sv *Saver) isResumeCheckpointObsolete() bool {
	_, inMemory := sv.manager.Memory().Ref(sv.resumed)
	return !inMemory && sv.hasOwnSave()
}

// isPlacedResumeEntry reports whether rel is a resume checkpoint that the agent installed, rather
// than an entry that the task wrote.
func (sv *Saver) isPlacedResumeEntry(rel string) bool {
	info, err := sv.memoryRoot.Lstat(rel)
	return err == nil && !info.ModTime().After(sv.startedAt) && checkpoint.StepFromName(path.Base(rel), time.Unix(-1, 0)) >= 0
}

// flushLastCheckpoint flushes the last checkpoint of a successful task to disk, because the user
// may power off the host once the job finishes. After any other exit the leader schedules the
// flush, so that the next attempt is not delayed.
func (sv *Saver) flushLastCheckpoint(ctx context.Context) {
	end, err := exec.ReadExit(sv.manager.Site().TaskDir(sv.taskID))
	if ref, kept := sv.manager.Memory().Ref(sv.newest.Key); kept && err == nil && end != nil && end.State == exec.Succeeded {
		if err := sv.manager.FlushToDisk(ctx, ref); err != nil {
			sv.manager.Log().Warn("failed to write the task's last checkpoint to disk; the checkpoint is stored only in memory", "checkpoint", ref.Key, "error", err)
		}
	}
}

// watchTmpfsSpace records when the tmpfs is full, until stop is called.
func (sv *Saver) watchTmpfsSpace() (stop func()) {
	if sv.memoryLink == "" {
		return func() {}
	}
	ctx, cancel := context.WithCancel(sv.ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		sv.manager.Memory().WatchFreeSpace(ctx, func() { sv.lastFullMS.Store(sv.manager.Now().UnixMilli()) })
	})
	return func() { cancel(); watching.Wait() }
}

// ExcuseMemoryExhaustion marks a failure as not the task's fault if its checkpoints did not fit in
// memory. The job then saves to disk on this node, so the failure does not repeat.
func (sv *Saver) ExcuseMemoryExhaustion(end exec.Exit) exec.Exit {
	if sv == nil || sv.memoryLink == "" || end.State != exec.Failed {
		return end
	}
	v, reason := sv.manager, ""
	if v.Memory().IsFull() || sv.lastFullMS.Load() > end.EndedMS-tmpfsFullBlameWindow.Milliseconds() {
		reason = fmt.Sprintf("%s on node %s was too small for the task's checkpoint", v.Memory().TmpfsPath(), v.Site().NodeName)
	} else if end.OOMKilled {
		if held := diskusage.Summarize(filepath.Join(sv.memoryDir, checkpoint.SavesDirName), maxUsageScanFiles).Bytes; sv.memoryLimit > 0 && held > sv.memoryLimit/oomBlameDivisor {
			reason = fmt.Sprintf("in-memory checkpoints used %d MiB of the task's memory", held>>20)
		}
	}
	if reason == "" {
		return end
	}
	v.MarkJobDiskOnly(sv.baseKey.Job)
	end.Blameless = true
	end.AmendReason(fmt.Sprintf("%s (%s), so the job now saves checkpoints to the disk of node %s", reason, end.Reason, v.Site().NodeName))
	return end
}

// freeDroppedEntries deletes the older saves from an in-memory directory once no part in memory has them.
func (sv *Saver) freeDroppedEntries() {
	if !sv.tree.InMemory || len(sv.tree.Dropped) == 0 {
		return
	}
	root, dir := sv.rootAndRelPath(sv.scanDir)
	refs := slices.DeleteFunc(sv.storedRefs(), func(ref checkpoint.Ref) bool { return !sv.manager.IsInMemory(ref) })
	hasOwnSave := sv.hasOwnSave()
	for name, dropped := range sv.tree.Dropped {
		if dropped.IsRestored() && !hasOwnSave {
			continue
		}
		inUse := slices.ContainsFunc(refs, func(ref checkpoint.Ref) bool { return dropped.First <= ref.Revision && ref.Revision <= dropped.Last })
		if !inUse && root.RemoveAll(path.Join(dir, name)) == nil {
			sv.tree.Forget(name)
		}
	}
}
