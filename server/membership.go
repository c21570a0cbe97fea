package server

import (
	"context"
	"maps"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/autopilot"
	"llmos/transport/gossip"
)

const (
	statusTimeout         = 2 * time.Second  // for a status request to another server
	gossipJoinRetryDelay  = 5 * time.Second  // between failed attempts to join gossip
	maxTrackedServers     = 64               // limit on servers learned from gossip, which may list any number
	gossipLeaveTimeout    = time.Second      // for broadcasting the leave message
	leaderTransferTimeout = 3 * time.Second  // for transferring leadership
	gossipRejoinInterval  = 30 * time.Second // between gossip joins after a successful join
)

// membership tracks the other servers: their addresses from gossip and, on the leader, their
// health. The leader passes this data to package autopilot and applies the resulting changes.
type membership struct {
	server *Server
	gossip *gossip.Gossip

	mu          sync.Mutex
	gossipAddrs map[string]string // server ID to latest address from gossip
	raftAddrs   map[string]string // server ID to address in the Raft configuration
	health      map[string]*peerProbe

	changeMu sync.Mutex // serializes changes to the Raft configuration and the state version, which depend on each other

	lastDiskTransfer time.Time // see transferLeadershipIfDiskFull; used only by run
}

// peerProbe holds the results of the leader's status requests to one server.
type peerProbe struct {
	ok          bool
	since       time.Time
	status      *pb.ClusterStatus // latest response; nil before the first
	inFlight    bool
	lastStarted time.Time // start time of the latest finished probe, successful or not
}

func (p *peerProbe) health() autopilot.ServerHealth {
	return autopilot.ServerHealth{OK: p.ok, Duration: time.Since(p.since), AppliedIndex: p.status.GetAppliedIndex(), BinaryVersion: p.status.GetVersion(),
		MaxStateVersion: p.status.GetStateVersionKnown(), Replaces: p.status.GetReplaces(), AuditLost: p.status.GetAuditLost(),
		DiskFreeBytes: p.status.GetDiskFreeBytes()}
}

// run follows the servers in gossip until ctx is done. On the leader, run also probes the other servers,
// maintains the Raft configuration, raises the state version and checks the disk space.
func (m *membership) run(ctx context.Context) {
	tick := time.NewTicker(m.server.cfg.Timing.HealthInterval)
	defer tick.Stop()
	for {
		m.refreshRaftAddrs()
		m.syncKeysAndRevocations(ctx)
		if m.server.leaderTerm.Load() != nil {
			m.probePeers(ctx)
			m.applyAutopilotChange()
			m.raiseVersionIfDue(ctx)
			m.transferLeadershipIfDiskFull()
		} else {
			m.clearHealth()
		}
		select {
		case <-m.gossip.ServersChanged():
			m.refreshGossipAddrs()
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// joinGossipLoop joins gossip through the seed addresses. It retries until a join succeeds and then
// rejoins periodically, so that a partitioned cluster merges again.
func (m *membership) joinGossipLoop(ctx context.Context) {
	for {
		wait := gossipJoinRetryDelay
		if addrs := m.seedAddrs(); len(addrs) == 0 {
			wait = gossipRejoinInterval
		} else if _, err := m.gossip.Join(addrs); err != nil {
			m.server.log.Debug("failed to reach any other server by gossip", "addrs", addrs, "err", err)
			if m.server.cfg.Timing.FastGossip {
				wait = m.server.cfg.Timing.HealthInterval
			}
		} else {
			wait = gossipRejoinInterval
		}
		if ctxtime.Sleep(ctx, wait) != nil {
			return
		}
	}
}

// seedAddrs returns the addresses at which other servers may be listening.
func (m *membership) seedAddrs() []string {
	seen := map[string]bool{m.server.addr: true}
	var out []string
	add := func(addr string) {
		if !seen[addr] {
			seen[addr] = true
			out = append(out, addr)
		}
	}
	for _, addr := range m.server.cfg.Join {
		add(addr)
	}
	members, _, err := m.server.raft.Members()
	if err != nil {
		return out
	}
	for _, other := range members {
		add(other.Addr)
	}
	if len(members) == 0 { // this server has just joined or rejoined
		for _, addr := range m.server.knownPeerAddrs() {
			add(addr)
		}
	}
	return out
}

// refreshGossipAddrs reloads the names and addresses of the servers from gossip.
func (m *membership) refreshGossipAddrs() {
	live := map[string]string{}
	for _, g := range m.gossip.Members() {
		if g.Meta.Role == pb.MemberRole_MEMBER_ROLE_SERVER {
			m.logRosterError(m.server.dir.roster.SetName(g.ID, g.Meta.Name))
			live[g.ID] = g.Meta.Addr
		}
	}
	delete(live, m.server.ServerID())
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.gossipAddrs, func(id, _ string) bool { return live[id] == "" })
	for id, addr := range live {
		if _, known := m.gossipAddrs[id]; known || len(m.gossipAddrs) < maxTrackedServers {
			m.gossipAddrs[id] = addr
		}
	}
}

// refreshRaftAddrs reloads raftAddrs from the Raft configuration. It records the servers that have
// left the configuration and closes the connections to them.
func (m *membership) refreshRaftAddrs() {
	members, _, err := m.server.raft.Members()
	if err != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	before := maps.Clone(m.raftAddrs)
	clear(m.raftAddrs)
	for _, o := range members {
		m.raftAddrs[o.ID] = o.Addr
	}
	for id, addr := range before {
		if _, present := m.raftAddrs[id]; !present {
			m.server.conns.closeServerConns(id) // another server may reuse the address
			m.logRosterError(m.server.dir.roster.RecordDeparture(id, addr, time.Now()))
		}
	}
}

// gossipAddr returns a server's latest address from gossip. The address is only a hint, so callers
// must verify the peer's certificate.
func (m *membership) gossipAddr(id string) (string, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	addr, ok := m.gossipAddrs[id]
	return addr, ok
}

// resolveAddr returns the address for dialing a server, from gossip if available and otherwise from
// the Raft configuration. It runs on Raft's goroutines, so it must not call into Raft.
func (m *membership) resolveAddr(id string) (string, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if addr, ok := m.gossipAddrs[id]; ok {
		return addr, true
	}
	addr, ok := m.raftAddrs[id]
	return addr, ok
}

// peerHealth returns a server's health as measured by the leader. It returns false if no probe of
// the server has finished.
func (m *membership) peerHealth(id string) (autopilot.ServerHealth, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	w, ok := m.health[id]
	if !ok || w.since.IsZero() {
		return autopilot.ServerHealth{}, false
	}
	return w.health(), true
}

// peerSelfReport returns a server's own entry in its latest status, or nil.
func (m *membership) peerSelfReport(id string) *pb.ServerStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	if probe := m.health[id]; probe != nil {
		for _, server := range probe.status.GetServers() {
			if server.Id == id {
				return server
			}
		}
	}
	return nil
}

// clearHealth discards the health data from an earlier leader term.
func (m *membership) clearHealth() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.health)
}

