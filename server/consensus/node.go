package consensus

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/server/archive"
	"llmos/server/autopilot"
	"llmos/server/raftrecovery"
	"llmos/server/raftstore"
	"llmos/transport/datadir"
)

// Timeouts and limits for the Raft library.
const (
	applyEnqueueTimeout = 2 * time.Second  // for Raft's main loop to accept an entry
	configChangeTimeout = 10 * time.Second // for Raft's main loop to accept a configuration change
	logCacheSize        = 16               // latest entries, read for each follower and for the state machine
	raftShutdownTimeout = 15 * time.Second
	verifyRetryDelay    = time.Millisecond // between attempts in VerifyLeader

	peerWaitElectionTimeouts        = 4  // raftrecovery.Rejoin.PeerTimeout, in election timeouts
	voteRestrictionElectionTimeouts = 12 // raftrecovery.Rejoin.RestrictionTimeout, in election timeouts
)

// Node is one server's Raft instance, with its stores and transport.
type Node struct {
	Transport *Transport
	Archive   *archive.Archive      // finished jobs that have left the state
	DB        *raftboltdb.BoltStore // holds the log, term and vote; only the Node writes to it

	raft       *raft.Raft
	started    atomic.Pointer[raft.Raft] // same as raft, for Raft's own goroutines; nil until created
	fsm        *fsmAdapter
	logs       *raftstore.LogStore
	writeGuard *raftstore.WriteGuard
	id         string
	closed     atomic.Bool
}

// Open opens and verifies the stores and starts Raft. A corrupt store produces an error with a
// hint, even if the library panics on the store.
func Open(c Config, machine *fsm.FSM) (n *Node, err error) {
	dir := filepath.Join(c.DataDir, "raft")
	if err := prepareRaftDir(c, dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, raftstore.DiskWriteError(c.DataDir, "creating the Raft directory", err)
	}
	n = &Node{id: c.ID, writeGuard: raftstore.NewWriteGuard(c.DataDir, c.OnFatal)}
	n.fsm = &fsmAdapter{fsm: machine, audit: c.Audit, fatal: c.OnFatal, beforeVersionRaise: c.BeforeVersionRaise, requestSnapshot: func() {
		if r := n.started.Load(); r != nil {
			go r.Snapshot()
		}
	}}
	logger := newRaftLogger(c.Log)
	snaps, err := raftstore.OpenSnapshots(dir, n.writeGuard, logger, n.fsm.snapshots.VerifyAndCache)
	if err != nil {
		return nil, err
	}
	list, err := snaps.List()
	if err != nil {
		return nil, datadir.CorruptError(c.DataDir, "the snapshot directory", err)
	}
	snapshotIndex := uint64(0)
	if len(list) > 0 {
		snapshotIndex = list[0].Index
	}
	logs, stable, bolt, err := raftstore.Open(dir, n.writeGuard, snapshotIndex)
	if err != nil {
		return nil, err
	}
	n.logs, n.DB = logs, bolt
	if n.Archive, err = openArchive(dir, n.writeGuard, machine, c.Log); err != nil {
		bolt.Close()
		return nil, err
	}
	n.Transport = newTransport(transportConfig{
		ServerID: c.ID, Advertise: c.Advertise, Listener: c.Listener, Dial: c.Dial, Locate: c.Locate,
		Archive: n.Archive, Dir: dir, WaitDurable: logs.WaitDurable,
		Candidacy: &candidacy{progress: n.logProgress, fetchStatus: c.FetchStatus},
	}, logger, n.isLeaderInTerm)
	if err := n.startRaft(c, logger, stable, &archive.SnapshotStore{SnapshotStore: snaps, Archive: n.Archive}); err != nil {
		n.Transport.Close()
		bolt.Close()
		n.Archive.Close()
		return nil, err
	}
	return n, nil
}

