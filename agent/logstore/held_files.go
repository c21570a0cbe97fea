package logstore

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/diskusage"
	"llmos/agent/exec/tasklog"
	"llmos/agent/resourcepolicy"
	pb "llmos/proto/llmos/v1"
)

// This file decides when a node deletes the working directories of ended tasks. A directory is a copy if
// the cluster has stored all of its files, and otherwise a result. Only copies expire by default.

const (
	// copyRetention is how long a node keeps a copy.
	copyRetention = 7 * 24 * time.Hour
	// maxMeasuredPerPrune limits the directories of earlier agents that one Prune measures.
	maxMeasuredPerPrune = 1000
	// missingBytesStep rounds the reported lack of space, so that small changes do not update the node's record.
	missingBytesStep = 256 << 20
)

// Disk is the file system of the task directories.
type Disk struct {
	Stat        func() resourcepolicy.DiskStats
	CacheBytes  func() int64 // returns the space that EvictCaches would free
	EvictCaches func()
}

// heldDir is an ended task whose working directory is retained.
type heldDir struct {
	id           string
	endedAt      time.Time
	isCopy       bool
	minRetention time.Duration // see exec.MinWorkdirRetention
	hasPending   bool          // a usable step may still replace some of the files
	isLogDeleted bool
	isMeasured   bool
	bytes        int64
}

// dirFilter selects directories to delete.
type dirFilter func(*heldDir) bool

func isCopy(d *heldDir) bool { return d.isCopy }

// isExpendable reports whether the directory gives way to a nearly full disk, or to a task's request.
func isExpendable(d *heldDir) bool { return d.isCopy || time.Since(d.endedAt) >= d.minRetention }

func isOld(d *heldDir) bool { return time.Since(d.endedAt) >= exec.MaxWorkdirProtection }

// readHeldDir returns nil unless the working directory of the ended task is retained.
func (tdr *TaskDirRetention) readHeldDir(id string) *heldDir {
	dir := tdr.site.TaskDir(id)
	since, isRetained := exec.WorkdirRetainedSince(dir)
	if !isRetained {
		return nil
	}
	return &heldDir{id: id, endedAt: since, hasPending: hasPendingSaves(dir)}
}

// classify reads whether d is a copy or a result. tdr.mu must be held, because a merge changes the answer.
func (tdr *TaskDirRetention) classify(d *heldDir) {
	dir := tdr.site.TaskDir(d.id)
	d.isCopy = exec.HasOnlyStoredFiles(dir)
	d.minRetention = exec.MinWorkdirRetention(dir)
}

func hasPendingSaves(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, exec.PendingSavesFile))
	return err == nil
}

// measure sets the size of d if the size is unknown or has changed.
func (tdr *TaskDirRetention) measure(d *heldDir) {
	if d.hasPending && !hasPendingSaves(tdr.site.TaskDir(d.id)) {
		d.hasPending = false
		d.isMeasured = false
	}
	if d.isMeasured {
		return
	}
	bytes, err := diskusage.AllocatedBytes([]string{exec.HomeDir(tdr.site.TaskDir(d.id))}, nil)
	if err != nil {
		tdr.log.Warn("failed to measure the files of a finished task", "task", d.id, "error", err)
	}
	d.bytes = bytes
	d.isMeasured = true
}

// ReclaimableBytes returns the disk space that MakeRoom can free by deleting the files of ended tasks.
func (tdr *TaskDirRetention) ReclaimableBytes() int64 { return tdr.reclaimable.Load() }

// countReclaimable updates the result of ReclaimableBytes. tdr.mu must be held.
func (tdr *TaskDirRetention) countReclaimable() {
	var total int64
	for _, d := range tdr.held {
		if isExpendable(d) {
			total += d.bytes
		}
	}
	tdr.reclaimable.Store(total)
}

// MakeRoom deletes caches and the files of ended tasks until tasks can write the given number of
// bytes. It reports whether the disk has that space.
func (tdr *TaskDirRetention) MakeRoom(bytes int64) bool {
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	shortfall := func(d resourcepolicy.DiskStats) int64 { return resourcepolicy.DiskBytesToFit(d, bytes) }
	defer tdr.countReclaimable()
	return tdr.freeSpace(shortfall, "another task requested the disk space", isCopy, isExpendable) <= 0
}

// freeSpace evicts the caches, and then deletes the directories that each filter selects, oldest first. It
// stops when the shortfall is covered, and returns the rest of the shortfall. tdr.mu must be held.
func (tdr *TaskDirRetention) freeSpace(shortfall func(resourcepolicy.DiskStats) int64, cause string, filters ...dirFilter) int64 {
	missing := shortfall(tdr.Disk.Stat())
	if missing == 0 || !slices.ContainsFunc(filters, func(f dirFilter) bool { return slices.ContainsFunc(tdr.held, f) }) {
		return missing
	}
	tdr.Disk.EvictCaches()
	missing = shortfall(tdr.Disk.Stat())
	for _, filter := range filters {
		// The sizes decide, because some file systems report freed space late.
		tdr.deleteHeld(cause, func(d *heldDir) bool {
			if missing <= 0 || !filter(d) {
				return false
			}
			tdr.measure(d)
			missing -= max(d.bytes, resourcepolicy.BlockBytes)
			return true
		})
	}
	return missing
}

