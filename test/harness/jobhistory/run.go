package jobhistory

import (
	"fmt"
	"maps"
	"slices"
)

// runner performs one history.
type runner struct {
	Job
	cluster Cluster
	oracle  *oracle

	lastNumber int  // gives each save and each other new file its own name
	hasEnded   bool // the job has stopped or succeeded

	jobHasSaved bool // all ranks of the current job have finished a save
	jobSaves    int
	attempt     attemptState
}

type attemptState struct {
	restored      Files // the restored files that still have their names
	exited        map[int]bool
	editor        int  // the only rank that changes older saves, or -1; see differenceOtherRanks
	hasSaved      bool // all ranks have finished a save
	hasSavedAlone bool
	isPartial     bool // a save lacks ranks, and so do all later ones
}

// failure is the panic that ends a run.
type failure struct{ error }

// Run performs a history on a cluster, with the oracle in the empty directory dir. It returns the first
// difference.
func Run(h History, cluster Cluster, dir string) (err error) {
	r := &runner{Job: h.Job, cluster: cluster, oracle: newOracle(h.Job, dir)}
	at := "the start"
	defer func() {
		p := recover()
		if f, isFailure := p.(failure); isFailure {
			err = fmt.Errorf("at %s: %w", at, f.error)
		} else if p != nil {
			panic(p)
		}
	}()
	cluster.Start(h.Job)
	if h.Job.Workdir == Uploaded {
		r.oracle.files[CodeFile] = File{Label: CodeFile}
	}
	r.beginAttempt(-1)
	for i, s := range append(slices.Clip(h.Steps), Step{Action: actFinish}) {
		at = fmt.Sprintf("step %d (%s)", i+1, s)
		if !r.hasEnded {
			actions[s.Action](r, s)
		}
	}
	return nil
}

func (r *runner) check(err error, format string, args ...any) {
	if err != nil {
		panic(failure{fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), err)})
	}
}

// record performs an operation on the oracle, and returns the paths that it has changed.
func (r *runner) record(rank int, op Op) []string {
	changed, err := r.oracle.apply(rank, op)
	r.check(err, "the shared directory")
	for _, name := range changed {
		if r.oracle.files[name].Label == "" {
			delete(r.attempt.restored, name)
		}
	}
	return changed
}

// do performs operations on the cluster and on the oracle, and returns the paths that they have changed.
func (r *runner) do(rank int, ops ...Op) (changed []string) {
	for _, op := range ops {
		r.cluster.Do(rank, op)
		changed = append(changed, r.record(rank, op)...)
	}
	return changed
}

func (r *runner) runningRanks() (ranks []int) {
	for rank := range r.Ranks {
		if !r.attempt.exited[rank] {
			ranks = append(ranks, rank)
		}
	}
	return ranks
}

// beginAttempt checks what the ranks of a new attempt find. lostRank is the rank whose host has crashed, or -1.
func (r *runner) beginAttempt(lostRank int) {
	var first View
	for rank := range r.Ranks {
		view := r.cluster.View(rank)
		r.check(r.oracle.checkView(view), "the directory of rank %d in the next attempt", rank)
		if rank == 0 {
			first = view
		} else if !maps.Equal(view.Files, first.Files) {
			r.check(fmt.Errorf("%v, want %v", view.Files, first.Files), "the directory of rank %d differs from that of rank 0", rank)
		}
	}
	r.oracle.collectUnsaved(first.Files, lostRank)
	r.check(r.oracle.startAttempt(first.Files), "the shared directory")
	if !r.jobHasSaved { // the job may have no usable step, so its next save is again the first
		r.jobSaves = 0
	}
	r.attempt = attemptState{restored: maps.Clone(first.Files), exited: map[int]bool{}, editor: -1}
}

// train waits until the cluster has the finished saves, and the changes that need no further save.
func (r *runner) train(Step) {
	r.oracle.require(slices.Collect(maps.Keys(r.oracle.due)))
	r.waitForTree()
}

func (r *runner) waitForTree() (tree Files) {
	err := r.cluster.Eventually(func() (err error) {
		if tree, err = r.cluster.Tree(); err != nil {
			return err
		}
		return r.oracle.checkTree(tree, true)
	})
	r.check(err, "checkpoints pull --tree")
	return tree
}

// checkDownloads checks that the downloads of an ended job have all its files.
func (r *runner) checkDownloads() {
	tree := r.waitForTree()
	r.oracle.collectUnsaved(tree, -1)
	for rank := range r.Ranks {
		if r.Workdir == Shared {
			break
		}
		err := r.cluster.Eventually(func() error {
			files, err := r.cluster.Pull(rank)
			if err != nil {
				return err
			}
			return r.oracle.checkPull(rank, files)
		})
		r.check(err, "pull --rank %d", rank)
	}
	r.oracle.unsaved = nil
	clear(r.oracle.writers)
}
