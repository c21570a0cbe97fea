package consensus

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"llmos/server/raftstore"
)

// disk is a Raft log store that blocks each write of a command until the test sends the result to
// outcome.
type disk struct {
	*raft.InmemStore
	outcome chan error
}

func (d *disk) StoreLogs(logs []*raft.Log) error {
	if logs[0].Type == raft.LogCommand {
		if err := <-d.outcome; err != nil {
			return err
		}
	}
	return d.InmemStore.StoreLogs(logs)
}

// obliging starts a fake follower that accepts every RPC and sends the index of each command that
// it receives to commands.
func obliging(t *testing.T) (addr raft.ServerAddress, commands <-chan uint64) {
	follower, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, long, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { follower.Close() })
	sent := make(chan uint64, 1024)
	answer := func(call raft.RPC) any {
		switch sentAt := call.Command.(type) {
		case *raft.RequestPreVoteRequest:
			return &raft.RequestPreVoteResponse{Term: sentAt.Term, Granted: true}
		case *raft.RequestVoteRequest:
			return &raft.RequestVoteResponse{Term: sentAt.Term, Granted: true}
		}
		sentAt := call.Command.(*raft.AppendEntriesRequest)
		if n := len(sentAt.Entries); n > 0 && sentAt.Entries[n-1].Type == raft.LogCommand {
			sent <- sentAt.Entries[n-1].Index
		}
		return &raft.AppendEntriesResponse{Term: sentAt.Term, Success: true}
	}
	go func() {
		for {
			select {
			case call := <-follower.Consumer():
				call.Respond(answer(call), nil)
			case <-t.Context().Done():
				return
			}
		}
	}()
	return follower.LocalAddr(), sent
}

// leader is a Raft leader with a blocking log store (disk) and one fake follower (obliging).
type leader struct {
	*raft.Raft
	disk     *disk
	commands <-chan uint64
	held     chan uint64 // indexes whose responses the transport delays until the disk write ends
}

func newLeader(t *testing.T, follower raft.ServerSuffrage) *leader {
	l := &leader{disk: &disk{raft.NewInmemStore(), make(chan error)}, held: make(chan uint64, 1024)}
	var other raft.ServerAddress
	other, l.commands = obliging(t)
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	logs := raftstore.NewLogStore(l.disk, raftstore.NewWriteGuard(t.TempDir(), func(error) {}))
	w := newTransport(transportConfig{ServerID: "s-1", Listener: port, Advertise: port.Addr().String(),
		WaitDurable: func(index uint64) error { l.held <- index; return logs.WaitDurable(index) },
		Dial: func(ctx context.Context, addr, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
		Locate: func(string) (string, bool) { return string(other), true }}, hclog.NewNullLogger(), func(uint64) bool { return true })
	w.Gate.AllowAll()
	conf, stable, snapshots := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	conf.LocalID, conf.Logger = "s-1", hclog.NewNullLogger()
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = time.Minute, time.Minute, time.Minute
	members := raft.Configuration{Servers: []raft.Server{{ID: "s-1", Address: w.LocalAddr()}, {ID: "s-2", Address: other, Suffrage: follower}}}
	cached, err := raft.NewLogCache(16, logs)
	if err = errors.Join(err, raft.BootstrapCluster(conf, logs, stable, snapshots, w, members)); err == nil {
		l.Raft, err = raft.NewRaft(conf, &raft.MockFSM{}, cached, stable, snapshots, w)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { close(l.disk.outcome); w.abortCalls(); _ = l.Shutdown().Error() })
	logs.EnableAsyncLeaderWrites(l.Raft)
	w.Gate.Campaign()
	<-l.LeaderCh()
	if err := l.Barrier(0).Error(); err != nil {
		t.Fatal(err)
	}
	return l
}

// answered proposes a command, and returns once the follower has received and acknowledged it.
func (l *leader) answered() (raft.ApplyFuture, uint64) {
	future := l.Apply([]byte("command"), 0)
	index := <-l.commands
	for <-l.held != index {
	}
	return future, index
}

func TestEntryReplicatesDuringLeaderDiskWriteButCommitsAfterIt(t *testing.T) {
	l := newLeader(t, raft.Voter)
	for range 3 {
		future, index := l.answered()
		if err := l.VerifyLeader().Error(); err != nil || l.CommitIndex() >= index {
			t.Fatalf("entry %d is not on the leader's disk, and %d are committed: %v", index, l.CommitIndex(), err)
		}
		l.disk.outcome <- nil
		if err := future.Error(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestEntryDoesNotCommitIfLeaderWriteFails(t *testing.T) {
	l := newLeader(t, raft.Voter)
	future, index := l.answered()
	l.disk.outcome <- errors.New("the disk is full")
	for <-l.held != index { // The pipeline has closed, so Raft resends the entry in a separate RPC.
	}
	if l.Apply([]byte("next"), 0).Error() == nil || future.Error() == nil || l.CommitIndex() >= index {
		t.Errorf("%d entries are committed, and %d was not written", l.CommitIndex(), index)
	}
}

func TestSoleVoterDoesNotCommitBeforeDiskWrite(t *testing.T) {
	l := newLeader(t, raft.Nonvoter)
	future := l.Apply([]byte("command"), 0)
	l.disk.outcome <- errors.New("the disk is full")
	if future.Error() == nil {
		t.Error("an entry is committed that no voter has")
	}
}
