package server

import (
	"context"
	"time"

	"llmos/server/keyring"
)

const caRetentionIntervals = 150 // minimum time to keep a replaced CA, in health intervals

// KeyManager returns this server's copy of the keys that authenticate cluster members.
func (s *Server) KeyManager() *keyring.Manager { return s.dir.keys }

// ServerKeyStatuses returns the reachability and key revision of each server in the Raft
// configuration. Only the leader has this data for other servers.
func (s *Server) ServerKeyStatuses() (out []keyring.ServerKeyStatus, err error) {
	members, _, err := s.raft.Members()
	s.members.mu.Lock()
	defer s.members.mu.Unlock()
	for _, o := range members {
		h := keyring.ServerKeyStatus{ID: o.ID, Addr: o.Addr, Reachable: true, Revision: s.dir.keys.Revision()}
		if w := s.members.health[o.ID]; o.ID != s.ServerID() && w == nil {
			h.Reachable, h.Revision = false, 0
		} else if o.ID != s.ServerID() {
			h.Reachable, h.Revision = w.ok, w.status.GetKeysRevision()
		}
		out = append(out, h)
	}
	return out, err
}

// MinCARetention returns the minimum time to keep trusting a replaced CA. The time exceeds the
// interval at which gateways check for a new CA.
func (s *Server) MinCARetention() time.Duration {
	return caRetentionIntervals * s.cfg.Timing.HealthInterval
}

// syncKeysAndRevocations applies the node revocations and installs the keys recorded in the state.
// On the leader, it also advances a key rotation in progress.
func (m *membership) syncKeysAndRevocations(ctx context.Context) {
	s := m.server
	if policy := s.fsm.State().AccessPolicy(); s.revokedNodes.Update(policy) {
		s.port.SetRevokedNodes(policy.GetShutNodes())
	}
	err := s.dir.keys.InstallKeyRing(s.fsm.State().Cluster().GetKeys(), keyring.InstallTarget{Dir: s.dir.Dir, Creds: s.dir.creds, Hosts: s.cfg.certificateHosts(),
		Now: s.Now, SetGossipKeys: m.gossip.SetKeys, RecheckConns: s.port.CloseUntrustedConns})
	if err == nil && s.leaderTerm.Load() != nil {
		err = keyring.AdvanceRotation(ctx, s)
	}
	if err != nil {
		s.log.Warn("failed to advance the key rotation; retrying", "err", err)
	}
}