// prepareRaftDir checks that an initialized server still has its Raft database. On a first start,
// it instead deletes files left by an interrupted first start. The deletion is safe because Raft
// never ran on those files.
func prepareRaftDir(c Config, dir string) error {
	if c.FirstStart != "" {
		if err := os.RemoveAll(dir); err != nil {
			return raftstore.DiskWriteError(c.DataDir, "clearing the Raft directory", err)
		}
		return nil
	}
	_, err := os.Stat(filepath.Join(dir, raftstore.DBFile))
	if errors.Is(err, fs.ErrNotExist) {
		return datadir.CorruptError(c.DataDir, "the Raft state", fmt.Errorf("%s is missing, although this server has run before", raftstore.DBFile))
	}
	return nil
}

// startRaft creates the Raft instance. A panic in the library is returned as a corruption error.
func (n *Node) startRaft(c Config, logger hclog.Logger, stable *raftstore.StableStore, snaps raft.SnapshotStore) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = datadir.CorruptError(c.DataDir, "the Raft state", fmt.Errorf("%v", r))
		}
	}()
	conf := newRaftConfig(c, logger)
	if c.FirstStart == StartBootstrap {
		first := raft.Configuration{Servers: []raft.Server{{ID: conf.LocalID, Address: raft.ServerAddress(c.Advertise)}}}
		if err := raft.BootstrapCluster(conf, n.logs, stable, snaps, n.Transport, first); err != nil {
			return fmt.Errorf("cannot write the initial Raft configuration: %w", err)
		}
	}
	if c.FirstStart != "" {
		if err := errors.Join(atomicfile.SyncDir(filepath.Join(c.DataDir, "raft")), atomicfile.SyncDir(c.DataDir)); err != nil {
			return raftstore.DiskWriteError(c.DataDir, "syncing the Raft directory", err)
		}
		if err := c.OnInitialized(); err != nil {
			return err
		}
	}
	cached, err := raft.NewLogCache(logCacheSize, n.logs)
	if err != nil {
		return err
	}
	n.raft, err = raft.NewRaft(conf, n.fsm, cached, stable, snaps, n.Transport)
	if err != nil {
		return datadir.CorruptError(c.DataDir, "the Raft state", err)
	}
	n.started.Store(n.raft)
	n.logs.EnableAsyncLeaderWrites(n.raft)
	n.Transport.enableFastFailover(n.raft)
	if err := n.initElectionGate(c); err != nil {
		return err
	}
	if c.FirstStart == StartBootstrap {
		// A new cluster has no other server, so waiting for a leader's heartbeat would only delay the start.
		n.Transport.Gate.Campaign()
	}
	return nil
}

// isLeaderInTerm reports whether this server is the leader in term. It is safe to call from Raft's
// goroutines.
func (n *Node) isLeaderInTerm(term uint64) bool {
	r := n.started.Load()
	return r != nil && r.State() == raft.Leader && r.CurrentTerm() == term
}

func newRaftConfig(c Config, logger hclog.Logger) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.ID)
	conf.HeartbeatTimeout, conf.ElectionTimeout = c.Timing.HeartbeatTimeout, c.Timing.ElectionTimeout
	conf.LeaderLeaseTimeout, conf.CommitTimeout = c.Timing.LeaderLease, c.Timing.CommitTimeout
	conf.SnapshotThreshold, conf.SnapshotInterval = c.Timing.SnapshotThreshold, c.Timing.SnapshotInterval
	conf.TrailingLogs = c.Timing.TrailingLogs
	conf.NotifyCh, conf.Logger = c.LeaderCh, logger
	conf.NoLegacyTelemetry = true
	// Keep Raft running after a removal, so that the leader can add the server again as a non-voter
	// if the removal was not permanent.
	conf.ShutdownOnRemove = false
	return conf
}

// applyResult is the result of applying one log entry.
type applyResult struct {
	index   uint64
	results []*pb.Result
}

// Errors wrapped by applyFuture.Wait.
var (
	// errNotApplied means that the entry is not in the log and never will be.
	errNotApplied = errors.New("the Raft log entry was not applied")
	// errOutcomeUnknown means that the entry may or may not be applied, now or later.
	errOutcomeUnknown = errors.New("the Raft log entry may or may not have been applied")
)

// applyFuture is the pending result of an entry submitted to Raft.
type applyFuture interface {
	// Wait blocks until the entry is applied or fails. Without a quorum, Wait blocks until
	// leadership ends.
	Wait() (applyResult, error)
}

