package server

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/autopilot"
)

// removalTimeout limits the removal of a server. The limit allows time for a new leader to probe
// the other servers first.
const removalTimeout = 9 * time.Second

// ErrRemoved indicates that a server was removed from its cluster and cannot restart with the same
// identity.
var ErrRemoved = errors.New("was permanently removed from its cluster")

func removedError(id, dir string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "server %s %w; its data directory %s was not deleted", id, ErrRemoved, dir).
		Hint("to add this host to the cluster as a new server, start the server once with: llmos server --rejoin")
}

// RemoveServer permanently removes a server from the cluster and must run on the leader. If
// req.Local is set, this server only records the removal, and stops if it is the removed server.
func (s *Server) RemoveServer(ctx context.Context, req *pb.RemoveServerRequest) (*pb.RemoveServerResponse, error) {
	if !req.Local {
		return s.members.removeServer(ctx, req)
	}
	if err := s.dir.roster.MarkRemoved(req.Server); err != nil {
		return nil, err
	}
	if req.Server == s.ServerID() {
		s.failFatally(removedError(s.ServerID(), s.dir.Path()))
	}
	return &pb.RemoveServerResponse{ServerId: req.Server}, nil
}

// removeServer checks that a removal is safe and then performs the removal. Every reachable server
// records the removal before the Raft configuration changes, so that a later leader does not add
// the server again.
func (m *membership) removeServer(ctx context.Context, req *pb.RemoveServerRequest) (*pb.RemoveServerResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	seen, err := m.observeAfterProbes(ctx)
	if err != nil {
		return nil, err
	}
	id, successor, err := m.resolveServerName(seen, req.Server)
	if err != nil {
		return nil, err
	}
	if successor != "" && !req.Replace {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is ambiguous: server %s has already left the cluster, and the running server %s has replaced it; nothing was changed", fault.Quoted(req.Server), id, successor).
			Hint("the old server needs no removal; to remove the running server, run: llmos server rm %s", successor)
	}
	resp := &pb.RemoveServerResponse{ServerId: id}
	if req.Replace {
		if resp.WaitsFor, resp.Voters = seen.CheckReplacement(id, successor, req.Voters); resp.WaitsFor != "" {
			return resp, nil
		}
	}
	if reason := seen.RemovalBlocker(id); reason != "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot remove server %s, because the cluster would lose quorum: %s; nothing was changed", id, reason).
			Hint("start the unreachable servers, or add a new server first; if the unreachable servers are permanently lost, run on a surviving server: llmos server recover")
	}
	if id == m.server.ServerID() {
		return m.removeSelfViaNewLeader(ctx, req)
	}
	if err := m.server.dir.roster.MarkRemoved(id); err != nil {
		return nil, err
	}
	for _, o := range seen.Members {
		if o.ID != id && seen.Health[o.ID].OK {
			_ = m.notifyRemoval(ctx, o, id) // one server that records the removal is enough
		}
	}
	for m.isMember(id) {
		if m.applyAutopilotChange(); ctx.Err() != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s has not been removed yet, because too few other servers are reachable; the leader keeps retrying", id)
		}
	}
	if addr, known := m.gossipAddr(id); known {
		_ = m.notifyRemoval(ctx, autopilot.Member{ID: id, Addr: addr}, id) // on failure, mergeRoster notifies the server after the server reconnects
	}
	return resp, nil
}

// allProbedSince reports whether every other member has a finished probe that started at or after
// t.
func (m *membership) allProbedSince(t time.Time, members []autopilot.Member) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !slices.ContainsFunc(members, func(o autopilot.Member) bool {
		w := m.health[o.ID]
		return o.ID != m.server.ServerID() && (w == nil || w.lastStarted.Before(t))
	})
}

// observeAfterProbes waits for fresh probes of all members, so the returned observation does not
// count a server that has just failed as healthy.
func (m *membership) observeAfterProbes(ctx context.Context) (s autopilot.Observation, err error) {
	for start, asked := time.Now(), false; !asked; {
		if s, _, err = m.observeCluster(); err != nil {
			return s, err
		}
		if asked = m.allProbedSince(start, s.Members); !asked && ctxtime.Sleep(ctx, readyPollInterval) != nil {
			return s, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "timed out checking the health of the other servers; nothing was changed").Hint("try again in a moment")
		}
	}
	s, _, err = m.observeCluster()
	m.refreshRaftAddrs() // records the departure of every server that s lacks
	return s, err
}

