package autopilot

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// maxPromotionLag is the maximum number of log entries by which a non-voter may trail the leader
// and still be promoted.
const maxPromotionLag = 250

// minVoters is the minimum number of voters left after removing a dead voter. In a smaller cluster
// the dead voter stays in the configuration, so the failure remains visible.
const minVoters = 3

// Member is a server in the Raft configuration.
type Member struct {
	ID, Addr string
	Voter    bool
}

// OtherVoters returns the IDs of all voters except exclude.
func OtherVoters(members []Member, exclude string) (others []string) {
	for _, m := range members {
		if m.Voter && m.ID != exclude {
			others = append(others, m.ID)
		}
	}
	return others
}

// ServerHealth is another server's health as observed by the leader.
type ServerHealth struct {
	OK              bool          // the last status probe succeeded in time, with the expected certificate
	Duration        time.Duration // how long OK has had this value
	AppliedIndex    uint64        // last reported applied index
	BinaryVersion   string        // version of the server's binary
	MaxStateVersion uint32        // newest state version that the binary supports

	Replaces string // the server's ID before it rejoined under a new ID

	AuditLost uint64 // audit log lines that the server failed to write

	DiskFreeBytes int64 // free space for the data directory; 0 if unknown
}

// Observation is the input for membership decisions: the Raft configuration, gossip and the results
// of status probes.
type Observation struct {
	Self        string
	Members     []Member                // the Raft configuration
	GossipAddrs map[string]string       // server ID to unverified address from gossip
	Health      map[string]ServerHealth // by server ID, for members and gossiped servers; only OK verifies an address
	LastIndex   uint64                  // the leader's last log index
	Removed     map[string]bool         // servers permanently removed by an administrator
	StableAfter time.Duration           // see server.Timing.StableAfter
	DeadAfter   time.Duration           // see server.Timing.DeadAfter

	StateVersion uint32 // current state version, which a new server must support
}

// MembershipChange is a single change to the Raft configuration.
type MembershipChange struct {
	AddOrUpdate *Member // member to add, promote or move to a new address
	Remove      string  // ID of the server to remove
	Reason      string
}

// NextMembershipChange returns the next change to the Raft configuration, or nil if no change is
// due. The rules follow other Raft autopilots:
//   - A server that passes a status probe is added as a non-voter.
//   - A non-voter is promoted once it is caught up and has been healthy for StableAfter.
//   - A voter is removed automatically only if another server has replaced it or taken its address.
//   - A voter is never removed if the remaining voters would lack a healthy quorum.
func NextMembershipChange(s Observation) *MembershipChange {
	for _, rule := range []func(Observation) *MembershipChange{removeDecommissioned, updateMemberAddress, addNewServer, promoteNonVoter, removeFormerIdentity, removeDeadServer} {
		if c := rule(s); c != nil {
			return c
		}
	}
	return nil
}

// removeDecommissioned removes a member that an administrator has marked as removed. The rule also
// covers a server that was added again by a leader that had missed the removal.
func removeDecommissioned(s Observation) *MembershipChange {
	for _, m := range s.Members {
		if s.Removed[m.ID] && s.safeToRemove(m) {
			return &MembershipChange{Remove: m.ID, Reason: "the server was permanently removed"}
		}
	}
	return nil
}

// updateMemberAddress updates the address of a member that is reachable at a new address.
func updateMemberAddress(s Observation) *MembershipChange {
	for _, m := range s.Members {
		addr, seen := s.GossipAddrs[m.ID]
		if !seen || addr == m.Addr || !s.isHealthy(m.ID) || s.memberByAddr(addr) != nil {
			continue
		}
		return &MembershipChange{AddOrUpdate: &Member{ID: m.ID, Addr: addr, Voter: m.Voter}, Reason: "the server's address changed from " + m.Addr}
	}
	return nil
}

// addNewServer adds a server that appears in gossip and has passed a status probe. If the new
// server has the address of an unhealthy member, that member is removed first. This happens when a
// server loses its data directory and returns with a new ID.
func addNewServer(s Observation) *MembershipChange {
	for _, id := range sortedKeys(s.GossipAddrs) {
		addr := s.GossipAddrs[id]
		if s.memberByID(id) != nil || !s.isHealthy(id) || s.Health[id].MaxStateVersion < s.StateVersion || s.Removed[id] {
			continue
		}
		old := s.memberByAddr(addr)
		if old == nil {
			return &MembershipChange{AddOrUpdate: &Member{ID: id, Addr: addr}, Reason: "a new server joined"}
		}
		if !s.isHealthy(old.ID) && s.safeToRemove(*old) {
			return &MembershipChange{Remove: old.ID, Reason: "server " + id + " now uses the same address, " + addr}
		}
	}
	return nil
}

// promoteNonVoter promotes a non-voter that is healthy and caught up.
func promoteNonVoter(s Observation) *MembershipChange {
	for _, m := range s.Members {
		h := s.Health[m.ID]
		if m.Voter || !h.OK || h.Duration < s.StableAfter || h.AppliedIndex+maxPromotionLag < s.LastIndex {
			continue
		}
		return &MembershipChange{AddOrUpdate: &Member{ID: m.ID, Addr: m.Addr, Voter: true}, Reason: "the server is healthy and has caught up with the Raft log"}
	}
	return nil
}

