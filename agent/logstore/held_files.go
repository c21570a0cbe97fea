package logstore

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/diskusage"
	"llmos/agent/exec/tasklog"
	"llmos/agent/resourcepolicy"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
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
	return &heldDir{id: id, endedAt: since, isCopy: exec.HasOnlyStoredFiles(dir), minRetention: exec.MinWorkdirRetention(dir),
		hasPending: hasPendingSaves(dir)}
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
	missing = max(missing-tdr.Disk.CacheBytes(), 0)
	tdr.missingBytes.Store((missing + missingBytesStep - 1) / missingBytesStep * missingBytesStep)
}

// deleteHeld deletes the selected working directories, oldest first, and records each deleted result. The
// tasks' logs then follow the normal retention rules. tdr.mu must be held.
func (tdr *TaskDirRetention) deleteHeld(cause string, filter dirFilter) {
	var released []string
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
			tdr.recordDeletion(d, cause)
		}
		released = append(released, d.id)
		return true
	})
	if len(released) > 0 {
		tdr.retained = slices.Concat(released, tdr.retained)
	}
}

func (tdr *TaskDirRetention) recordDeletion(d *heldDir, cause string) {
	tdr.log.Warn("deleted the files of a finished task", "task", d.id, "size", humanize.Bytes(d.bytes), "cause", cause)
	record := &pb.DeletedFiles{TaskId: strings.TrimSuffix(d.id, exec.ReusedDirSuffix), DeletedMs: time.Now().UnixMilli(), Cause: cause}
	tdr.deleted = append(tdr.deleted, record)
	tdr.deleted = tdr.deleted[max(len(tdr.deleted)-limits.DeletedFilesPerReport, 0):]
	select {
	case tdr.changed <- struct{}{}:
	default:
	}
}

// Changed returns a channel that receives a value after the deletion of a result.
func (tdr *TaskDirRetention) Changed() <-chan struct{} { return tdr.changed }

// DeletedFiles returns the latest deletions of results, oldest first.
func (tdr *TaskDirRetention) DeletedFiles() []*pb.DeletedFiles {
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	return slices.Clone(tdr.deleted)
}

// MissingDiskBytes returns the space that only the servers can free, by deleting stored results.
func (tdr *TaskDirRetention) MissingDiskBytes() int64 { return tdr.missingBytes.Load() }
