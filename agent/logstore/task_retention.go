package logstore

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"llmos/agent/codecopy"
	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	"llmos/agent/ondemand"
	"llmos/agent/resourcepolicy"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// The log of an ended task is kept according to its queue's retention rules and the available disk
// space. The newest minEndedTasks are exempt from the size limits. maxEndedTasks only prevents
// inode exhaustion. It is high so that one user's sweep of short tasks does not evict other users'
// logs.
const (
	maxEndedTasks     = 100_000
	minEndedTasks     = 10
	filesPerEndedTask = 5       // files and directories in addition to the log
	queueFile         = "queue" // file in an ended task's directory that stores its queue name
)

// TaskDirRetention deletes the directories of ended tasks, oldest first. It is safe for concurrent
// use.
type TaskDirRetention struct {
	// Disk must be set before the first use. By default, the disk has unlimited space.
	Disk Disk

	site     taskenv.Site
	log      *slog.Logger
	maxTasks int // limit on the lengths of retained and held
	changed  chan struct{}

	reclaimable  atomic.Int64
	missingBytes atomic.Int64
	spareBytes   atomic.Int64

	mu        sync.Mutex
	retained  []string                 // task IDs, oldest first
	held      []*heldDir               // oldest first
	deleted   []*pb.DeletedFiles       // the deletions of results that the servers have not recorded, oldest first
	unstored  []string                 // the members of held with results that could not be stored
	infoCache map[string]endedTaskInfo // by task ID; an ended task's info never changes
	partDirs  map[string]string        // the directories of reused processes that have unmerged parts, by task ID

	lastDeletionMS int64
	mergedIndex    uint64 // see pb.LocalData.MergedIndex
}

// endedTaskInfo holds the properties that determine how long an ended task is kept.
type endedTaskInfo struct {
	queue    string
	endedAt  time.Time
	logBytes int64
}

// diskBytes estimates the disk space used by the task's directory, including file overhead.
func (t endedTaskInfo) diskBytes() int64 {
	return t.logBytes + filesPerEndedTask*resourcepolicy.BlockBytes
}

// NewTaskDirRetention returns a TaskDirRetention for the task directories of s.
func NewTaskDirRetention(s taskenv.Site, log *slog.Logger) *TaskDirRetention {
	unlimited := Disk{
		Stat:        func() resourcepolicy.DiskStats { return resourcepolicy.DiskStats{} },
		CacheBytes:  func() int64 { return 0 },
		EvictCaches: func() {},
	}
	return &TaskDirRetention{Disk: unlimited, site: s, log: log, maxTasks: maxEndedTasks, changed: make(chan struct{}, 1),
		infoCache: map[string]endedTaskInfo{}, partDirs: map[string]string{}}
}

// LoadEndedTasks starts tracking the task directories that have no journal entry. It returns the
// IDs of those without an exit record, which may still be running.
func (tdr *TaskDirRetention) LoadEndedTasks(journaled []*pb.Assignment) (orphans []string) {
	live := map[string]bool{}
	for _, a := range journaled {
		live[a.GetTask().GetId()], live[filepath.Base(tdr.site.TaskDir(a.GetTask().GetId()))] = true, true
	}
	entries, err := os.ReadDir(tdr.site.TasksDir)
	if err != nil {
		tdr.log.Warn("failed to read the tasks directory", "error", err)
		return nil
	}
	type retired struct {
		id    string
		ended int64
	}
	var found []retired
	for _, e := range entries {
		if live[e.Name()] || !e.IsDir() {
			continue
		}
		exit, err := exec.ReadExit(tdr.site.TaskDir(e.Name()))
		if err == nil && exit == nil {
			orphans = append(orphans, e.Name())
			continue
		}
		tdr.removeMount(e.Name()) // the previous agent may have exited before it retired the task
		r := retired{id: e.Name()}
		if exit != nil {
			r.ended = exit.EndedMS
		}
		found = append(found, r)
	}
	sort.Slice(found, func(a, b int) bool {
		if found[a].ended != found[b].ended {
			return found[a].ended < found[b].ended
		}
		return found[a].id < found[b].id
	})
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	tdr.loadDeletions()
	for _, r := range found {
		tdr.notePartDir(r.id)
		tdr.trackTask(r.id, tdr.readHeldDir(r.id))
	}
	tdr.enforceMaxTasks()
	return orphans
}

// RetireTask deletes the files of a task that the servers no longer track, except for its log and
// exit record.
func (tdr *TaskDirRetention) RetireTask(id, queue string) {
	if processes := tdr.detachProcessDir(id); processes != "" {
		tdr.RetireTask(processes, queue)
	}
	tdr.site.RemoveShortLink(id)
	tdr.site.ReleaseAttemptDir(id)
	tdr.removeMount(id)
	if err := codecopy.KeepWrittenFiles(tdr.site.TaskDir(id)); err != nil {
		tdr.log.Warn("failed to clean up the working directory of a finished task", "task", id, "error", err)
	}
	err := exec.PruneTaskDir(tdr.site.TaskDir(id))
	if err == nil {
		err = os.WriteFile(filepath.Join(tdr.site.TaskDir(id), queueFile), []byte(queue), 0o600)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		tdr.log.Warn("failed to delete the files of a finished task", "task", id, "error", err)
	}
	held := tdr.readHeldDir(id)
	if held != nil {
		tdr.measure(held)
	}
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	tdr.trackTask(id, held)
	tdr.enforceMaxTasks()
}

