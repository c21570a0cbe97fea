package consensus

import (
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"llmos/server/archive"
)

// heartbeatTracker records the results of the leader's heartbeats, to work around two limitations
// of the Raft library (1.7.3).
//
// First, the library retries replication to an unreachable server with exponential backoff of up to
// 10.24 s, and nothing interrupts the backoff. A server that returns would get heartbeats
// immediately but no entries for up to that long. So while heartbeats to a server fail, replication
// RPCs block here instead of failing, and proceed after the first successful heartbeat. Raft
// tolerates such delays. The RPCs are also released when leadership ends, when the peer leaves the
// cluster and when this server stops.
//
// Second, the library's VerifyLeader counts responses to heartbeats that were sent before the call.
// The tracker therefore records the send time of the latest acknowledged heartbeat.
type heartbeatTracker struct {
	shouldHold func(id string, term uint64) bool // whether this server leads in term and id has a known address

	mu          sync.Mutex
	stopped     bool
	unreachable map[raft.ServerID]chan struct{} // closed when RPCs to the server may proceed
	lastAcked   map[raft.ServerID]time.Time     // send time of the latest acknowledged heartbeat
}

func newHeartbeatTracker(shouldHold func(string, uint64) bool) *heartbeatTracker {
	return &heartbeatTracker{shouldHold: shouldHold, unreachable: map[raft.ServerID]chan struct{}{}, lastAcked: map[raft.ServerID]time.Time{}}
}

// recordResponse records a response to a heartbeat that was sent at start. isFollower is true if
// the peer accepted this server as leader.
func (h *heartbeatTracker) recordResponse(id raft.ServerID, start time.Time, isFollower bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.releaseCalls(id)
	if isFollower && start.After(h.lastAcked[id]) {
		h.lastAcked[id] = start
	}
}

// recordFailure records a failed heartbeat in the given term.
func (h *heartbeatTracker) recordFailure(id raft.ServerID, term uint64) {
	shouldHold := h.shouldHold(string(id), term)
	h.mu.Lock()
	defer h.mu.Unlock()
	if !shouldHold || h.stopped {
		h.releaseCalls(id)
	} else if h.unreachable[id] == nil {
		h.unreachable[id] = make(chan struct{})
	}
}

// releaseCalls unblocks the RPCs to a server. The caller must hold h.mu.
func (h *heartbeatTracker) releaseCalls(id raft.ServerID) {
	if wait := h.unreachable[id]; wait != nil {
		close(wait)
		delete(h.unreachable, id)
	}
}

// waitReachable blocks until replication RPCs to the server may proceed.
func (h *heartbeatTracker) waitReachable(id raft.ServerID) {
	h.mu.Lock()
	wait := h.unreachable[id]
	h.mu.Unlock()
	if wait != nil {
		<-wait
	}
}

// ackedSince reports whether the follower acknowledged a heartbeat that was sent at or after t.
func (h *heartbeatTracker) ackedSince(id string, t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	sentAt, ok := h.lastAcked[raft.ServerID(id)]
	return ok && !sentAt.Before(t)
}

// stop unblocks all current and future RPCs.
func (h *heartbeatTracker) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stopped = true
	for id := range h.unreachable {
		h.releaseCalls(id)
	}
}

// AppendEntries sends a heartbeat or log entries to a server. See heartbeatTracker.
func (t *Transport) AppendEntries(id raft.ServerID, addr raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if !isHeartbeat(args) {
		t.heartbeats.waitReachable(id)
		if err := t.NetworkTransport.AppendEntries(id, addr, args, resp); err != nil {
			return err
		}
		return t.waitEntriesDurable(args)
	}
	start := time.Now()
	err := t.NetworkTransport.AppendEntries(id, addr, args, resp)
	if err != nil {
		t.heartbeats.recordFailure(id, args.Term)
	} else {
		t.heartbeats.recordResponse(id, start, resp.Success && resp.Term == args.Term)
	}
	return err
}

// InstallSnapshot sends a snapshot and the matching archive to a server. See heartbeatTracker.
func (t *Transport) InstallSnapshot(id raft.ServerID, addr raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	t.heartbeats.waitReachable(id)
	data, size, cleanup, err := archive.PrependToSnapshot(t.archive, t.dir, args.LastLogIndex, data, args.Size)
	if err != nil {
		return err
	}
	defer cleanup()
	withArchive := *args
	withArchive.Size = size
	return t.NetworkTransport.InstallSnapshot(id, addr, &withArchive, resp, data)
}

// isHeartbeat reports whether a request is a heartbeat, by the same rule as raft.NetworkTransport.
func isHeartbeat(a *raft.AppendEntriesRequest) bool {
	return len(a.Entries) == 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && a.LeaderCommitIndex == 0
}
