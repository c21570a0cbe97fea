package server

import (
	"context"
	"maps"
	"os"
	"slices"
	"time"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/consensus"
	"llmos/server/raftrecovery"
	"llmos/transport"
	"llmos/transport/datadir"
)

// Time limits for rejoining, in multiples of Timing.HealthInterval. Request timeouts are added to
// both.
const (
	rejoinTimeoutIntervals = 15 // to wait for a leader that admits the rejoining server
	rejoinConfirmIntervals = 3  // for which the leader must reach no other process with this server's ID
)

// rejoinIfStale decides whether the server can keep the identity in its data directory. A copied or
// restored directory may be missing votes and log entries that the server acknowledged. The server
// then rejoins under a new ID, unless it is the only voter.
func (d *serverDir) rejoinIfStale(ctx context.Context, cfg Config) error {
	if d.PendingIdentity(d.id) != nil {
		return d.resetAsNewServer(cfg, "resuming an interrupted rejoin")
	}
	if d.roster.IsRemoved(d.id.MemberID) && !cfg.Rejoin {
		return removedError(d.id.MemberID, d.Path())
	}
	reason, err := raftrecovery.DetectCopiedDir(d.Dir)
	if cfg.Rejoin {
		reason = "is being reset by --rejoin"
	} else if err != nil || reason == "" || cfg.Moved {
		return err
	}
	voters, err := raftrecovery.ReadVoters(d.Path())
	if err != nil {
		return err
	}
	var saved []string
	_, _ = datadir.ReadJSON(d.Path(serversFile), &saved) // the Raft configuration also has the addresses
	rejoin := raftrecovery.RejoinRequest{Dir: d.Path(), ID: d.id.MemberID, Reason: reason, Creds: d.creds,
		Addrs:   slices.Compact(slices.Sorted(slices.Values(slices.Concat(cfg.Join, saved, slices.Collect(maps.Values(voters)))))),
		Timeout: rejoinTimeoutIntervals*cfg.Timing.HealthInterval + 5*statusTimeout, ConfirmPeriod: rejoinConfirmIntervals*cfg.Timing.HealthInterval + statusTimeout}
	if delete(voters, d.id.MemberID); len(voters) == 0 && !cfg.Rejoin && !rejoin.ClusterHasOtherVoters(ctx) {
		return nil
	}
	admitted, err := rejoin.WaitForAdmission(ctx)
	if err != nil {
		return err
	}
	if d.generation.Compare(admitted) == compat.NewerGeneration { // persisted for resetAsNewServer, which may resume after a crash
		if err := d.WriteJSON(newerGenerationFile, admitted); err != nil {
			return err
		}
	}
	if err := d.WriteJSON(serversFile, rejoin.Addrs); err != nil { // seed addresses for the new server
		return err
	}
	return d.resetAsNewServer(cfg, reason)
}

// resetAsNewServer gives the directory a new server ID and an empty Raft state. The old Raft
// directory is renamed and kept. An interrupted reset resumes at the next start.
func (d *serverDir) resetAsNewServer(cfg Config, reason string) (err error) {
	if d.generation, err = d.latestGeneration(); err != nil {
		return err
	}
	old := d.id
	if d.id, err = d.BeginJoin(serverIdentity(old.ClusterID, randomID("s-", idBytes))); err != nil {
		return err
	}
	cfg.Log.Warn("rejoining the cluster with a new server ID; the server becomes a voter after catching up with the Raft log", "was", old.MemberID, "server", d.id.MemberID, "why", reason)
	if d.creds, err = d.keys.NewMemberCredentials(d.id, cfg.certificateHosts(), transport.NodeCertificateLifetime, time.Now()); err != nil {
		return err
	}
	if _, err := os.Stat(d.Path("raft")); err == nil {
		if err := os.Rename(d.Path("raft"), d.Path("raft-of-"+old.MemberID)); err != nil {
			return datadir.UnusableError(d.Path(), err)
		}
	}
	if err := d.roster.SetFormerID(old.MemberID); err != nil {
		return err
	}
	if err := raftrecovery.RecordDirLocation(d.Dir); err != nil {
		return err
	}
	return d.initialize(consensus.StartJoin)
}

// pollVotersAfterRestart polls the other voters for their log positions after a start. It stops
// this server if a voter reports that this server was removed.
func (s *Server) pollVotersAfterRestart(ctx context.Context) {
	s.raft.Transport.Gate.PollVoters(ctx, func(ctx context.Context, id, addr string) (*pb.ClusterStatus, error) {
		if known, ok := s.members.resolveAddr(id); ok {
			addr = known
		}
		conn, err := s.conns.serverConn(addr, id)
		if err != nil {
			return nil, err
		}
		return pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true})
	}, func(status *pb.ClusterStatus, more bool) {
		s.log.Debug("received the status of another server", "other", status.ServerId, "knows more", more)
		if slices.Contains(status.RemovedServers, s.ServerID()) {
			_, err := s.RemoveServer(ctx, &pb.RemoveServerRequest{Server: s.ServerID(), Local: true})
			s.members.logRosterError(err)
		}
	})
}
