package content

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
)

// This file contains the CheckpointSaver logic for the files that a task has restored.

// keptFilesTimeout is how long a new save waits for older saves that no holder provides.
const keptFilesTimeout = 5 * time.Minute

// errKeptFilesUnreachable means that the next scan must try again to store a part.
var errKeptFilesUnreachable = errors.New("cannot fetch the older saves that this rank keeps")

// fetchKeptFiles fetches the on-demand files that a plan includes. It returns nil if the files are lost, or
// if the new save must not wait any longer. AddTree then omits the saves that have those files.
func (sv *CheckpointSaver) fetchKeptFiles(copier checkpoint.TreeCopier, plan *checkpoint.TreePlan, ended bool) (release func(), err error) {
	r, mgr := sv.tree, sv.manager
	missing := r.FilesToFetch(copier, plan)
	if len(missing) == 0 {
		return func() {}, nil
	}
	holdings := resumeHoldings(r.assignment)
	var mu sync.Mutex
	var pinned []checkpoint.Digest
	fetch := func(d checkpoint.Digest, names []string) error {
		part, err := mgr.newResumePart(holdings[d])
		if err != nil {
			return err
		}
		defer part.release()
		m, err := part.source.Manifest(sv.ctx)
		if err != nil {
			return err
		}
		return mgr.useResumePart(sv.ctx, part, selectStored(m, names), func(store *checkpoint.Store) error {
			mu.Lock()
			defer mu.Unlock()
			if mgr.Store.Pin(d) == nil {
				pinned = append(pinned, d)
			}
			return nil
		})
	}
	var fetches errgroup.Group
	fetches.SetLimit(maxConcurrentParts)
	for d, names := range missing {
		fetches.Go(func() error {
			err := fetch(d, names)
			if _, isLost := errors.AsType[*NoIntactCopyError](err); isLost {
				return nil
			}
			return err
		})
	}
	err = fetches.Wait()
	release = func() {
		for _, d := range pinned {
			mgr.Store.Unpin(d)
		}
	}
	if err == nil {
		r.unreachableSince = time.Time{}
		return release, nil
	}
	if sv.ctx.Err() != nil || errors.Is(err, checkpoint.ErrNoSpace) {
		return release, err
	}
	if r.unreachableSince.IsZero() {
		r.unreachableSince = mgr.now()
	}
	if ended || mgr.now().Sub(r.unreachableSince) > keptFilesTimeout {
		return release, nil
	}
	return release, fmt.Errorf("%w: %w", errKeptFilesUnreachable, err)
}

// reportLostSaves tells the user which older saves a new part omits.
func (sv *CheckpointSaver) reportLostSaves(plan *checkpoint.TreePlan) {
	if len(plan.Lost) > 0 {
		sv.reportOnce("directory", "no reachable node has an intact copy of "+nameEntries(plan.Lost)+", so later checkpoints omit those older saves")
	}
}

// storeKeptPart stores the part that a keeper owes, before the task stops recording trees.
func (sv *CheckpointSaver) storeKeptPart() {
	plan := sv.tree.PlanKeptPart(sv.manager.now())
	if plan == nil {
		return
	}
	if err := sv.storeTree(sv.treeDir(), plan, dirUsers{}, true); err != nil {
		sv.manager.reportRejected(sv.baseKey, "directory", "cannot store the restored files that this rank keeps: "+rejectionReason(err))
	}
}

// freeDeletedSaves removes the restored saves that the script has deleted from the resume directory too.
func (sv *CheckpointSaver) freeDeletedSaves() {
	if len(sv.tree.OlderSaves) == 0 {
		return
	}
	deleted := sv.tree.TakeDeletedSaves(sv.treeDir())
	if len(deleted) == 0 {
		return
	}
	resume, err := sv.files.open(sv.manager.resumeDir(sv.tree.assignment))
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
// died. A scan would take the files for deleted.
func (sv *CheckpointSaver) isDirComplete() bool {
	return !sv.tree.HasOnDemandFiles || sv.manager.mountOf(sv.taskID).IsServing()
}
