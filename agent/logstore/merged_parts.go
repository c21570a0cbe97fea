package logstore

import (
	"cmp"
	"strings"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// This file ends the protection of a task's parts of merged outputs when the servers report the merge.

// recordMerges updates the directories of the listed tasks, which need not be retired yet. The servers repeat
// an entry until MergedIndex confirms it. tdr.mu must be held.
func (tdr *TaskDirRetention) recordMerges(merges []*pb.MergedTask) {
	if len(merges) == 0 {
		return
	}
	changedDirs := map[string]bool{}
	isRecorded := true
	for _, m := range merges {
		dir, found := tdr.site.FindTaskDir(cmp.Or(tdr.partDirs[m.TaskId], m.TaskId))
		if !found {
			continue
		}
		record := exec.UnmarkOutputParts
		if m.Superseded {
			record = exec.SupersedeOutputParts
		}
		if err := record(dir); err != nil {
			tdr.log.Warn("failed to record that the outputs of a task are merged", "task", m.TaskId, "error", err)
			isRecorded = false
			continue
		}
		delete(tdr.partDirs, m.TaskId)
		changedDirs[dir] = true
	}
	for _, d := range tdr.held {
		if changedDirs[tdr.site.TaskDir(d.id)] {
			tdr.classify(d)
		}
	}
	if isRecorded {
		tdr.mergedIndex = merges[len(merges)-1].Index
	}
	tdr.signalChange()
}

// detachProcessDir is like Site.DetachProcessDir. A merge finds the task's directory before and after the call.
func (tdr *TaskDirRetention) detachProcessDir(id string) string {
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	name := tdr.site.DetachProcessDir(id)
	tdr.notePartDir(name)
	return name
}

// notePartDir adds the named directory to partDirs if necessary. tdr.mu must be held.
func (tdr *TaskDirRetention) notePartDir(name string) {
	if !strings.HasSuffix(name, exec.ReusedDirSuffix) {
		return
	}
	if owner := exec.OutputPartsOwner(tdr.site.TaskDir(name)); owner != "" {
		tdr.partDirs[owner] = name
	}
}

// MergedIndex returns the index of the latest merge that the task directories reflect, or 0.
func (tdr *TaskDirRetention) MergedIndex() uint64 {
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	return tdr.mergedIndex
}
