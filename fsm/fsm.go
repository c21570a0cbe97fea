// Package fsm implements the replicated state machine. Apply computes the next state from the
// current state and a Raft log entry. Apply is deterministic: it uses no clock, randomness or I/O,
// and timestamps and identifiers arrive in the entry.
//
// The package contains the lifecycle rules for jobs, child jobs, attempts, tasks and nodes, and the
// rules for dependencies, queues, reservations, the scheduler configuration and usage accounting.
// Package state holds the tables and the resource ledger.
//
// Ordering, storing and replicating entries is left to the server, which observes commits through
// StateChanged. Apply and Restore must be called from a single goroutine, the Raft apply loop. The
// read methods are safe for concurrent use.
package fsm

import (
	"errors"
	"fmt"
	"sync"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// hashHistoryLen is the number of most recent log indexes whose state hash is retained.
const hashHistoryLen = 4096

// errDiverged is wrapped by every error that Diverged returns.
var errDiverged = errors.New("this server cannot apply the Raft log")

// ErrOutdated is wrapped by errors about a log entry or snapshot that requires a newer llmos
// release.
var ErrOutdated = errors.New("upgrade llmos on this host")

// FSM is the replicated state machine. It holds the latest committed state.
type FSM struct {
	mu           sync.Mutex
	state        *state.State
	changed      chan struct{}
	diverged     error
	hashHistory  [hashHistoryLen]indexedHash
	archive      ArchiveFunc
	specs        specCache         // used only by the goroutine that calls Apply
	availability availabilityCache // used only by the goroutine that calls Apply
	access       accessCache       // used only by the goroutine that calls Apply
}

// ArchiveFunc stores the finished jobs that a log entry deleted from the state, in deletion order.
// Apply calls the function before it publishes the new state, so a reader always finds a job in the
// state or in the archive. An error halts the state machine.
type ArchiveFunc func(index uint64, ended []state.ArchivedJob) error

// SetArchiver sets the function that archives deleted jobs. It must be called before the first
// Apply.
func (f *FSM) SetArchiver(k ArchiveFunc) { f.archive = k }

type indexedHash struct {
	index uint64
	hash  [32]byte
	set   bool
}

// New returns a state machine with an empty state.
func New() *FSM {
	f := &FSM{state: state.New(), changed: make(chan struct{})}
	f.recordHash(f.state)
	return f
}

// State returns the latest committed state.
func (f *FSM) State() *state.State {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state
}

// StateChanged returns a channel that is closed when the next state is committed. To avoid missing
// a change, call StateChanged before State.
func (f *FSM) StateChanged() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changed
}

// HashAt returns the state hash after the log entry at index. It returns false if index is not
// among the last hashHistoryLen applied indexes.
func (f *FSM) HashAt(index uint64) ([32]byte, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	at := &f.hashHistory[index%hashHistoryLen]
	if !at.set || at.index != index {
		return [32]byte{}, false
	}
	return at.hash, true
}

// Diverged returns the error that halted the state machine, or nil if the state machine is healthy.
// After such an error, Apply applies no further entries, and the server must exit and keep its data
// directory.
func (f *FSM) Diverged() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.diverged
}

// Restore replaces the state with one read from a snapshot and wakes all watchers. The state s may
// be shared with other code, so the state machine uses a separate set of watches.
func (f *FSM) Restore(s *state.State) {
	f.mu.Lock()
	old := f.state
	f.hashHistory = [hashHistoryLen]indexedHash{}
	f.diverged = nil
	f.mu.Unlock()
	f.publish(s.WithOwnWatches())
	old.CloseWatches()
}

func checkEntryApplicable(now *state.State, index uint64, entry *pb.Entry) error {
	if index <= now.Index() {
		return fmt.Errorf("%w: log entry %d is out of order: entry %d was already applied", errDiverged, index, now.Index())
	}
	for i, c := range entry.GetCommands() {
		if c.GetOp() == nil {
			return fmt.Errorf("%w: command %d of log entry %d is unknown to this llmos version: %w", errDiverged, i, index, ErrOutdated)
		}
	}
	if version := RequiredStateVersion(entry); version > StateVersion {
		return fmt.Errorf("%w: log entry %d requires state version %d, but this llmos version supports only up to %d: %w", errDiverged, index, version, StateVersion, ErrOutdated)
	}
	return nil
}

func (f *FSM) halt(index uint64, entry *pb.Entry, err error) []*pb.Result {
	f.setDiverged(err)
	results := make([]*pb.Result, len(entry.GetCommands()))
	for i := range results {
		results[i] = &pb.Result{Index: index, Fault: state.NewFault(pb.ErrorKind_ERROR_KIND_INTERNAL,
			"this server has halted, but the other servers still have the data; see this server's log for recovery steps", "%v", err)}
	}
	return results
}

func (f *FSM) setDiverged(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.diverged == nil {
		f.diverged = err
	}
}

func (f *FSM) publish(s *state.State) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state = s
	f.recordHash(s)
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *FSM) recordHash(s *state.State) {
	f.hashHistory[s.Index()%hashHistoryLen] = indexedHash{index: s.Index(), hash: s.Hash(), set: true}
}