// Apply submits an entry to Raft. It blocks until Raft's main loop accepts the entry or
// applyEnqueueTimeout expires.
func (n *Node) Apply(data []byte) applyFuture {
	return raftApplyFuture{n.raft.Apply(data, applyEnqueueTimeout)}
}

type raftApplyFuture struct{ future raft.ApplyFuture }

func (a raftApplyFuture) Wait() (applyResult, error) {
	if err := a.future.Error(); err != nil {
		return applyResult{}, classifyApplyError(err)
	}
	results, ok := a.future.Response().([]*pb.Result)
	if !ok {
		return applyResult{}, fmt.Errorf("%w: this server has stopped applying Raft log entries", errOutcomeUnknown)
	}
	return applyResult{index: a.future.Index(), results: results}, nil
}

// classifyApplyError wraps a Raft error in errNotApplied if the entry was definitely not appended,
// and in errOutcomeUnknown otherwise.
func classifyApplyError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%w: %w", errNotApplied, err)
	}
	return fmt.Errorf("%w: %w", errOutcomeUnknown, err)
}

// Barrier waits until this leader has applied all entries from earlier terms.
func (n *Node) Barrier(timeout time.Duration) error {
	return n.raft.Barrier(timeout).Error()
}

// VerifyLeader confirms with a quorum that this server is still the leader, counting only
// heartbeats sent after the call. The library's VerifyLeader also counts earlier heartbeats. A
// process that resumes after a pause can find such stale responses in its sockets, long after the
// other servers have elected a new leader.
func (n *Node) VerifyLeader() error {
	for start := time.Now(); ; {
		if err := n.raft.VerifyLeader().Error(); err != nil {
			return err
		}
		members, _, err := n.Members()
		if err != nil {
			return err
		}
		if n.quorumAckedSince(members, start) {
			return nil
		}
		time.Sleep(verifyRetryDelay)
	}
}

// quorumAckedSince reports whether a majority of voters acknowledged a heartbeat sent at or after
// start.
func (n *Node) quorumAckedSince(members []autopilot.Member, start time.Time) bool {
	voters, acks := 0, 0
	for _, m := range members {
		if !m.Voter {
			continue
		}
		voters++
		if m.ID == n.id || n.Transport.heartbeats.ackedSince(m.ID, start) {
			acks++
		}
	}
	return acks > voters/2
}

// Term returns the current Raft term.
func (n *Node) Term() uint64 { return n.raft.CurrentTerm() }

// CommitIndex returns the index of the latest committed entry.
func (n *Node) CommitIndex() uint64 { return n.raft.CommitIndex() }

// LastIndex returns the index of the latest entry, committed or not.
func (n *Node) LastIndex() uint64 { return n.raft.LastIndex() }

// LastLogPosition returns the term and index of the latest entry, committed or not.
func (n *Node) LastLogPosition() raftrecovery.LogPosition {
	stats := n.raft.Stats()
	number := func(name string) uint64 { v, _ := strconv.ParseUint(stats[name], 10, 64); return v }
	return raftrecovery.LogPosition{Term: max(number("last_log_term"), number("last_snapshot_term")), Index: max(number("last_log_index"), number("last_snapshot_index"))}
}

func (n *Node) logProgress() logProgress {
	return logProgress{last: n.LastLogPosition(), applied: n.fsm.fsm.State().Index()}
}

// IsLeader reports whether the local Raft state is leader. It does not contact a quorum.
func (n *Node) IsLeader() bool { return n.raft.State() == raft.Leader }

// Leader returns the ID and address of the known leader, or empty strings if no leader is known.
func (n *Node) Leader() (id, addr string) {
	a, i := n.raft.LeaderWithID()
	return string(i), string(a)
}

// lastCommandIndex returns the index of the last command entry in (low, high], or low if there is
// none. Only command entries reach the state machine. No-ops, barriers and configuration changes do
// not.
func (n *Node) lastCommandIndex(high, low uint64) (uint64, error) {
	for i := high; i > low; i-- {
		var l raft.Log
		err := n.logs.GetLog(i, &l)
		if errors.Is(err, raft.ErrLogNotFound) {
			return low, nil // compacted into a snapshot, so already applied
		}
		if err != nil {
			return 0, err
		}
		if l.Type == raft.LogCommand {
			return i, nil
		}
	}
	return low, nil
}