// expireHeld applies the age limits and the count limit. tdr.mu must be held.
func (tdr *TaskDirRetention) expireHeld(rules *pb.LogRules) {
	retention := time.Duration(rules.GetResultRetentionMs()) * time.Millisecond
	tdr.deleteHeld("scheduler.checkpoint_retention ended", func(d *heldDir) bool {
		age := time.Since(d.endedAt)
		isReleased := !exec.IsWorkdirRetained(tdr.site.TaskDir(d.id))
		return isReleased || d.isCopy && age > copyRetention || retention > 0 && age > retention
	})
	if rules.GetAwaitsRelease() && retention == 0 {
		tdr.yieldToPool()
	}
	cause := fmt.Sprintf("the node reached its limit of %d finished tasks with files", tdr.maxTasks)
	surplus := len(tdr.held) - tdr.maxTasks
	for _, filter := range []dirFilter{isCopy, isExpendable} {
		tdr.deleteHeld(cause, func(d *heldDir) bool {
			if surplus <= 0 || !filter(d) {
				return false
			}
			surplus--
			return true
		})
	}
	measured := 0
	for _, d := range tdr.held {
		if !d.isMeasured {
			measured++
		}
		if measured <= maxMeasuredPerPrune {
			tdr.measure(d)
		}
		tdr.expireHeldLog(d, rules)
	}
}

// yieldToPool deletes the files that keep a node pool from releasing the host, as soon as all of them are old. An
// earlier deletion would not release the host. tdr.mu must be held.
func (tdr *TaskDirRetention) yieldToPool() {
	keepsHost := func(d *heldDir) bool { return exec.HasUnstoredFiles(tdr.site.TaskDir(d.id)) }
	if slices.ContainsFunc(tdr.held, func(d *heldDir) bool { return !isOld(d) && keepsHost(d) }) {
		return
	}
	days := int(exec.MaxWorkdirProtection.Hours() / 24)
	tdr.deleteHeld(fmt.Sprintf("a node pool keeps an unused host for such files for at most %d days", days), keepsHost)
}

// expireHeldLog deletes the log in a retained directory when the queue's log retention ends.
func (tdr *TaskDirRetention) expireHeldLog(d *heldDir, rules *pb.LogRules) {
	keep, _ := retentionLimits(rules, tdr.loadTaskInfo(d.id).queue)
	if d.isLogDeleted || time.Since(d.endedAt) <= keep {
		return
	}
	d.isLogDeleted = true
	if err := os.RemoveAll(filepath.Join(tdr.site.TaskDir(d.id), tasklog.DirName)); err != nil {
		tdr.log.Warn("failed to delete the log of an old task", "task", d.id, "error", err)
	}
	delete(tdr.infoCache, d.id)
}

// relieveDisk deletes results if the disk is still short of space. tdr.mu must be held.
func (tdr *TaskDirRetention) relieveDisk() {
	missing := tdr.freeSpace(resourcepolicy.DiskBytesBelowLowMark, "less than 10% of the disk was free", isOld)
	tdr.freeSpace(resourcepolicy.DiskBytesToFree, "the disk was nearly full", isExpendable)
	missing = min(missing, resourcepolicy.DiskBytesBelowLowMark(tdr.Disk.Stat()))
	cacheBytes := tdr.Disk.CacheBytes()
	missing = max(missing-cacheBytes, 0)
	tdr.missingBytes.Store((missing + missingBytesStep - 1) / missingBytesStep * missingBytesStep)
	if disk := tdr.Disk.Stat(); disk.Bytes > 0 {
		spare := max(disk.FreeBytes+cacheBytes-resourcepolicy.DiskLowMark(disk), 1)
		// The report is from 2/3 to all of the space, so that small changes do not update the node's record.
		if reported := tdr.spareBytes.Load(); spare < reported || spare > reported+reported/2 {
			tdr.spareBytes.Store(spare - spare/5)
		}
	}
}

// deleteHeld deletes the selected working directories, oldest first, and records each deleted result. The
// tasks' logs then follow the normal retention rules. tdr.mu must be held.
func (tdr *TaskDirRetention) deleteHeld(cause string, filter dirFilter) {
	var released []string
	hasDeletedResult := false
	tdr.held = slices.DeleteFunc(tdr.held, func(d *heldDir) bool {
		if !filter(d) {
			return false
		}
		dir := tdr.site.TaskDir(d.id)
		hasResult := !d.isCopy && exec.IsWorkdirRetained(dir) // a usable step may have replaced the files
		if err := exec.DeleteWorkdir(dir); err != nil {
			tdr.log.Warn("failed to delete the files of a finished task", "task", d.id, "error", err)
		}
		if hasResult {
			tdr.addDeletion(d, cause)
			hasDeletedResult = true
		}
		released = append(released, d.id)
		return true
	})
	if len(released) > 0 {
		tdr.retained = slices.Concat(released, tdr.retained)
	}
	if hasDeletedResult {
		tdr.publishDeletions()
	}
}

// MissingDiskBytes returns the space that only the servers can free, by deleting stored results.
func (tdr *TaskDirRetention) MissingDiskBytes() int64 { return tdr.missingBytes.Load() }

// SpareDiskBytes returns the space that the node can fill before it lacks space, or 0 if that space is unknown.
func (tdr *TaskDirRetention) SpareDiskBytes() int64 { return tdr.spareBytes.Load() }
