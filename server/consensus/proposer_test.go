package consensus

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// fakeProposerRaft is a fake Raft whose responses the test controls.
type fakeProposerRaft struct {
	leader  atomic.Bool
	term    atomic.Uint64
	index   atomic.Uint64
	mu      sync.Mutex
	entries []*pb.Entry
	answer  func(e *pb.Entry) error // returns nil if the entry is applied
	hold    chan struct{}           // if set, Wait blocks until this channel is closed
	version atomic.Uint32           // the cluster's state version
}

type fakeApplyFuture struct {
	s     *fakeProposerRaft
	entry *pb.Entry
	index uint64
}

func (s *fakeProposerRaft) IsLeader() bool { return s.leader.Load() }

func (s *fakeProposerRaft) Term() uint64 { return s.term.Load() }

func (s *fakeProposerRaft) Apply(data []byte) applyFuture {
	e := &pb.Entry{}
	if err := proto.Unmarshal(data, e); err != nil {
		panic(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.entries = append(s.entries, e)
	return fakeApplyFuture{s, e, s.index.Add(1)}
}

func (s fakeApplyFuture) Wait() (applyResult, error) {
	if s.s.hold != nil {
		<-s.s.hold
	}
	if s.s.answer != nil {
		if err := s.s.answer(s.entry); err != nil {
			return applyResult{}, classifyApplyError(err)
		}
	}
	out := applyResult{index: s.index}
	for _, c := range s.entry.Commands {
		out.results = append(out.results, &pb.Result{Index: s.index, JobId: c.GetStopJob().GetJobId()})
	}
	return out, nil
}

func stopJobCommand(id string) *pb.Command {
	return &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: id}}}
}

func newTestProposer(t *testing.T) (*fakeProposerRaft, *Proposer) {
	s := &fakeProposerRaft{}
	s.leader.Store(true)
	s.version.Store(fsm.StateVersion)
	p := NewProposer(s, "s-1", func() time.Time { return time.UnixMilli(1234) }, func() error {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "not the leader")
	}, func() uint32 { return s.version.Load() })
	t.Cleanup(func() { p.Stop(); p.Wait() })
	return s, p
}

// TestProposerMapsRaftErrorsToErrorKinds checks that a proposal is reported as not applied only if
// it is certainly absent from the log. Every other failure has an unknown outcome.
func TestProposerMapsRaftErrorsToErrorKinds(t *testing.T) {
	for _, row := range []struct {
		err    error
		leader bool // whether the server still leads after the error
		want   pb.ErrorKind
	}{
		{nil, true, pb.ErrorKind_ERROR_KIND_UNSPECIFIED},
		{raft.ErrNotLeader, false, pb.ErrorKind_ERROR_KIND_NOT_LEADER},
		{raft.ErrNotLeader, true, pb.ErrorKind_ERROR_KIND_UNAVAILABLE},
		{raft.ErrLeadershipTransferInProgress, true, pb.ErrorKind_ERROR_KIND_UNAVAILABLE},
		{raft.ErrLeadershipTransferInProgress, false, pb.ErrorKind_ERROR_KIND_NOT_LEADER},
		{raft.ErrEnqueueTimeout, true, pb.ErrorKind_ERROR_KIND_UNAVAILABLE},
		{raft.ErrLeadershipLost, false, pb.ErrorKind_ERROR_KIND_UNKNOWN},
		{raft.ErrLeadershipLost, true, pb.ErrorKind_ERROR_KIND_UNKNOWN},
		{raft.ErrRaftShutdown, false, pb.ErrorKind_ERROR_KIND_UNKNOWN},
		{raft.ErrAbortedByRestore, true, pb.ErrorKind_ERROR_KIND_UNKNOWN},
		{errors.New("disk says no"), true, pb.ErrorKind_ERROR_KIND_UNKNOWN},
	} {
		t.Run(fmt.Sprintf("%v/leader=%v", row.err, row.leader), func(t *testing.T) {
			s, p := newTestProposer(t)
			s.answer = func(*pb.Entry) error {
				s.leader.Store(row.leader)
				return row.err
			}
			results, err := p.Propose(context.Background(), stopJobCommand("a"))
			if fault.Kind(err) != row.want {
				t.Fatalf("Propose() returned error kind %v (%v), want %v", fault.Kind(err), err, row.want)
			}
			if err == nil && (len(results) != 1 || results[0].JobId != "a") {
				t.Fatalf("Propose() = %v, want one result for job a", results)
			}
		})
	}
}

func TestConcurrentProposalsAreBatched(t *testing.T) {
	const callers = 400
	s, p := newTestProposer(t)
	s.hold = make(chan struct{})
	var wg sync.WaitGroup
	var queued sync.WaitGroup
	for i := range callers {
		wg.Add(1)
		queued.Add(1)
		go func() {
			defer wg.Done()
			ids := []string{fmt.Sprintf("a%d", i), fmt.Sprintf("b%d", i)}
			done := make(chan error, 1)
			_, err := p.Enqueue([]*pb.Command{stopJobCommand(ids[0]), stopJobCommand(ids[1])}, func(r []*pb.Result, err error) {
				if err == nil && (len(r) != 2 || r[0].JobId != ids[0] || r[1].JobId != ids[1] || r[0].Index != r[1].Index) {
					err = fmt.Errorf("results for jobs %v = %v, want one result per job, in order and with the same index", ids, r)
				}
				done <- err
			})
			queued.Done()
			if err == nil {
				err = <-done
			}
			if err != nil {
				t.Error(err)
			}
		}()
	}
	queued.Wait()
	close(s.hold)
	wg.Wait()
	// Proposals accumulate while the first entries are blocked, so there must be far fewer entries
	// than callers.
	if n := len(s.entries); n > maxInflightEntries+2*callers*2/maxEntryCommands+2 {
		t.Errorf("%d concurrent proposals produced %d Raft entries, want at most %d", callers, n, maxInflightEntries+2*callers*2/maxEntryCommands+2)
	}
	total := 0
	for _, e := range s.entries {
		total += len(e.Commands)
		if len(e.Commands) > maxEntryCommands {
			t.Errorf("a Raft entry has %d commands, want at most %d", len(e.Commands), maxEntryCommands)
		}
		if e.TimeMs != 1234 || e.Proposer != "s-1" {
			t.Errorf("a Raft entry has time %d and proposer %q, want 1234 and s-1", e.TimeMs, e.Proposer)
		}
	}
	if total != 2*callers {
		t.Errorf("the Raft entries contain %d commands, want %d", total, 2*callers)
	}
}