// Members returns the latest Raft configuration, committed or not, and its log index.
func (n *Node) Members() ([]autopilot.Member, uint64, error) {
	f := n.raft.GetConfiguration()
	if err := f.Error(); err != nil {
		return nil, 0, fmt.Errorf("cannot read the Raft configuration: %w", err)
	}
	var out []autopilot.Member
	for _, s := range f.Configuration().Servers {
		out = append(out, autopilot.Member{ID: string(s.ID), Addr: string(s.Address), Voter: s.Suffrage == raft.Voter})
	}
	return out, f.Index(), nil
}

// AddOrUpdateMember adds a server, changes a server's address or promotes a server to voter. prev
// is the index of the configuration on which the caller based the change. The change fails if the
// configuration has changed since.
func (n *Node) AddOrUpdateMember(m autopilot.Member, prev uint64) error {
	if m.Voter {
		return n.raft.AddVoter(raft.ServerID(m.ID), raft.ServerAddress(m.Addr), prev, configChangeTimeout).Error()
	}
	return n.raft.AddNonvoter(raft.ServerID(m.ID), raft.ServerAddress(m.Addr), prev, configChangeTimeout).Error()
}

// RemoveMember removes a server. prev has the same meaning as in AddOrUpdateMember.
func (n *Node) RemoveMember(id string, prev uint64) error {
	return n.raft.RemoveServer(raft.ServerID(id), prev, configChangeTimeout).Error()
}

// TransferLeadership transfers leadership to the given voter. If id is empty, Raft picks the voter
// with the longest log.
func (n *Node) TransferLeadership(id string) error {
	if id == "" {
		return n.raft.LeadershipTransfer().Error()
	}
	return n.raft.LeadershipTransferToServer(raft.ServerID(id), "").Error() // the transport resolves the address
}

// Snapshot takes a snapshot, unless the latest snapshot is current, and waits for completion.
func (n *Node) Snapshot() error {
	if n.raft.Stats()["last_snapshot_index"] == strconv.FormatUint(n.raft.AppliedIndex(), 10) {
		return nil
	}
	if err := n.raft.Snapshot().Error(); !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	return nil
}

// DiskError returns the first failed write to any of the node's stores, or nil.
func (n *Node) DiskError() error { return n.writeGuard.Err() }

// Close stops Raft and closes the stores. After a failed write, Close does not wait for Raft,
// because a library goroutine may be blocked in a store forever.
func (n *Node) Close() error {
	if n.closed.Swap(true) {
		return nil
	}
	done := make(chan error, 1)
	future := n.raft.Shutdown()
	n.Transport.abortCalls()
	go func() { done <- future.Error() }()
	if n.writeGuard.Err() != nil {
		n.Transport.Close()
		return nil
	}
	timer := time.NewTimer(raftShutdownTimeout)
	defer timer.Stop()
	var err error
	select {
	case err = <-done:
	case <-timer.C:
		n.Transport.Close()
		return errors.New("timed out stopping Raft; the Raft files stay open until the process exits")
	}
	return errors.Join(err, n.Transport.Close(), n.logs.WaitAllDurable(), n.DB.Close(), n.Archive.Close())
}

// initElectionGate configures when this server may take part in elections. A new server or a sole
// voter may do so immediately. Any other server must first poll the other voters; see
// raftrecovery.Rejoin.
func (n *Node) initElectionGate(c Config) error {
	members, _, err := n.Members()
	if err != nil {
		return err
	}
	others := autopilot.OtherVoters(members, c.ID)
	if c.FirstStart != "" || len(others) == 0 {
		n.Transport.Gate.AllowAll()
		return nil
	}
	n.Transport.Gate.Enforce(raftrecovery.NewRejoin(c.ID, others, peerWaitElectionTimeouts*c.Timing.ElectionTimeout, voteRestrictionElectionTimeouts*c.Timing.ElectionTimeout), n.LastLogPosition)
	return nil
}
