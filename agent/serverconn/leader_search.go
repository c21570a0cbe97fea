package serverconn

import (
	"slices"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// maxLeaderRedirects limits the leader redirects followed in one search.
const maxLeaderRedirects = 4

// LeaderSearch chooses the next server to try for a session. It tries each known server once and
// follows leader redirects. It opens no connections.
type LeaderSearch struct {
	queue             []string
	unreachable       []string
	waitedForElection bool   // a server has already delayed its response to wait for an election
	hintedLeader      string // leader named in the last redirect, which may still be applying its log
	redirects         int
}

// NewLeaderSearch starts a search that tries candidates in order.
func NewLeaderSearch(candidates []string) *LeaderSearch { return &LeaderSearch{queue: candidates} }

// Next returns the next server to try. ok is false when the search is over.
//
// If unreachable is not empty, it lists the servers that did not respond and should be sent under
// compat.UnreachableMetadataKey. The server may then delay its response until there is a leader.
// Waiting on one server avoids the connection storm that all agents would otherwise cause after a
// leader failure.
func (s *LeaderSearch) Next() (addr string, unreachable []string, ok bool) {
	if len(s.queue) == 0 {
		return "", nil, false
	}
	addr, s.queue = s.queue[0], s.queue[1:]
	if !s.waitedForElection || addr == s.hintedLeader {
		unreachable = s.unreachable
	}
	return addr, unreachable, true
}

// RecordFailure records why addr did not accept a session. If err names a leader to try next, it
// returns that leader's address.
func (s *LeaderSearch) RecordFailure(addr string, err error) (leader string) {
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_LEADER {
		s.waitedForElection = len(s.unreachable) > 0
	} else {
		s.unreachable = append(s.unreachable, addr)
		s.queue = slices.DeleteFunc(s.queue, func(other string) bool { return other == addr })
	}
	next := LeaderAddrFromError(err)
	if next == "" || next == addr || slices.Contains(s.unreachable, next) || s.redirects >= maxLeaderRedirects {
		return ""
	}
	s.redirects++
	s.hintedLeader, s.queue = next, append([]string{next}, s.queue...)
	return next
}

// All agents lose the leader at the same time. Each reconnects at a random time within a window
// that grows with the cluster size.
const (
	reconnectJitterPerNode = 500 * time.Microsecond
	maxReconnectJitter     = 5 * time.Second // well below the timeout after which a node is unreachable
)

// ReconnectJitter returns the window over which agents spread their reconnects in a cluster of the
// given size.
func ReconnectJitter(nodes uint32) time.Duration {
	return min(time.Duration(nodes)*reconnectJitterPerNode, maxReconnectJitter)
}

// maxTimeoutAllowance caps LeaderTimeoutAllowance well below the time that a new leader waits for
// the nodes of such a cluster.
const maxTimeoutAllowance = 10 * time.Second

// LeaderTimeoutAllowance returns the extra time that agents wait for a message from the leader: one
// second per 1,000 nodes. Without it, answering liveness checks would take half of the leader's
// time. Agents that abandoned a slow leader would also make the next leader slower still.
func LeaderTimeoutAllowance(nodes uint32) time.Duration {
	return min(time.Duration(nodes/1000)*time.Second, maxTimeoutAllowance)
}

// LeaderAddrFromError returns the leader address in a NOT_LEADER error, or "" for any other error.
func LeaderAddrFromError(err error) string {
	if err == nil {
		return ""
	}
	f := fault.From(err).Fault
	if f.GetKind() != pb.ErrorKind_ERROR_KIND_NOT_LEADER {
		return ""
	}
	return f.GetLeaderAddr()
}
