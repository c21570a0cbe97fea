package server

import (
	"context"
	"errors"
	"time"

	"llmos/fsm"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/autopilot"
	"llmos/server/controller"
)

const versionRaiseTimeout = 5 * time.Second // for the command that raises the state version

// fillVersionStatus sets the state version, protocol version and upgrade hold fields of out.
func (s *Server) fillVersionStatus(out *pb.ClusterStatus) {
	record := s.dir.upgradeRecord()
	out.StateVersion, out.StateVersionKnown = s.stateVersion(), fsm.StateVersion
	out.StateVersionKnownForMs = max(time.Since(time.UnixMilli(record.SinceMS)).Milliseconds(), 0)
	out.UpgradeHeld, out.Protocol = record.Held, compat.ProtocolVersion
}

// upgradeStatus returns the progress of the cluster upgrade, as observed by the leader.
func (m *membership) upgradeStatus() *pb.Upgrade {
	members, _, err := m.server.raft.Members()
	if err != nil {
		return nil
	}
	agents := m.server.agentVersions()
	m.mu.Lock()
	defer m.mu.Unlock()
	own := &pb.ClusterStatus{Version: m.server.cfg.Version}
	m.server.fillVersionStatus(own)
	servers := make([]autopilot.ServerVersion, len(members))
	for i, o := range members {
		w := m.health[o.ID]
		if o.ID == m.server.ServerID() {
			w = &peerProbe{ok: true, status: own}
		} else if w == nil {
			w = &peerProbe{}
		}
		servers[i] = autopilot.ServerVersion{ID: o.ID, Addr: o.Addr, Reachable: w.ok, BinaryVersion: w.status.GetVersion(), MaxStateVersion: w.status.GetStateVersionKnown(),
			SupportedFor: time.Duration(w.status.GetStateVersionKnownForMs()) * time.Millisecond, Held: w.status.GetUpgradeHeld()}
	}
	return autopilot.PlanUpgrade(own.StateVersion, fsm.StateVersion, servers, agents)
}

// agentVersions returns the information by which agents can block an upgrade. It queries the sessions only
// while an upgrade is pending.
func (s *Server) agentVersions() autopilot.Agents {
	var releases map[string]uint32
	if s.stateVersion() < fsm.StateVersion {
		s.queryController(func(c *controller.Controller) { releases = c.AgentReleases() })
	}
	return autopilot.Agents{Nodes: s.fsm.State().Nodes(), Releases: releases, NowMS: s.Now().UnixMilli()}
}

// raiseVersionBeforeServing raises a state version below the previous release, because only the state machine
// implements those versions. It also finishes the upgrade of a cluster with one server, unless the upgrade is held
// or has to wait for agents. membership.raiseVersionIfDue handles all other cases.
func (s *Server) raiseVersionBeforeServing(ctx context.Context) error {
	current := s.stateVersion()
	members, _, err := s.raft.Members()
	if err != nil || current >= fsm.StateVersion {
		return err
	}
	canFinish := len(members) == 1 && !s.dir.upgradeRecord().Held
	agents := autopilot.Agents{Nodes: s.fsm.State().Nodes(), NowMS: s.Now().UnixMilli()} // no agent has a session yet
	_, awaited := agents.Blocking(fsm.StateVersion)
	switch isUnsupported := current < compat.PreviousRelease; {
	case canFinish && (isUnsupported || len(awaited) == 0):
		return s.proposeVersionRaise(ctx, fsm.StateVersion, "")
	case !isUnsupported:
		return nil
	}
	if err := s.checkVotersSupportRaise(ctx, members); err != nil {
		return err
	}
	return s.proposeVersionRaise(ctx, compat.PreviousRelease, "")
}

var (
	errOutdatedServer = errors.New("another server is older than the previous release")
	errUnknownServers = errors.New("fewer than a quorum of the servers have reported their release")
)

// checkVotersSupportRaise returns an error unless a quorum of the voters reports the previous release or a later one.
// An older server would stop at a raise of the state version, and the cluster could lose its quorum.
// If a reachable voter is older, checkVotersSupportRaise transfers the leadership to that voter.
func (s *Server) checkVotersSupportRaise(ctx context.Context, members []autopilot.Member) error {
	others := autopilot.OtherVoters(members, s.ServerID())
	supporters := 1 // this server
	for _, id := range others {
		conn, err := s.peerServers().Dial(id)
		if err != nil {
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, statusTimeout)
		status, err := pb.NewClusterServiceClient(conn).GetStatus(callCtx, &pb.GetStatusRequest{Local: true})
		cancel()
		if err != nil {
			continue
		}
		if status.StateVersionKnown < compat.PreviousRelease {
			s.log.Warn("a server is too old for a rolling upgrade, so it stays the leader; upgrade that server", "server", id)
			return errors.Join(errOutdatedServer, s.raft.TransferLeadership(id))
		}
		supporters++
	}
	if voters := len(others) + 1; supporters <= voters/2 {
		return errUnknownServers
	}
	return nil
}

