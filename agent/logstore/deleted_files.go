package logstore

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/exec"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/proto/util/humanize"
)

// This file keeps each deletion of a result until the servers have recorded it, also across restarts.

// deletionsFile is the file next to the tasks directory that stores TaskDirRetention.deleted, as a pb.LocalData.
const deletionsFile = "deleted-files"

func (tdr *TaskDirRetention) deletionsPath() string {
	return filepath.Join(filepath.Dir(tdr.site.TasksDir), deletionsFile)
}

// loadDeletions reads the deletions of the previous agent. tdr.mu must be held.
func (tdr *TaskDirRetention) loadDeletions() {
	var saved pb.LocalData
	data, err := os.ReadFile(tdr.deletionsPath())
	if err == nil {
		err = proto.Unmarshal(data, &saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		tdr.log.Warn("failed to read the list of deleted task files", "error", err)
	}
	tdr.deleted = saved.DeletedFiles
}

// addDeletion adds a deletion to the list. The caller must hold tdr.mu, and then call publishDeletions.
func (tdr *TaskDirRetention) addDeletion(d *heldDir, cause string) {
	tdr.log.Warn("deleted the files of a finished task", "task", d.id, "size", humanize.Bytes(d.bytes), "cause", cause)
	if len(tdr.deleted) > 0 {
		tdr.lastDeletionMS = tdr.deleted[len(tdr.deleted)-1].DeletedMs
	}
	tdr.lastDeletionMS = max(time.Now().UnixMilli(), tdr.lastDeletionMS+1)
	record := &pb.DeletedFiles{TaskId: strings.TrimSuffix(d.id, exec.ReusedDirSuffix), DeletedMs: tdr.lastDeletionMS, Cause: cause}
	tdr.deleted = append(tdr.deleted, record)
	tdr.deleted = tdr.deleted[max(len(tdr.deleted)-maxEndedTasks, 0):]
}

// confirmDeletions drops the deletions up to the one with the given time. tdr.mu must be held.
func (tdr *TaskDirRetention) confirmDeletions(recordedMS int64) {
	if i := slices.IndexFunc(tdr.deleted, func(d *pb.DeletedFiles) bool { return d.DeletedMs == recordedMS }); i >= 0 {
		tdr.deleted = tdr.deleted[i+1:]
		tdr.publishDeletions()
	}
}

// publishDeletions saves the list, and signals the change. tdr.mu must be held.
func (tdr *TaskDirRetention) publishDeletions() {
	if err := tdr.saveDeletions(); err != nil {
		tdr.log.Warn("failed to save the list of deleted task files", "error", err)
	}
	tdr.signalChange()
}

func (tdr *TaskDirRetention) signalChange() {
	select {
	case tdr.changed <- struct{}{}:
	default:
	}
}

func (tdr *TaskDirRetention) saveDeletions() error {
	if len(tdr.deleted) == 0 {
		return os.RemoveAll(tdr.deletionsPath())
	}
	data, err := proto.Marshal(&pb.LocalData{DeletedFiles: tdr.deleted})
	if err != nil {
		return err
	}
	return atomicfile.Write(tdr.deletionsPath(), data, 0o600)
}

// Changed returns a channel that receives a value after the result of DeletedFiles, MergedIndex or
// TasksWithUnstoredFiles has changed.
func (tdr *TaskDirRetention) Changed() <-chan struct{} { return tdr.changed }

// DeletedFiles returns the oldest deletions of results that the servers have not recorded.
func (tdr *TaskDirRetention) DeletedFiles() []*pb.DeletedFiles {
	tdr.mu.Lock()
	defer tdr.mu.Unlock()
	return slices.Clone(tdr.deleted[:tdr.reportedDeletions()])
}

// reportedDeletions returns the length of the result of DeletedFiles. tdr.mu must be held.
func (tdr *TaskDirRetention) reportedDeletions() int {
	return min(len(tdr.deleted), limits.DeletedFilesPerReport)
}
