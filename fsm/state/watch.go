package state

import (
	"sync"

	"llmos/fsm/btree"
)

// WatchJob returns a channel that is closed when the job or its attempts, tasks or allocations next
// change, or when a snapshot replaces the state. For a job that does not exist, the channel is
// closed when any job is created. Jobs share channels, so the caller must tolerate spurious
// wakeups.
func (s *State) WatchJob(id string) <-chan struct{} { return s.watches.watchJob(id, s.Job(id) != nil) }

// CloseWatches closes all watch channels of a state that a snapshot replaces. Publish the new state
// first.
func (s *State) CloseWatches() { s.watches.fireAll() }

// WithOwnWatches returns a copy of s with independent watches, so that two state machines can
// continue from the same state.
func (s *State) WithOwnWatches() *State {
	own := *s
	own.watches = s.watches.fork()
	return &own
}

// markJobChanged records that the watchers of a job must be notified after the commit.
func (t *Txn) markJobChanged(jobID string) {
	if n := len(t.changedJobs); n == 0 || t.changedJobs[n-1] != jobID {
		t.changedJobs = append(t.changedJobs, jobID)
	}
}

// watchSignal is a one-shot notification. The channel is created on first use, because most jobs
// have no watcher.
type watchSignal struct {
	mu      sync.Mutex
	changed chan struct{} // nil until the first watcher arrives
	fired   bool
}

func (w *watchSignal) channel() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.changed == nil {
		w.changed = make(chan struct{})
		if w.fired {
			close(w.changed)
		}
	}
	return w.changed
}

func (w *watchSignal) fire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.fired && w.changed != nil {
		close(w.changed)
	}
	w.fired = true
}

// jobWatches holds the watch signals of one state. A jobWatches is immutable: the next state gets
// new signals for the jobs that changed. Jobs hash to 65,536 shared signals, so memory use is
// bounded even for a long queue.
type jobWatches struct {
	jobs    *btree.Tree[*watchSignal] // by watchKey; keys are never removed
	newJobs *watchSignal              // fires when any job is created
}

// watchKey returns the FNV-1a hash of a job ID, folded to 16 bits.
func watchKey(id string) [2]byte {
	h := uint32(2166136261)
	for i := range len(id) {
		h = (h ^ uint32(id[i])) * 16777619
	}
	return [2]byte{byte(h>>8 ^ h>>24), byte(h ^ h>>16)}
}

// newJobWatches returns the watches for a state without jobs.
func newJobWatches() jobWatches {
	return jobWatches{jobs: btree.New[*watchSignal](), newJobs: &watchSignal{}}
}

// watchJob returns a channel that is closed when the job next changes or, if the job does not
// exist, when any job is created.
func (j jobWatches) watchJob(id string, exists bool) <-chan struct{} {
	key := watchKey(id)
	if w, ok := j.jobs.Get(key[:]); ok && exists {
		return w.channel()
	}
	return j.newJobs.channel()
}

// advance returns the watches for the next state, given the IDs of the created, changed or deleted
// jobs. Calling wake notifies the watchers of those jobs.
func (j jobWatches) advance(changed []string, isNew func(id string) bool) (next jobWatches, wake func()) {
	if len(changed) == 0 {
		return j, func() {}
	}
	var over []*watchSignal
	txn, births := btree.NewTxn(j.jobs), j.newJobs
	for _, id := range changed {
		key := watchKey(id)
		old, existed := txn.Get(key[:])
		created := isNew(id)
		if created && births == j.newJobs {
			over, births = append(over, births), &watchSignal{}
		}
		if existed && created { // watchers of a job that did not exist wait on newJobs instead
			continue
		}
		if txn.Insert(key[:], &watchSignal{}); existed {
			over = append(over, old)
		}
	}
	return jobWatches{jobs: txn.Commit(), newJobs: births}, func() {
		for _, w := range over {
			w.fire()
		}
	}
}

// fireAll wakes all watchers.
func (j jobWatches) fireAll() {
	for _, w := range j.jobs.Root().AscendFrom(nil) {
		w.fire()
	}
	j.newJobs.fire()
}

// fork returns watches for the same jobs that fire independently of j.
func (j jobWatches) fork() jobWatches {
	txn := btree.NewTxn(btree.New[*watchSignal]())
	for id := range j.jobs.Root().AscendFrom(nil) {
		txn.Insert([]byte(id), &watchSignal{})
	}
	return jobWatches{jobs: txn.Commit(), newJobs: &watchSignal{}}
}
