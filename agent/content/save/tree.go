package save

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	pb "llmos/proto/llmos/v1"
)

// This file contains the Saver logic for tasks whose checkpoints are whole directories. A
// save passes through tree_detect.go, tree_store.go and tree_report.go, in that order.

// maxTreesPerScan bounds the work for a task that saves faster than the node stores.
const maxTreesPerScan = 64

// treeRecorder is the Saver state for trees.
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
	// The server of the on-demand files had died before the saver opened the directory.
	isRemounted bool
	omitsSave   bool // the latest scan has left training state unstored
}

// loadTreeRecorder continues with the tracker that the task's staging, or an earlier agent process, left.
func (sv *Saver) loadTreeRecorder(a *pb.Assignment) {
	state, err := os.ReadFile(sv.task.TrackerPath())
	if errors.Is(err, fs.ErrNotExist) {
		sv.leaveSharedScan(a)
		return
	}
	tracker, loadErr := sv.task.DecodeTracker(state)
	sv.tree = &treeRecorder{TreeTracker: tracker, assignment: a, unpin: func() {}, reported: map[string]bool{}}
	sv.tree.omitsSave = true
	sv.tree.isRemounted = tracker.HasOnDemandFiles && sv.task.Mount().Failure() != nil
	if err = cmp.Or(err, loadErr); err != nil {
		sv.manager.ReportRejected(sv.baseKey, "directory", "cannot read the record of the checkpoint directory, so llmos stores no further checkpoints of this attempt: "+err.Error())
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
func (sv *Saver) leaveSharedScan(a *pb.Assignment) {
	if sharesWorkdirWithLowerRank(a) {
		sv.scanDir = ""
	}
}

// fallBackToEntries makes the task store single entries from now on.
func (sv *Saver) fallBackToEntries(reason string) {
	sv.storeRestoredPart(sv.tree.PlanOwedPart(sv.manager.Now()), taskdir.DirUsers{}, true)
	sv.manager.ReportFallback(sv.baseKey, reason)
	sv.recordTreeSaves()
	_ = os.Remove(sv.task.TrackerPath()) // a restarted agent would fall back again
	sv.tree.unpin()
	sv.leaveSharedScan(sv.tree.assignment)
	sv.tree = nil
	sv.hasStored = false
}

// pinTrackedParts keeps the parts from which the next tree takes its unchanged files.
func (sv *Saver) pinTrackedParts() {
	var releases []func()
	for _, d := range sv.tree.Contents() {
		store := cmp.Or(sv.manager.Memory().FindStoreWith(d), sv.manager.Store)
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
func (sv *Saver) scanTree(ended bool, users taskdir.DirUsers) bool {
	r, now := sv.tree, sv.manager.Now()
	r.omitsSave = true
	if sv.scanDir == "" || !sv.isDirComplete() {
		return true
	}
	if users.OtherJob != "" {
		sv.fallBackToEntries("job " + users.OtherJob + " is using the same checkpoint directory")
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
			sv.storeRestoredPart(r.PlanRestoredPart(sv.treeCopier(sv.treeDir()), obs), users, ended)
		}
		break
	}
	sv.freeDroppedEntries()
	sv.freeDeletedSaves()
	return true
}

// storeNextTree detects, stores and reports at most one tree. It reports whether another scan may
// find more to store.
func (sv *Saver) storeNextTree(obs *checkpoint.Observation, users taskdir.DirUsers) (more bool, err error) {
	dir := sv.treeDir()
	decision, err := sv.detectNextTree(dir, obs)
	if decision == nil {
		return false, err
	}
	// A later save hides the report of a skipped one, so the report comes last.
	defer sv.reportSkippedSaves(decision)
	if decision.Writing != nil {
		sv.storeWriting(decision.Writing)
	}
	if decision.Tree == nil {
		sv.tree.omitsSave = decision.OmitsSave
		return false, nil
	}
	ended := obs.Task != checkpoint.TaskRunning
	err = sv.storeTree(dir, decision.Tree, users, ended)
	if err == nil {
		return true, nil
	}
	// Otherwise the steps of the other ranks would be usable without this rank's shard.
	if save := sv.tree.UnreportedSave(decision.Tree); save != nil && !obs.OnlyAnnounced && errors.Is(err, checkpoint.ErrNoSpace) {
		sv.storeWriting(save)
	}
	if isFileRejected := sv.reportStoreError(decision.Tree, err, ended); isFileRejected {
		return true, nil
	}
	return false, err
}