// resolveServerName resolves a user-supplied ID, address or name to one server ID. A reinstalled
// host keeps its address and name, and the leader removes the host's old ID automatically. If the
// new server is healthy, resolveServerName returns the old ID, and the new ID as successor.
func (m *membership) resolveServerName(s autopilot.Observation, name string) (id, successor string, err error) {
	addrs := map[string]string{}
	for _, o := range s.Members {
		addrs[o.ID] = o.Addr
	}
	roster := m.server.dir.roster
	found, departed := roster.FindServerIDs(name, addrs), roster.FindDepartedID(name, addrs, time.Now())
	switch {
	case len(found) > 1:
		return "", "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%d servers are named %s", len(found), fault.Quoted(name)).Hint("specify the server by its ID; to list the IDs, run: llmos status")
	case len(found) == 1 && departed != "" && (found[0] == s.Self || s.Health[found[0]].OK):
		return departed, found[0], nil
	case len(found) == 1:
		return found[0], "", nil
	case departed != "":
		return departed, "", nil
	case s.Removed[name]:
		return name, "", nil
	}
	return "", "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the cluster has no server %s", fault.Quoted(name)).Hint("to list the servers, run: llmos status")
}

func (m *membership) isMember(id string) bool {
	members, _, err := m.server.raft.Members()
	return err != nil || slices.ContainsFunc(members, func(o autopilot.Member) bool { return o.ID == id })
}

// removeSelfViaNewLeader transfers leadership and then sends the removal request for this server to
// the new leader.
func (m *membership) removeSelfViaNewLeader(ctx context.Context, req *pb.RemoveServerRequest) (*pb.RemoveServerResponse, error) {
	s := m.server
	s.flushServiceUsage()
	if err := s.transferLeadership(); err != nil {
		s.usageFlushed.Store(false)
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s is the leader and failed to transfer leadership: %w; nothing was changed", s.ServerID(), err).Hint("try again in a moment")
	}
	for {
		if id, addr, _ := s.Leader(); id != "" && id != s.ServerID() {
			conn, err := s.conns.serverConn(addr, id)
			if err != nil {
				return nil, err
			}
			return pb.NewClusterServiceClient(conn).RemoveServer(ctx, &pb.RemoveServerRequest{Server: s.ServerID(), Replace: req.Replace, Voters: req.Voters})
		}
		if ctxtime.Sleep(ctx, readyPollInterval) != nil {
			return nil, s.notLeaderError()
		}
	}
}

// notifyRemoval makes another server record that the server with the given id is permanently
// removed.
func (m *membership) notifyRemoval(ctx context.Context, to autopilot.Member, id string) error {
	if now, ok := m.gossipAddr(to.ID); ok {
		to.Addr = now
	}
	conn, err := m.server.conns.serverConn(to.Addr, to.ID)
	if err != nil {
		return err
	}
	return sendRemovalNotice(ctx, conn, id)
}

func sendRemovalNotice(ctx context.Context, conn *grpc.ClientConn, id string) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	_, err := pb.NewClusterServiceClient(conn).RemoveServer(ctx, &pb.RemoveServerRequest{Server: id, Local: true})
	return err
}

// mergeRoster merges a probed server's name and list of removed servers into the local roster. If
// the probed server has itself been removed, mergeRoster notifies that server.
func (m *membership) mergeRoster(ctx context.Context, id string, conn *grpc.ClientConn, status *pb.ClusterStatus) {
	roster := m.server.dir.roster
	m.logRosterError(errors.Join(roster.MarkRemoved(status.RemovedServers...), roster.SetName(id, status.ServerName)))
	if roster.IsRemoved(id) && !m.isMember(id) {
		m.server.log.Warn("requesting shutdown of a permanently removed server", "server", id)
		m.logRosterError(sendRemovalNotice(ctx, conn, id))
	}
}

// logRosterError logs a failed roster update. The failure is not fatal, because the other servers
// have their own rosters.
func (m *membership) logRosterError(err error) {
	if err != nil {
		m.server.log.Warn("failed to save the list of known servers", "err", err)
	}
}
