package consensus

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// fakeReaderRaft is a fake Raft for LinearizableReader. The test sets its term, commit index and
// quorum check result.
type fakeReaderRaft struct {
	leader   atomic.Bool
	term     atomic.Uint64
	commit   atomic.Uint64
	command  atomic.Uint64 // index of the newest entry that contains a command
	verifies atomic.Int32
	verify   func() error
}

func (q *fakeReaderRaft) IsLeader() bool      { return q.leader.Load() }
func (q *fakeReaderRaft) Term() uint64        { return q.term.Load() }
func (q *fakeReaderRaft) CommitIndex() uint64 { return q.commit.Load() }
func (q *fakeReaderRaft) VerifyLeader() error {
	q.verifies.Add(1)
	if q.verify != nil {
		return q.verify()
	}
	return nil
}
func (q *fakeReaderRaft) lastCommandIndex(high, low uint64) (uint64, error) {
	return max(low, min(high, q.command.Load())), nil
}

func newTestReader() (*fakeReaderRaft, *fsm.FSM, *LinearizableReader) {
	q, f := &fakeReaderRaft{}, fsm.New()
	q.leader.Store(true)
	q.term.Store(4)
	r := &LinearizableReader{raft: q, fsm: f, notLeader: func() error { return fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "no") }}
	r.readyTerm.Store(4)
	return q, f, r
}

func applyEntry(f *fsm.FSM, index uint64) {
	f.Apply(index, &pb.Entry{TimeMs: int64(index), Commands: []*pb.Command{{Op: &pb.Command_Collect{Collect: &pb.Collect{}}}}})
}

func TestLinearizableReadRequiresConfirmedLeadership(t *testing.T) {
	for _, row := range []struct {
		name string
		do   func(q *fakeReaderRaft, r *LinearizableReader)
		want pb.ErrorKind
	}{
		{"all is well", func(*fakeReaderRaft, *LinearizableReader) {}, pb.ErrorKind_ERROR_KIND_UNSPECIFIED},
		{"not the leader", func(q *fakeReaderRaft, _ *LinearizableReader) { q.leader.Store(false) }, pb.ErrorKind_ERROR_KIND_NOT_LEADER},
		{"no barrier in this term", func(_ *fakeReaderRaft, r *LinearizableReader) { r.readyTerm.Store(3) }, pb.ErrorKind_ERROR_KIND_UNAVAILABLE},
		{"the quorum says no", func(q *fakeReaderRaft, _ *LinearizableReader) { q.verify = func() error { return errors.New("no") } }, pb.ErrorKind_ERROR_KIND_NOT_LEADER},
		{"another term meanwhile", func(q *fakeReaderRaft, _ *LinearizableReader) { q.verify = func() error { q.term.Add(1); return nil } }, pb.ErrorKind_ERROR_KIND_NOT_LEADER},
		{"lost meanwhile", func(q *fakeReaderRaft, _ *LinearizableReader) {
			q.verify = func() error { q.leader.Store(false); return nil }
		}, pb.ErrorKind_ERROR_KIND_NOT_LEADER},
	} {
		q, f, r := newTestReader()
		applyEntry(f, 1)
		q.commit.Store(1)
		row.do(q, r)
		s, err := r.Read(context.Background())
		if fault.Kind(err) != row.want || (err == nil) != (s != nil) {
			t.Errorf("%s: Read() returned error %v, want error kind %v", row.name, err, row.want)
		}
	}
}

func TestReadWaitsForCommittedEntriesToApply(t *testing.T) {
	q, f, r := newTestReader()
	applyEntry(f, 1)
	q.commit.Store(5)
	q.command.Store(4) // Entry 5 is a no-op, which the state machine never receives.
	got := make(chan uint64, 1)
	go func() {
		s, err := r.Read(context.Background())
		if err != nil {
			t.Error(err)
			got <- 0
			return
		}
		got <- s.Index()
	}()
	for i := uint64(2); i <= 3; i++ {
		applyEntry(f, i)
		select {
		case index := <-got:
			t.Fatalf("Read() returned the state at index %d, want it to block until index 4 is applied", index)
		case <-time.After(5 * time.Millisecond):
		}
	}
	applyEntry(f, 4)
	if index := <-got; index != 4 {
		t.Fatalf("Read() returned the state at index %d, want 4", index)
	}
	ctx, cancel := context.WithCancel(context.Background())
	q.commit.Store(9)
	q.command.Store(9)
	cancel()
	if _, err := r.Read(ctx); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_TIMEOUT {
		t.Errorf("Read() with a canceled context returned %v, want a TIMEOUT error", err)
	}
}

// TestConcurrentReadsShareQuorumCheck blocks the first quorum check. All reads that arrive in the
// meantime must share the second check.
func TestConcurrentReadsShareQuorumCheck(t *testing.T) {
	const readers = 100
	q, f, r := newTestReader()
	applyEntry(f, 1)
	q.commit.Store(1)
	hold := make(chan struct{})
	q.verify = func() error { <-hold; return nil }
	var wg sync.WaitGroup
	read := func() {
		defer wg.Done()
		if _, err := r.Read(context.Background()); err != nil {
			t.Error(err)
		}
	}
	wg.Add(1)
	go read()
	wait.For(t, "the first quorum check to start", func() bool { return q.verifies.Load() == 1 })
	var start atomic.Int32
	for range readers {
		wg.Add(1)
		go func() { start.Add(1); read() }()
	}
	wait.For(t, "all readers to start", func() bool { return start.Load() == readers })
	close(hold)
	wg.Wait()
	if n := q.verifies.Load(); n > 5 {
		t.Errorf("%d concurrent reads made %d VerifyLeader() calls, want at most 5", readers, n)
	}
}