func (tdr *TaskDirRetention) removeMount(id string) {
	if err := (ondemand.Mount{TaskDir: tdr.site.TaskDir(id)}).Remove(); err != nil {
		// The node cannot tell which files are results, so it keeps them all.
		err = errors.Join(err, exec.RetainWorkdir(tdr.site.TaskDir(id)))
		tdr.log.Warn("failed to unmount the restored checkpoint files of a finished task", "task", id, "error", err)
	}
}

// enforceMaxTasks deletes the oldest task directories beyond maxTasks. tdr.mu must be held.
func (tdr *TaskDirRetention) enforceMaxTasks() {
	for len(tdr.retained) > tdr.maxTasks {
		tdr.removeTaskDir(tdr.retained[0])
		tdr.retained = tdr.retained[1:]
	}
}

func (tdr *TaskDirRetention) removeTaskDir(id string) {
	delete(tdr.infoCache, id)
	if err := exec.RemoveTaskDir(tdr.site.TaskDir(id)); err != nil {
		tdr.log.Warn("failed to delete the directory of an old task", "task", id, "error", err)
	}
}

// Prune deletes the directories of deleted jobs, and the files and logs whose retention has ended. To free
// bytesToFree bytes, it then deletes caches, copies, the oldest logs and the oldest results, in that order.
func (tdr *TaskDirRetention) Prune(rules *pb.LogRules, bytesToFree int64) {
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	tdr.confirmDeletions(rules.GetRecordedDeletionMs())
	tdr.recordMerges(rules.GetMergedTasks())
	tdr.removeDeletedJobs(newDeletedJobSet(rules))
	tdr.expireHeld(rules)
	if before := resourcepolicy.DiskBytesToFree(tdr.Disk.Stat()); before > 0 {
		bytesToFree -= before - tdr.freeSpace(resourcepolicy.DiskBytesToFree, "", isCopy)
	}
	tdr.pruneLogs(rules, bytesToFree)
	tdr.relieveDisk()
	tdr.countReclaimable()
}

// pruneLogs deletes the logs that exceed their queue's retention limits, and then the oldest logs until
// bytesToFree bytes are freed. tdr.mu must be held.
func (tdr *TaskDirRetention) pruneLogs(rules *pb.LogRules, bytesToFree int64) {
	held := map[string]int64{} // log bytes of the newer tasks, by queue
	var remaining []string
	for i, id := range slices.Backward(tdr.retained) {
		t := tdr.loadTaskInfo(id)
		keep, limit := retentionLimits(rules, t.queue)
		held[t.queue] += t.logBytes
		if i < len(tdr.retained)-minEndedTasks && held[t.queue] > limit || time.Since(t.endedAt) > keep {
			tdr.removeTaskDir(id)
			bytesToFree -= t.diskBytes()
			continue
		}
		remaining = append(remaining, id)
	}
	slices.Reverse(remaining)
	for bytesToFree > 0 && len(remaining) > minEndedTasks {
		bytesToFree -= tdr.loadTaskInfo(remaining[0]).diskBytes()
		tdr.removeTaskDir(remaining[0])
		remaining = remaining[1:]
	}
	tdr.retained = remaining
}

// removeDeletedJobs deletes the task directories of deleted jobs, including retained working
// directories. tdr.mu must be held.
func (tdr *TaskDirRetention) removeDeletedJobs(deleted deletedJobSet) {
	remove := func(id string) bool {
		if !deleted.hasTask(id) {
			return false
		}
		tdr.removeTaskDir(id)
		return true
	}
	tdr.retained = slices.DeleteFunc(tdr.retained, remove)
	tdr.held = slices.DeleteFunc(tdr.held, func(d *heldDir) bool { return remove(d.id) })
	tdr.unstored = slices.DeleteFunc(tdr.unstored, deleted.hasTask)
}

// loadTaskInfo returns the cached info of an ended task, reading it if necessary. tdr.mu must be
// held.
func (tdr *TaskDirRetention) loadTaskInfo(id string) endedTaskInfo {
	if t, known := tdr.infoCache[id]; known {
		return t
	}
	dir := tdr.site.TaskDir(id)
	name, _ := os.ReadFile(filepath.Join(dir, queueFile))
	t := endedTaskInfo{queue: string(name), logBytes: tasklog.DiskUsage(dir)}
	if exit, err := exec.ReadExit(dir); err == nil && exit != nil {
		t.endedAt = time.UnixMilli(exit.EndedMS)
	}
	tdr.infoCache[id] = t
	return t
}

// trackTask starts tracking an ended task. held is the result of readHeldDir. tdr.mu must be held.
func (tdr *TaskDirRetention) trackTask(id string, held *heldDir) {
	if held == nil {
		tdr.retained = append(tdr.retained, id)
		return
	}
	tdr.classify(held)
	tdr.held = append(tdr.held, held)
	if isExpendable(held) {
		tdr.reclaimable.Add(held.bytes)
	}
	if exec.HasUnstoredFiles(tdr.site.TaskDir(id)) {
		tdr.unstored = append(tdr.unstored, id)
		tdr.signalChange()
	}
}

// TasksWithUnstoredFiles returns the IDs of the retired tasks with results that only this node has. It includes
// the deletions that do not fit into DeletedFiles, so that the node stays until the servers have recorded them.
func (tdr *TaskDirRetention) TasksWithUnstoredFiles() (ids []string) {
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	// A partial step can become usable after its task has ended, and a part can be merged.
	tdr.unstored = slices.DeleteFunc(tdr.unstored, func(id string) bool { return !exec.HasUnstoredFiles(tdr.site.TaskDir(id)) })
	for _, id := range tdr.unstored {
		ids = append(ids, strings.TrimSuffix(id, exec.ReusedDirSuffix))
	}
	for _, d := range tdr.deleted[tdr.reportedDeletions():] {
		ids = append(ids, d.TaskId)
	}
	return ids
}