func TestCanceledProposalIsDroppedOnlyWhileQueued(t *testing.T) {
	s, p := newTestProposer(t)
	s.hold = make(chan struct{})
	ctx, cancel := context.WithCancel(context.Background())
	type outcome struct {
		i   int
		err error
	}
	ch := make(chan outcome)
	propose := func(i int) {
		_, err := p.Propose(ctx, stopJobCommand("x"))
		ch <- outcome{i, err}
	}
	// These proposals fill every in-flight slot. Each gets its own entry, because the loop waits
	// until Raft has received the previous one.
	for i := range maxInflightEntries {
		go propose(i)
		wait.For(t, "Raft to receive the proposal", func() bool { s.mu.Lock(); defer s.mu.Unlock(); return len(s.entries) == i+1 })
	}
	go propose(100)
	wait.For(t, "the proposal to be queued", func() bool { return len(p.queue) == 1 })
	cancel()
	for range maxInflightEntries + 1 {
		o := <-ch
		want := pb.ErrorKind_ERROR_KIND_UNKNOWN
		if o.i == 100 {
			want = pb.ErrorKind_ERROR_KIND_UNAVAILABLE
		}
		if fault.Kind(o.err) != want {
			t.Errorf("canceled proposal %d returned %v, want error kind %v", o.i, o.err, want)
		}
	}
	close(s.hold)
	if _, err := p.Propose(context.Background(), stopJobCommand("last")); err != nil {
		t.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.entries); n != maxInflightEntries+1 {
		t.Errorf("Raft received %d entries, want %d without the proposal that was canceled in the queue", n, maxInflightEntries+1)
	}
}

func TestProposerEnforcesSizeAndQueueLimits(t *testing.T) {
	s, p := newTestProposer(t)
	big := stopJobCommand(strings.Repeat("x", maxProposalBytes))
	for name, row := range map[string]struct {
		cmds []*pb.Command
		want pb.ErrorKind
	}{
		"none":      {nil, pb.ErrorKind_ERROR_KIND_LIMIT},
		"too large": {[]*pb.Command{big}, pb.ErrorKind_ERROR_KIND_LIMIT},
		"empty":     {[]*pb.Command{{}}, pb.ErrorKind_ERROR_KIND_INVALID},
		"no text":   {[]*pb.Command{stopJobCommand("\xff")}, pb.ErrorKind_ERROR_KIND_INVALID},
	} {
		if _, err := p.Propose(context.Background(), row.cmds...); fault.Kind(err) != row.want {
			t.Errorf("%s: Propose() returned %v, want error kind %v", name, err, row.want)
		}
	}
	s.hold = make(chan struct{})
	refused := false
	for range maxQueuedProposals + 2*maxEntryCommands*(maxInflightEntries+2) {
		if _, err := p.Enqueue([]*pb.Command{stopJobCommand("a")}, func([]*pb.Result, error) {}); err != nil {
			refused = fault.Kind(err) == pb.ErrorKind_ERROR_KIND_LIMIT
			break
		}
	}
	if !refused {
		t.Error("Enqueue() never returned a LIMIT error, want one when the queue is full")
	}
	close(s.hold)
	p.Stop()
	if _, err := p.Propose(context.Background(), stopJobCommand("a")); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
		t.Errorf("Propose() after Stop() returned %v, want an UNAVAILABLE error", err)
	}
}

// TestProposalQueuedInEarlierTermIsRejected keeps a proposal queued while the server loses and
// regains leadership. The proposal is based on stale state and must not reach the log.
func TestProposalQueuedInEarlierTermIsRejected(t *testing.T) {
	s, p := newTestProposer(t)
	s.hold = make(chan struct{})
	first := make(chan error, maxInflightEntries)
	for i := range maxInflightEntries {
		if _, err := p.Enqueue([]*pb.Command{stopJobCommand("a")}, func(_ []*pb.Result, err error) { first <- err }); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "Raft to receive the proposal", func() bool { return s.index.Load() == uint64(i+1) })
	}
	late := make(chan error, 1)
	if _, err := p.Enqueue([]*pb.Command{stopJobCommand("b")}, func(_ []*pb.Result, err error) { late <- err }); err != nil {
		t.Fatal(err)
	}
	s.term.Add(2) // The server loses leadership for one term and is reelected.
	close(s.hold)
	for range maxInflightEntries {
		if err := <-first; err != nil {
			t.Error(err)
		}
	}
	if err := <-late; fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_LEADER {
		t.Errorf("a proposal queued in an earlier term returned %v, want a NOT_LEADER error", err)
	}
	if _, err := p.Propose(context.Background(), stopJobCommand("c")); err != nil {
		t.Errorf("Propose() in the current term failed: %v", err)
	}
}