// raiseVersionIfDue raises the state version once the automatic upgrade delay has passed and nothing blocks the upgrade.
func (m *membership) raiseVersionIfDue(ctx context.Context) {
	if m.server.stateVersion() >= fsm.StateVersion {
		return
	}
	if _, err := m.raiseVersionIf(ctx, "", func(u *pb.Upgrade) bool { return u.RaiseInMs == 0 }); err != nil {
		m.server.log.Warn("failed to raise the cluster's state version; retrying", "err", err)
	}
}

// raiseVersionIf raises the state version to the highest version that all servers support, if due
// returns true. It returns the upgrade status from before the change.
func (m *membership) raiseVersionIf(ctx context.Context, user string, due func(*pb.Upgrade) bool) (*pb.Upgrade, error) {
	m.changeMu.Lock()
	defer m.changeMu.Unlock()
	u := m.upgradeStatus()
	if u == nil || u.StateVersionNext <= u.StateVersion || !due(u) {
		return u, nil
	}
	ctx, cancel := context.WithTimeout(ctx, versionRaiseTimeout)
	defer cancel()
	m.server.log.Info("raising the cluster's state version", "from", u.StateVersion, "to", u.StateVersionNext, "by", user)
	return u, m.server.proposeVersionRaise(ctx, u.StateVersionNext, user)
}

func (s *Server) proposeVersionRaise(ctx context.Context, version uint32, user string) error {
	results, err := s.proposer.Propose(ctx, &pb.Command{Op: &pb.Command_RaiseVersion{RaiseVersion: &pb.RaiseVersion{Version: version, User: user}}})
	if err != nil {
		return err
	}
	return fault.Of(results[0].Fault)
}

// FinishUpgrade raises the state version immediately. It must run on the leader.
func (s *Server) FinishUpgrade(ctx context.Context, user string) (*pb.Upgrade, error) {
	u, err := s.members.raiseVersionIf(ctx, user, func(*pb.Upgrade) bool { return true })
	if err != nil {
		return nil, err
	}
	if u.GetWaitsFor() != "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot finish the upgrade: %s; nothing was changed", u.WaitsFor).Hint("%s", autopilot.UpgradeHint(u))
	}
	return s.members.upgradeStatus(), nil
}

// HoldUpgrade holds the cluster at its current state version, or releases the hold if release is
// true. The setting is sent to every server unless local is true. A hold recorded on any one server
// blocks the automatic upgrade.
func (s *Server) HoldUpgrade(ctx context.Context, release, local bool) (*pb.Upgrade, error) {
	if err := s.dir.setUpgradeHeld(!release); err != nil {
		return nil, err
	}
	if local {
		return s.members.upgradeStatus(), nil
	}
	members, _, err := s.raft.Members()
	if err != nil {
		return nil, err
	}
	for _, m := range members {
		if m.ID == s.ServerID() {
			continue
		}
		if err := s.sendUpgradeHold(ctx, m, release); err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot update the upgrade hold on server %s at %s: %w", m.ID, m.Addr, err).
				Hint("start that server and try again; other servers may already have been updated")
		}
	}
	return s.members.upgradeStatus(), nil
}

// sendUpgradeHold sends the hold or release to another server.
func (s *Server) sendUpgradeHold(ctx context.Context, m autopilot.Member, release bool) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if now, ok := s.members.gossipAddr(m.ID); ok {
		m.Addr = now
	}
	conn, err := s.conns.serverConn(m.Addr, m.ID)
	if err != nil {
		return err
	}
	_, err = pb.NewClusterServiceClient(conn).HoldUpgrade(ctx, &pb.HoldUpgradeRequest{Release: release, Local: true})
	return err
}

// stateVersion returns the cluster's current state version. Before the cluster is initialized, it
// returns this binary's version, which the first command will set.
func (s *Server) stateVersion() uint32 {
	if cluster := s.fsm.State().Cluster(); cluster != nil {
		return cluster.StateVersion
	}
	return fsm.StateVersion
}
