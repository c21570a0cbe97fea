package consensus

import (
	"context"
	"sync"
	"sync/atomic"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// raftReadIndexer is the part of Node that a linearizable read uses.
type raftReadIndexer interface {
	IsLeader() bool
	Term() uint64
	CommitIndex() uint64
	VerifyLeader() error
	lastCommandIndex(high, low uint64) (uint64, error)
}

// stateSource is the part of the state machine that a linearizable read uses.
type stateSource interface {
	State() *state.State
	StateChanged() <-chan struct{}
}

// LinearizableReader serves linearizable reads. Confirming leadership with a quorum is not enough,
// because committed entries, including entries from earlier leaders, may not be applied yet. A read
// therefore has these steps:
//   - Check that this term's barrier has completed.
//   - Take the commit index as the read index.
//   - Confirm leadership with a quorum.
//   - Wait until the state has applied the read index.
//   - Check that the term is unchanged.
//
// Reads that arrive during a quorum check share the next check.
type LinearizableReader struct {
	raft           raftReadIndexer
	fsm            stateSource
	notLeader      func() error
	readyTerm      atomic.Uint64 // term whose barrier has completed on this leader; 0 if none
	appliedThrough atomic.Uint64 // log index up to which all commands are known to be applied

	mu      sync.Mutex
	running bool
	next    *readIndexRound // round that new readers join
}

// readIndexRound is one quorum check, shared by all reads that arrived before the check started.
type readIndexRound struct {
	done  chan struct{}
	term  uint64
	index uint64 // commit index at the start of the check
	err   error
}

// NewLinearizableReader returns a reader of machine. notLeader returns the error that names the
// current leader.
func NewLinearizableReader(raft raftReadIndexer, machine stateSource, notLeader func() error) *LinearizableReader {
	return &LinearizableReader{raft: raft, fsm: machine, notLeader: notLeader}
}

// Enable allows reads in term. The leader calls it after the term's barrier has been applied.
func (r *LinearizableReader) Enable(term uint64) { r.readyTerm.Store(term) }

// Disable rejects further reads, unless they have since been enabled for another term.
func (r *LinearizableReader) Disable(term uint64) { r.readyTerm.CompareAndSwap(term, 0) }

// Read returns a state that includes every write acknowledged before the call.
func (r *LinearizableReader) Read(ctx context.Context) (*state.State, error) {
	round := r.joinNextRound()
	select {
	case <-round.done:
	case <-ctx.Done():
		return nil, readTimeoutError(ctx)
	}
	if round.err != nil {
		return nil, round.err
	}
	s, err := r.waitApplied(ctx, round.index)
	if err != nil {
		return nil, err
	}
	if r.raft.Term() != round.term || !r.raft.IsLeader() {
		return nil, r.notLeader()
	}
	return s, nil
}

// ReadCommitted returns a state that includes every entry that this server knows to be committed.
// It works on any server, but the state can lag behind the leader's.
func (r *LinearizableReader) ReadCommitted(ctx context.Context) (*state.State, error) {
	return r.waitApplied(ctx, r.raft.CommitIndex())
}

// joinNextRound returns the next round and starts runRounds if necessary.
func (r *LinearizableReader) joinNextRound() *readIndexRound {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &readIndexRound{done: make(chan struct{})}
	}
	round := r.next
	if !r.running {
		r.running = true
		go r.runRounds()
	}
	return round
}

// runRounds runs quorum checks until no reader is waiting.
func (r *LinearizableReader) runRounds() {
	for {
		r.mu.Lock()
		round := r.next
		r.next = nil
		if round == nil {
			r.running = false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		r.confirmReadIndex(round)
		close(round.done)
	}
}

func (r *LinearizableReader) confirmReadIndex(round *readIndexRound) {
	round.term = r.raft.Term()
	if !r.raft.IsLeader() {
		round.err = r.notLeader()
		return
	}
	if r.readyTerm.Load() != round.term {
		round.err = fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this server has just become the leader and is not ready to serve reads yet").Hint("try again in a moment")
		return
	}
	round.index = r.raft.CommitIndex()
	if err := r.raft.VerifyLeader(); err != nil {
		round.err = r.notLeader()
	}
}

// waitApplied waits until the state includes every command up to index.
func (r *LinearizableReader) waitApplied(ctx context.Context, index uint64) (*state.State, error) {
	for {
		changed := r.fsm.StateChanged()
		s := r.fsm.State()
		if index <= r.appliedThrough.Load() || s.Index() >= index {
			return s, nil
		}
		target, err := r.raft.lastCommandIndex(index, s.Index())
		if err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot read the Raft log to check that the state is up to date: %w", err)
		}
		if target <= s.Index() {
			atomicStoreMax(&r.appliedThrough, index)
			return s, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, readTimeoutError(ctx)
		}
	}
}

// atomicStoreMax stores to in v unless v is already larger.
func atomicStoreMax(v *atomic.Uint64, to uint64) {
	for old := v.Load(); old < to; old = v.Load() {
		if v.CompareAndSwap(old, to) {
			return
		}
	}
}

func readTimeoutError(ctx context.Context) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_TIMEOUT, "the read timed out or was cancelled before a quorum of servers confirmed the current state: %w", context.Cause(ctx)).
		Hint("try again, or use --stale to read state that may be out of date")
}