// probePeers requests the status of every server in the Raft configuration or in gossip, with at
// most one request in flight per server. Each connection accepts only the expected server's
// certificate, so a response proves the identity of the server at that address.
func (m *membership) probePeers(ctx context.Context) {
	members, _, err := m.server.raft.Members()
	if err != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	targets := map[string]string{}
	for _, o := range members {
		targets[o.ID] = o.Addr
	}
	maps.Copy(targets, m.gossipAddrs)
	for id := range m.health {
		if _, ok := targets[id]; !ok {
			delete(m.health, id)
		}
	}
	for id, addr := range targets {
		if id == m.server.ServerID() {
			continue
		}
		w := m.health[id]
		if w == nil {
			w = &peerProbe{}
			m.health[id] = w
		}
		if !w.inFlight {
			w.inFlight = true
			go m.probePeer(ctx, id, addr, w)
		}
	}
}

func (m *membership) probePeer(ctx context.Context, id, addr string, w *peerProbe) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	start := time.Now()
	var status *pb.ClusterStatus
	conn, err := m.server.conns.serverConn(addr, id)
	if err == nil {
		status, err = pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true})
	}
	if err == nil {
		err = m.server.stopIfSuperseded(statusGeneration(status))
	}
	if err == nil {
		m.mergeRoster(ctx, id, conn, status)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	w.inFlight, w.lastStarted = false, start
	if ok := err == nil; ok != w.ok || w.since.IsZero() {
		w.ok, w.since = ok, time.Now()
		if maxVersion, version := status.GetStateVersionKnown(), m.server.stateVersion(); ok && maxVersion < version {
			m.server.log.Warn("a server's llmos version is too old for the cluster; that server cannot become a member until it is upgraded",
				"server", id, "addr", addr, "program", status.GetVersion(), "knows", maxVersion, "state version", version)
		}
	}
	if err == nil {
		w.status = status
	}
}

// observeCluster returns the input for autopilot decisions and the log index of the Raft
// configuration in that input.
func (m *membership) observeCluster() (autopilot.Observation, uint64, error) {
	t := m.server.cfg.Timing
	s := autopilot.Observation{Self: m.server.ServerID(), GossipAddrs: map[string]string{}, Health: map[string]autopilot.ServerHealth{}, Removed: map[string]bool{},
		LastIndex: m.server.raft.LastIndex(), StableAfter: t.StableAfter, DeadAfter: t.DeadAfter, StateVersion: m.server.stateVersion()}
	for _, id := range m.server.dir.roster.RemovedIDs() {
		s.Removed[id] = true
	}
	var index uint64
	var err error
	s.Members, index, err = m.server.raft.Members()
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.Copy(s.GossipAddrs, m.gossipAddrs)
	for id, w := range m.health {
		if !w.since.IsZero() {
			s.Health[id] = w.health()
		}
	}
	return s, index, err
}

// applyAutopilotChange applies the next change to the Raft configuration, if a change is due.
func (m *membership) applyAutopilotChange() {
	m.changeMu.Lock()
	defer m.changeMu.Unlock()
	s, index, err := m.observeCluster()
	if err != nil {
		return
	}
	c := autopilot.NextMembershipChange(s)
	if c == nil {
		return
	}
	if c.AddOrUpdate != nil {
		m.server.log.Info("server added or updated in the Raft configuration", "server", c.AddOrUpdate.ID, "addr", c.AddOrUpdate.Addr, "voter", c.AddOrUpdate.Voter, "why", c.Reason)
		err = m.server.raft.AddOrUpdateMember(*c.AddOrUpdate, index)
	} else {
		m.server.log.Warn("server removed", "server", c.Remove, "why", c.Reason)
		err = m.server.raft.RemoveMember(c.Remove, index)
	}
	if err != nil {
		m.server.log.Warn("failed to change the Raft configuration; retrying", "err", err)
	}
}
