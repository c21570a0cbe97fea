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

// blockingLogStore is a Raft log store that blocks each write of a command until the test sends the
// result to outcome.
type blockingLogStore struct {
	*raft.InmemStore
	outcome chan error
}

func (d *blockingLogStore) StoreLogs(logs []*raft.Log) error {
	if logs[0].Type == raft.LogCommand {
		if err := <-d.outcome; err != nil {
			return err
		}
	}
	return d.InmemStore.StoreLogs(logs)
}

// startFakeFollower starts a fake follower that accepts every RPC and sends the index of each
// command that it receives to commands.
func startFakeFollower(t *testing.T) (addr raft.ServerAddress, commands <-chan uint64) {
	follower, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, neverTimeout, io.Discard)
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

// testLeader is a Raft leader with a blocking log store and one fake follower.
type testLeader struct {
	*raft.Raft
	disk     *blockingLogStore
	commands <-chan uint64
	held     chan uint64 // indexes whose responses the transport delays until the disk write ends
}

func startTestLeader(t *testing.T, follower raft.ServerSuffrage) *testLeader {
	l := &testLeader{disk: &blockingLogStore{raft.NewInmemStore(), make(chan error)}, held: make(chan uint64, 1024)}
	var other raft.ServerAddress
	other, l.commands = startFakeFollower(t)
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

// proposeAndWaitForAck proposes a command, and returns once the follower has received and
// acknowledged it.
func (l *testLeader) proposeAndWaitForAck() (raft.ApplyFuture, uint64) {
	future := l.Apply([]byte("command"), 0)
	index := <-l.commands
	for <-l.held != index {
	}
	return future, index
}

func TestEntryReplicatesDuringLeaderDiskWriteButCommitsAfterIt(t *testing.T) {
	l := startTestLeader(t, raft.Voter)
	for range 3 {
		future, index := l.proposeAndWaitForAck()
		if err := l.VerifyLeader().Error(); err != nil || l.CommitIndex() >= index {
			t.Fatalf("before the leader wrote entry %d to disk, CommitIndex() = %d and VerifyLeader() = %v, want a lower index and no error", index, l.CommitIndex(), err)
		}
		l.disk.outcome <- nil
		if err := future.Error(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestEntryDoesNotCommitIfLeaderWriteFails(t *testing.T) {
	l := startTestLeader(t, raft.Voter)
	future, index := l.proposeAndWaitForAck()
	l.disk.outcome <- errors.New("the disk is full")
	for <-l.held != index { // The pipeline has closed, so Raft resends the entry in a separate RPC.
	}
	if l.Apply([]byte("next"), 0).Error() == nil || future.Error() == nil || l.CommitIndex() >= index {
		t.Errorf("CommitIndex() = %d after the leader failed to write entry %d, want a lower index and failed Apply() calls", l.CommitIndex(), index)
	}
}

func TestSoleVoterDoesNotCommitBeforeDiskWrite(t *testing.T) {
	l := startTestLeader(t, raft.Nonvoter)
	future := l.Apply([]byte("command"), 0)
	l.disk.outcome <- errors.New("the disk is full")
	if future.Error() == nil {
		t.Error("Apply() succeeded although the only voter's disk write failed, want an error")
	}
}
