package server

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/transport"
)

// ClusterStatus returns this server's view of the cluster, including the Raft position and the
// state hash. Only the leader includes the health of other servers and the gateway URLs. If local
// is true, the controller is not queried, and the gateway URLs, upgrade status and clock skew are
// omitted.
func (s *Server) ClusterStatus(ctx context.Context, local bool) *pb.ClusterStatus {
	st := s.fsm.State()
	hash := st.Hash()
	out := &pb.ClusterStatus{ClusterId: s.ClusterID(), ServerId: s.ServerID(), Version: s.cfg.Version,
		Term: s.raft.Term(), CommitIndex: s.raft.CommitIndex(), AppliedIndex: st.Index(),
		StateHash: hash[:], StateIndex: st.Index()}
	by, known := transport.PeerIdentity(ctx)
	isProbe := local && known && by.Role == pb.MemberRole_MEMBER_ROLE_SERVER
	if !isProbe { // skip the check for server probes, which arrive every second
		out.InvariantFault = s.invariants.Check(st)
	}
	end := s.raft.LastLogPosition()
	out.LastLogIndex, out.LastLogTerm, out.ServerName = end.Index, end.Term, s.cfg.displayName()
	out.Replaces, out.RemovedServers = s.dir.roster.FormerID(), s.dir.roster.RemovedIDs()
	out.Generation, out.GenerationTag, out.KeysRevision = s.dir.generation.Number, s.dir.generation.Tag, s.dir.keys.Revision()
	if meta := st.Cluster(); meta != nil {
		out.Name = meta.Name
	}
	out.ClockMs, out.AuditLost = time.Now().UnixMilli(), s.audit.LostLines()
	out.DiskFreeBytes, _ = s.diskSpace()
	s.fillVersionStatus(out)
	out.LeaderId, out.LeaderAddr, _ = s.Leader()
	if !local {
		out.GatewayCa = s.gatewayCA()
		listGateways := func(c *controller.Controller) {
			out.Gateways, out.GatewayPublicUrl = c.GatewayURLs(), c.PublicGatewayURL()
		}
		if s.queryController(listGateways) {
			out.Upgrade, out.ClockAheadMs = s.members.upgradeStatus(), s.clock.LocalSkew().Milliseconds()
		}
	}
	out.Servers = s.Servers()
	for _, v := range out.Servers {
		if isProbe && v.Id == s.ServerID() {
			v.Addresses = transport.HostAddresses()
		}
	}
	for _, j := range s.reverseConns.UnreachableJoiners(time.Now()) {
		if !slices.ContainsFunc(out.Servers, func(v *pb.ServerStatus) bool { return v.Id == j.ID }) {
			out.Servers = append(out.Servers, &pb.ServerStatus{Id: j.ID, Addr: j.Addr, Unreached: j.Reason})
		}
	}
	return out
}

// Servers returns the members of the Raft configuration. Only the leader includes the health of
// other servers.
func (s *Server) Servers() (servers []*pb.ServerStatus) {
	members, _, err := s.raft.Members()
	if err != nil {
		s.log.Debug("failed to list the Raft members", "err", err)
	}
	leaderID, _, _ := s.Leader()
	for _, m := range members {
		v := &pb.ServerStatus{Id: m.ID, Addr: m.Addr, Voter: m.Voter, Leader: m.ID == leaderID, Name: s.dir.roster.Name(m.ID)}
		reported := cmp.Or(s.members.peerSelfReport(m.ID), s.peerHost(m.ID))
		v.Host, v.BootId = reported.GetHost(), reported.GetBootId()
		if m.ID == s.ServerID() {
			v.Addr = s.addr // the Raft configuration may have an old address
			v.Reachable, v.AppliedIndex, v.Version, v.StateVersionKnown = true, s.fsm.State().Index(), s.cfg.Version, fsm.StateVersion
			v.AuditLost, v.Security = s.audit.LostLines(), s.securitySettings()
			v.Host, _ = os.Hostname()
			v.BootId = bootID()
		} else if h, ok := s.members.peerHealth(m.ID); ok {
			v.Reachable, v.AppliedIndex, v.Version, v.StateVersionKnown = h.OK, h.AppliedIndex, h.BinaryVersion, h.MaxStateVersion
			v.AuditLost = h.AuditLost
			if h.OK {
				v.Security = reported.GetSecurity()
			}
		}
		servers = append(servers, v)
	}
	return servers
}

// bootID returns the kernel's boot ID, or "" if the ID is unavailable.
var bootID = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
})
