package raftrecovery

import (
	"slices"
	"time"
)

// LogPosition is the term and index of the last entry of a Raft log.
type LogPosition struct {
	Term  uint64
	Index uint64
}

// Before reports whether a log that ends at p is less up to date than a log that ends at o, by
// Raft's rule.
func (p LogPosition) Before(o LogPosition) bool {
	return p.Term < o.Term || p.Term == o.Term && p.Index < o.Index
}

// PeerStatus is the Raft state that another server reports.
type PeerStatus struct {
	Term   uint64 // latest term in which the peer may have voted or campaigned
	Log    LogPosition
	Voters []string // in the peer's configuration; may include voters missing from the local log
}

// Rejoin decides when a restarted server may take part in elections and acknowledge entries again.
//
// The server's data directory may have been restored to an earlier time, which cannot be detected
// locally. However, the other servers have the missing information. An entry that the server
// acknowledged is in the log of that term's leader, and a candidate that got the server's vote has
// the term.
//
// The server therefore polls all other voters first. The server then does not campaign until its
// log has reached the latest reported log position. It does not vote for a candidate that is behind
// that position, or in any term that a peer has already seen. It also does not acknowledge entries
// from an earlier term than a peer has seen, because it may have voted for that leader's successor.
//
// A voter that does not respond within PeerTimeout is presumed dead. In that case, and after all
// servers lose power, the server has to trust its own disk.
type Rejoin struct {
	PeerTimeout        time.Duration // how long after startup to wait for all other voters
	RestrictionTimeout time.Duration // how long after startup the restrictions apply; a peer that was ahead may have died

	self      string
	responded map[string]bool // by voter ID; false until the voter responds
	highest   PeerStatus
}

// NewRejoin returns the rule for server self. others holds the IDs of the other voters in the local
// Raft configuration.
func NewRejoin(self string, others []string, peerTimeout, restrictionTimeout time.Duration) *Rejoin {
	r := &Rejoin{self: self, PeerTimeout: peerTimeout, RestrictionTimeout: restrictionTimeout, responded: map[string]bool{}}
	for _, id := range others {
		r.responded[id] = false
	}
	return r
}

// PendingVoters returns the sorted IDs of the voters that have not responded.
func (r *Rejoin) PendingVoters() (ids []string) {
	for id, heard := range r.responded {
		if !heard {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// RecordPeerStatus records the status of a pending voter. Other IDs are ignored.
func (r *Rejoin) RecordPeerStatus(id string, w PeerStatus) {
	if heard, asked := r.responded[id]; heard || !asked {
		return
	}
	r.responded[id] = true
	for _, other := range w.Voters {
		if _, known := r.responded[other]; !known && other != r.self {
			r.responded[other] = false
		}
	}
	r.highest.Term = max(r.highest.Term, w.Term)
	if r.highest.Log.Before(w.Log) {
		r.highest.Log = w.Log
	}
}

// HighestTerm returns the highest term that a peer has reported.
func (r *Rejoin) HighestTerm() uint64 { return r.highest.Term }

// CanVote reports whether the server may vote in term for a candidate with the given log position.
// since is the time since startup.
func (r *Rejoin) CanVote(since time.Duration, term uint64, candidate LogPosition) bool {
	return r.doneWaitingForPeers(since) && (since >= r.RestrictionTimeout || term > r.highest.Term && !candidate.Before(r.highest.Log))
}

// CanCampaign reports whether the server may request votes. own is the server's log position, and
// since is the time since startup.
func (r *Rejoin) CanCampaign(since time.Duration, own LogPosition) bool {
	return r.doneWaitingForPeers(since) && (since >= r.RestrictionTimeout || !own.Before(r.highest.Log))
}

// CanAcknowledge reports whether the server may acknowledge entries from the leader of term. since
// is the time since startup.
func (r *Rejoin) CanAcknowledge(since time.Duration, term uint64) bool {
	return r.doneWaitingForPeers(since) && (since >= r.RestrictionTimeout || term >= r.highest.Term)
}

func (r *Rejoin) doneWaitingForPeers(since time.Duration) bool {
	return since >= r.PeerTimeout || len(r.PendingVoters()) == 0
}
