package save

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/transport/savetree"
)

// This file contains the Saver logic for the files that a task has restored.

const (
	// keptFilesTimeout is how long a new save waits for older saves that the node cannot fetch.
	keptFilesTimeout = 5 * time.Minute
	// maxFinalFetches limits the tries after the task has ended, when no later scan can try again.
	maxFinalFetches = 3
	// maxConcurrentFetches limits the restored parts that a task fetches at a time.
	maxConcurrentFetches = 4
)

// errKeptFilesUnavailable means that the next scan must try again to store a part.
var errKeptFilesUnavailable = errors.New("cannot fetch the restored files that this rank keeps")

// keptFilesFetch is the outcome of fetching the restored files of a plan.
type keptFilesFetch struct {
	mu     sync.Mutex
	pinned []checkpoint.Digest
	failed map[checkpoint.Digest]bool // the parts whose files are still missing
	err    error                      // a failure that a later try may not have
}

// fetchKeptFiles fetches the restored files that a plan includes and the node lacks. The caller must unpin
// the parts, even after an error. Without an error, AddTree must omit the files of the failed parts. They
// are lost, or they belong to older saves for which the new save must not wait any longer.
func (sv *Saver) fetchKeptFiles(copier checkpoint.TreeCopier, plan *checkpoint.TreePlan, ended bool) (*keptFilesFetch, error) {
	r, mgr := sv.tree, sv.manager
	leader, _ := mgr.LeaderTree(sv.baseKey)
	f := &keptFilesFetch{}
	var missing checkpoint.MissingFiles
	for try := 1; try == 1 || ended && f.err != nil && try <= maxFinalFetches; try++ {
		missing = r.FilesToFetch(copier, plan, leader)
		sv.fetchRestoredParts(f, missing.ByPart)
		if errors.Is(f.err, content.ErrNoLeader) && sv.ctx.Err() == nil { // the holders may be up, so no save is given up
			r.unavailableSince = time.Time{}
			try = 1
		}
	}
	if f.err == nil {
		r.unavailableSince = time.Time{}
		return f, nil
	}
	if sv.ctx.Err() != nil {
		return f, f.err
	}
	if r.unavailableSince.IsZero() {
		r.unavailableSince = mgr.Now()
	}
	if !missing.IsState && (ended || mgr.Now().Sub(r.unavailableSince) > keptFilesTimeout) {
		return f, nil
	}
	return f, fmt.Errorf("%w: %w", errKeptFilesUnavailable, f.err)
}

func (sv *Saver) fetchRestoredParts(f *keptFilesFetch, missing map[checkpoint.Digest][]string) {
	holdings := taskdir.ResumeHoldings(sv.tree.assignment)
	f.failed = map[checkpoint.Digest]bool{}
	f.err = nil
	if len(missing) == 0 {
		return
	}
	for _, d := range sv.tree.Contents() { // a fetch must not evict what an earlier try has fetched
		if sv.manager.Store.Pin(d) == nil {
			f.pinned = append(f.pinned, d)
		}
	}
	var fetches errgroup.Group
	fetches.SetLimit(maxConcurrentFetches)
	for d, names := range missing {
		fetches.Go(func() error {
			err := sv.manager.FetchAndPinFiles(sv.ctx, holdings[d], names)
			f.mu.Lock()
			defer f.mu.Unlock()
			if err == nil {
				f.pinned = append(f.pinned, d)
				return nil
			}
			f.failed[d] = true
			if _, isLost := errors.AsType[*content.NoIntactCopyError](err); !isLost {
				f.err = err
			}
			return nil
		})
	}
	_ = fetches.Wait() // f has the errors
}

func (f *keptFilesFetch) unpin(store *checkpoint.Store) {
	for _, d := range f.pinned {
		store.Unpin(d)
	}
}

// reportLostSaves tells the user which restored files a new part omits. cause is nil if the files are lost.
func (sv *Saver) reportLostSaves(plan *checkpoint.TreePlan, cause error) {
	omitted := slices.Clone(plan.Lost)
	for _, name := range plan.LostFiles {
		omitted = append(omitted, savetree.Entry{Path: name})
	}
	switch {
	case len(omitted) == 0:
	case cause == nil:
		sv.reportOnce("directory", "no reachable node has an intact copy of "+taskdir.NameEntries(omitted)+", so later checkpoints omit those older saves")
	default:
		sv.reportOnce("directory", "cannot fetch "+taskdir.NameEntries(omitted)+", so later checkpoints omit those older saves: "+rejectionReason(cause))
	}
}

// storeRestoredPart stores a part of only restored files. plan may be nil.
func (sv *Saver) storeRestoredPart(plan *checkpoint.TreePlan, users taskdir.DirUsers, ended bool) {
	if plan == nil {
		return
	}
	if err := sv.storeTree(sv.treeDir(), plan, users, ended); err != nil && sv.ctx.Err() == nil {
		sv.tree.retryAt = sv.manager.Now().Add(diskFullRetryDelay)
		sv.tree.omitsSave = true
		sv.manager.ReportRejected(sv.baseKey, "directory", "later checkpoints are unusable until this rank has stored its restored files: "+rejectionReason(err))
	}
}

// freeDeletedSaves removes the restored saves that the script has deleted from the resume directory too.
func (sv *Saver) freeDeletedSaves() {
	if len(sv.tree.OlderSaves) == 0 {
		return
	}
	deleted := sv.tree.TakeDeletedSaves(sv.treeDir())
	if len(deleted) == 0 {
		return
	}
	resume, err := sv.task.Open(sv.task.ResumeDir())
	if err != nil {
		return // the task has removed the directory
	}
	defer resume.Close()
	for _, name := range deleted {
		_ = resume.RemoveAll(name) // otherwise the files are deleted with the task
	}
	sv.manager.Store.RemoveUnusedCopies()
}

// isDirComplete is false if the checkpoint directory lacks its on-demand files, because their server has
// died. A scan would take the files for deleted. It is also false after a read has failed, because a script
// that ignores the error trains from the beginning.
func (sv *Saver) isDirComplete() bool {
	if !sv.tree.HasOnDemandFiles {
		return true
	}
	mount := sv.task.Mount()
	failure := mount.Failure()
	return mount.IsMounted() && (failure == nil || failure.ServerDied && sv.tree.isRemounted)
}