// removeFormerIdentity removes the old ID of a rejoined server once the new ID is a voter.
func removeFormerIdentity(s Observation) *MembershipChange {
	for _, m := range s.Members {
		old := s.memberByID(s.Health[m.ID].Replaces)
		if m.Voter && s.isHealthy(m.ID) && old != nil && old.ID != m.ID && !s.isHealthy(old.ID) && s.safeToRemove(*old) {
			return &MembershipChange{Remove: old.ID, Reason: "the server rejoined as server " + m.ID + ", which is now a voter"}
		}
	}
	return nil
}

// removeDeadServer removes a dead non-voter, or a dead voter if the number of voters is even. An
// even number means that a replacement has joined, and the removal reduces the quorum size. With an
// odd number, removal would not reduce the quorum size, so the dead voter stays.
func removeDeadServer(s Observation) *MembershipChange {
	for _, m := range s.Members {
		h, polled := s.Health[m.ID]
		if m.ID == s.Self || !polled || h.OK || h.Duration < s.DeadAfter {
			continue
		}
		if !m.Voter {
			return &MembershipChange{Remove: m.ID, Reason: "the server has been unreachable for " + s.DeadAfter.String() + " and is not a voter"}
		}
		voters := s.voterCount()
		if voters%2 == 0 && voters > minVoters && s.safeToRemove(m) {
			return &MembershipChange{Remove: m.ID, Reason: "the server has been unreachable for " + s.DeadAfter.String() + " and another voter has replaced it"}
		}
	}
	return nil
}

// safeToRemove reports whether the remaining voters would have a healthy quorum without m. A leader
// never removes itself.
func (ob Observation) safeToRemove(m Member) bool {
	return m.ID != ob.Self && ob.RemovalBlocker(m.ID) == ""
}

// RemovalBlocker returns the reason why a member cannot be removed safely, or "" if the removal is
// safe.
func (ob Observation) RemovalBlocker(id string) string {
	m := ob.memberByID(id)
	if m == nil || !m.Voter {
		return ""
	}
	remaining, healthy := 0, 0
	for _, o := range ob.Members {
		if o.Voter && o.ID != id {
			remaining++
			if ob.isHealthy(o.ID) {
				healthy++
			}
		}
	}
	switch {
	case remaining == 0:
		return "the server is the only voter"
	case healthy < remaining/2+1:
		return fmt.Sprintf("of the %d remaining voters, only %d would be reachable, which is not a majority", remaining, healthy)
	}
	return ""
}

// CheckReplacement checks whether a new voter has joined to replace server id. missing describes
// the unmet condition, or is empty if the replacement is complete. successor is the member that has
// taken the address or name of id, if any.
//
// before lists the voters that do not count as the replacement. Pass nil on the first call and the
// returned voters on later calls. If the first call finds an odd number of at least three other
// voters, the replacement is assumed to be a voter already.
func (ob Observation) CheckReplacement(id, successor string, before []string) (missing string, voters []string) {
	if len(before) == 0 {
		for _, m := range ob.Members {
			if m.Voter && m.ID != successor {
				before = append(before, m.ID)
			}
		}
		old, others := ob.memberByID(id), len(OtherVoters(ob.Members, id))
		if successor == "" && (old == nil || old.Voter) && others >= minVoters && others%2 == 1 {
			return "", before
		}
	}
	missing = "no new server has joined yet (if the new server is already a voter, remove the old server with llmos server rm)"
	for _, m := range ob.Members {
		switch {
		case m.ID == id || slices.Contains(before, m.ID) || !ob.isHealthy(m.ID):
		case m.Voter:
			return "", before
		default:
			missing = "server " + m.ID + " has joined, and becomes a voter after catching up with the Raft log and staying healthy for " + ob.StableAfter.String()
		}
	}
	return missing, before
}

// VoterWithDiskSpace returns the healthy, caught-up voter other than the leader that has the most
// free disk space. It returns "" if no such voter has at least minBytes free.
func (ob Observation) VoterWithDiskSpace(minBytes int64) (best string) {
	for _, id := range OtherVoters(ob.Members, ob.Self) {
		if h := ob.Health[id]; h.OK && !ob.Removed[id] && h.AppliedIndex+maxPromotionLag >= ob.LastIndex && h.DiskFreeBytes >= minBytes {
			best, minBytes = id, h.DiskFreeBytes
		}
	}
	return best
}

func (ob Observation) voterCount() int {
	n := 0
	for _, m := range ob.Members {
		if m.Voter {
			n++
		}
	}
	return n
}

func (ob Observation) isHealthy(id string) bool { return id == ob.Self || ob.Health[id].OK }

func (ob Observation) memberByID(id string) *Member {
	i := slices.IndexFunc(ob.Members, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return nil
	}
	return &ob.Members[i]
}

func (ob Observation) memberByAddr(addr string) *Member {
	i := slices.IndexFunc(ob.Members, func(m Member) bool { return m.Addr == addr })
	if i < 0 {
		return nil
	}
	return &ob.Members[i]
}

func sortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }
