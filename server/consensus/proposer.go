package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Limits for proposals.
const (
	maxEntryCommands   = 512       // maximum commands batched into one log entry
	maxEntryBytes      = 512 << 10 // maximum bytes batched into one log entry
	maxProposalBytes   = 8 << 20   // maximum size of one proposal, which is never split
	maxQueuedProposals = 4096
	maxQueuedBytes     = 64 << 20
	maxInflightEntries = 2 // one entry is written while the other is applied; more would only shrink batches
)

// raftApplier is the part of Node that the Proposer uses.
type raftApplier interface {
	Apply(data []byte) applyFuture
	IsLeader() bool
	Term() uint64
}

// Proposer batches the commands of concurrent callers into few log entries. Proposals that arrive
// while entries are being written share the next entry. Each proposal has one of three outcomes:
// applied with results, definitely not applied, or unknown.
type Proposer struct {
	raft      raftApplier
	id        string
	now       func() time.Time
	notLeader func() error  // returns the error that names the leader
	version   func() uint32 // returns the cluster's state version

	mu          sync.RWMutex // read-locked while a proposal is being queued
	closed      bool
	queue       chan *proposal
	queuedBytes atomic.Int64

	window   batchWindow
	slots    chan struct{} // semaphore for entries in flight
	inflight chan inflightEntry
	stop     chan struct{}
	loops    sync.WaitGroup
}

// States of a proposal. A pending proposal is either claimed by batchLoop or abandoned by the
// caller, never both.
const (
	proposalPending int32 = iota
	proposalClaimed
	proposalAbandoned
)

type proposal struct {
	commands []*pb.Command
	bytes    int
	term     uint64 // Raft term in which the proposal was queued
	state    atomic.Int32
	done     func([]*pb.Result, error) // called once unless abandoned; must not block
}

// inflightEntry is an entry submitted to Raft, with the proposals that the entry contains.
type inflightEntry struct {
	future    applyFuture
	start     time.Time
	proposals []*proposal
}

// NewProposer starts a Proposer that stamps each entry with id and now. notLeader returns the error
// that names the current leader, and version returns the cluster's state version.
func NewProposer(raft raftApplier, id string, now func() time.Time, notLeader func() error, version func() uint32) *Proposer {
	p := &Proposer{raft: raft, id: id, now: now, notLeader: notLeader, version: version,
		queue: make(chan *proposal, maxQueuedProposals), slots: make(chan struct{}, maxInflightEntries),
		inflight: make(chan inflightEntry, maxInflightEntries), stop: make(chan struct{})}
	p.loops.Add(2)
	go p.batchLoop()
	go p.resultLoop()
	return p
}

// Propose replicates the commands, in order, as part of one log entry and returns one result per
// command. Propose returns when ctx is done, even if Raft is blocked.
//
// Errors have type *fault.Error. The kinds NOT_LEADER, UNAVAILABLE, LIMIT, CONFLICT and INVALID
// mean that nothing was applied. UNKNOWN means that the commands may have been applied.
func (p *Proposer) Propose(ctx context.Context, commands ...*pb.Command) ([]*pb.Result, error) {
	type outcome struct {
		results []*pb.Result
		err     error
	}
	ch := make(chan outcome, 1)
	p.window.AddWaiter()
	defer p.window.RemoveWaiter()
	pr, err := p.Enqueue(commands, func(r []*pb.Result, err error) { ch <- outcome{r, err} })
	if err != nil {
		return nil, err
	}
	select {
	case o := <-ch:
		return o.results, o.err
	case <-ctx.Done():
	}
	if pr.state.CompareAndSwap(proposalPending, proposalAbandoned) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the write was cancelled before being submitted to the Raft log: %w", context.Cause(ctx)).
			Hint("nothing was changed; try again")
	}
	select {
	case o := <-ch:
		return o.results, o.err
	default:
		return nil, unknownOutcomeError(context.Cause(ctx))
	}
}

// Enqueue queues the commands and later calls done with the outcome, from another goroutine. If
// Enqueue returns an error, the commands were not queued and done is not called. Proposals from one
// goroutine appear in the log in call order.
func (p *Proposer) Enqueue(commands []*pb.Command, done func([]*pb.Result, error)) (*proposal, error) {
	commands, err := filterByVersion(commands, p.version())
	if err != nil {
		return nil, err
	}
	pr := &proposal{commands: commands, done: done, term: p.raft.Term()}
	for _, c := range commands {
		if c.GetOp() == nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the proposed Raft command has no operation")
		}
		pr.bytes += proto.Size(c)
	}
	if len(commands) == 0 || pr.bytes > maxProposalBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "invalid Raft proposal with %d commands and %d bytes: must have at least 1 command and at most %d bytes",
			len(commands), pr.bytes, maxProposalBytes)
	}
	if !p.raft.IsLeader() {
		return nil, p.notLeader()
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	if p.closed {
		return nil, StoppingError()
	}
	if p.queuedBytes.Add(int64(pr.bytes)) > maxQueuedBytes {
		p.queuedBytes.Add(-int64(pr.bytes))
		return nil, queueFullError()
	}
	select {
	case p.queue <- pr:
		return pr, nil
	default:
		p.queuedBytes.Add(-int64(pr.bytes))
		return nil, queueFullError()
	}
}

// batchLoop batches proposals into entries and submits the entries to Raft until Stop is called.
func (p *Proposer) batchLoop() {
	defer p.loops.Done()
	defer close(p.inflight)
	var next *proposal // a proposal that did not fit in the previous entry
	for {
		// Acquire a slot first, so proposals that arrive while all slots are busy share the next
		// entry.
		select {
		case p.slots <- struct{}{}:
		case <-p.stop:
			p.rejectQueued(next)
			return
		}
		if next == nil {
			select {
			case next = <-p.queue:
			case <-p.stop:
				p.rejectQueued(nil)
				return
			}
		}
		var batch []*proposal
		batch, next = p.collectBatch(next)
		if len(batch) == 0 {
			<-p.slots
			continue
		}
		p.submitBatch(batch)
	}
}

// collectBatch claims proposals, starting with first, until the entry is full or no more proposals
// are expected. rest is a proposal that did not fit. Proposals queued in an earlier term are
// rejected, because another leader may have changed the state on which they were based.
func (p *Proposer) collectBatch(first *proposal) (batch []*proposal, rest *proposal) {
	commands, bytes := 0, 0
	for pr := first; pr != nil; {
		full := commands > 0 && (commands+len(pr.commands) > maxEntryCommands || bytes+pr.bytes > maxEntryBytes)
		if full {
			return batch, pr
		}
		p.queuedBytes.Add(-int64(pr.bytes))
		claimed := pr.state.CompareAndSwap(proposalPending, proposalClaimed)
		if claimed && pr.term != p.raft.Term() {
			pr.done(nil, p.notLeader())
		} else if claimed {
			batch = append(batch, pr)
			commands, bytes = commands+len(pr.commands), bytes+pr.bytes
		}
		pr = nextInBatch(&p.window, len(batch), p.queue)
	}
	return batch, nil
}

func (p *Proposer) submitBatch(batch []*proposal) {
	entry := &pb.Entry{TimeMs: p.now().UnixMilli(), Proposer: p.id}
	for _, pr := range batch {
		entry.Commands = append(entry.Commands, pr.commands...)
	}
	data, err := proto.Marshal(entry)
	if err != nil && len(batch) > 1 { // submit separately, so only the proposal that cannot be encoded fails
		for _, pr := range batch {
			p.submitBatch([]*proposal{pr})
			p.slots <- struct{}{}
		}
		<-p.slots
		return
	}
	if err != nil {
		batch[0].done(nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot encode the Raft log entry: %w", err))
		<-p.slots
		return
	}
	p.inflight <- inflightEntry{start: time.Now(), future: p.raft.Apply(data), proposals: batch}
}

// resultLoop waits for the entries in order and distributes the results to the proposals.
func (p *Proposer) resultLoop() {
	defer p.loops.Done()
	for f := range p.inflight {
		out, err := f.future.Wait()
		p.window.EntryCompleted(time.Since(f.start), time.Now())
		<-p.slots
		p.deliverResults(f.proposals, out, err)
	}
}

func (p *Proposer) deliverResults(proposals []*proposal, out applyResult, err error) {
	want := 0
	for _, pr := range proposals {
		want += len(pr.commands)
	}
	if err == nil && len(out.results) != want {
		err = fmt.Errorf("%w: %d commands returned %d results", errOutcomeUnknown, want, len(out.results))
	}
	if err != nil {
		err = p.translateApplyError(err)
		for _, pr := range proposals {
			pr.done(nil, err)
		}
		return
	}
	results := out.results
	for _, pr := range proposals {
		n := len(pr.commands)
		pr.done(results[:n:n], nil)
		results = results[n:]
	}
}

// translateApplyError converts an error from classifyApplyError to the error returned to callers.
func (p *Proposer) translateApplyError(err error) error {
	if !errors.Is(err, errNotApplied) {
		return unknownOutcomeError(err)
	}
	if !p.raft.IsLeader() {
		return p.notLeader()
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the leader could not accept the write: %w", err).Hint("nothing was changed; try again")
}

// rejectQueued fails next and all queued proposals with StoppingError.
func (p *Proposer) rejectQueued(next *proposal) {
	for {
		if next != nil && next.state.CompareAndSwap(proposalPending, proposalClaimed) {
			next.done(nil, StoppingError())
		}
		select {
		case next = <-p.queue:
		default:
			return
		}
	}
}

// Stop rejects new and queued proposals. Entries already in flight continue.
func (p *Proposer) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.closed {
		p.closed = true
		close(p.stop)
	}
}

// Wait blocks until every proposal has an outcome. Call Wait after Stop and after Raft has shut
// down.
func (p *Proposer) Wait() { p.loops.Wait() }

func unknownOutcomeError(cause error) error {
	if f, ok := errors.AsType[*fault.Error](cause); ok { // drop the hint, which is meant for the operator
		cause = errors.New(f.Fault.Message)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNKNOWN, "the outcome of the write is unknown: %w", cause).
		Hint("the change may or may not have been applied; retry with the same request ID")
}

func queueFullError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the leader has too many pending writes").Hint("nothing was changed; try again in a moment")
}

// StoppingError returns the error for a request that a stopping server did not apply.
func StoppingError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this server is shutting down").Hint("nothing was changed; try another server")
}
