package server

import (
	"fmt"
	"io"
	"sync"

	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/agentsessions"
	"llmos/server/backup"
	"llmos/server/raftrecovery"
	"llmos/transport/datadir"
)

// backupsDir is the subdirectory for the server's automatic backups.
const backupsDir = "backups"

// newerGenerationFile stores the generation that superseded this directory's generation.
const newerGenerationFile = "later.json"

// loadGeneration reads the generation of the directory's Raft state. Older binaries wrote no
// generation file, so a missing file means the first generation.
func (d *serverDir) loadGeneration() error {
	if _, err := datadir.ReadJSON(d.Path(compat.GenerationFile), &d.generation); err != nil {
		return datadir.CorruptError(d.Path(), compat.GenerationFile, err)
	}
	d.generation = compat.NewGeneration(d.generation.Number, d.generation.Tag)
	return nil
}

// latestGeneration returns the generation that superseded this directory's generation, if any, and
// otherwise the directory's own generation.
func (d *serverDir) latestGeneration() (compat.Generation, error) {
	var later compat.Generation
	if found, err := datadir.ReadJSON(d.Path(newerGenerationFile), &later); err != nil {
		return d.generation, datadir.CorruptError(d.Path(), newerGenerationFile, err)
	} else if !found || d.generation.Compare(later) != compat.NewerGeneration {
		return d.generation, nil
	}
	return later, nil
}

// checkNotSuperseded returns an error if a newer generation has replaced this directory's
// generation.
func (d *serverDir) checkNotSuperseded() error {
	newest, err := d.latestGeneration()
	if err != nil || newest == d.generation {
		return err
	}
	return d.supersededError(newest)
}

func (d *serverDir) supersededError(by compat.Generation) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "cluster %s was recovered or restored without this server: this server has cluster generation %s, but the cluster has moved to generation %s", d.id.ClusterID, d.generation, by).
		Hint("keep %s, which may contain data that no other server has; to add this host to the running cluster, start the server once with: llmos server --rejoin --join HOST:PORT", d.Path())
}

// stopIfSuperseded shuts the server down permanently if g is a newer generation that a server of
// this cluster created. It returns the reason for the shutdown, or nil if the server keeps running.
func (s *Server) stopIfSuperseded(g compat.Generation) error {
	if s.dir.generation.Compare(g) != compat.NewerGeneration || !raftrecovery.VerifyGenerationTag(s.dir.taskSecret, g) {
		return nil
	}
	if err := s.dir.WriteJSON(newerGenerationFile, g); err != nil {
		s.log.Warn("failed to record that a newer cluster generation has replaced this server; the outdated server might start again", "err", err)
	}
	err := s.dir.supersededError(g)
	s.failFatally(err)
	return err
}

// checkGeneration compares an agent's generation with this server's generation. A newer generation
// means that the cluster was restored without this server, so the server shuts down permanently.
func (s *Server) checkGeneration(node string, g compat.Generation) error {
	own := s.dir.generation
	switch own.Compare(g) {
	case compat.NewerGeneration:
		if err := s.stopIfSuperseded(g); err != nil {
			return err
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "node %s reports cluster generation %s, which no server of this cluster created", node, g)
	case compat.DivergedGeneration:
		s.log.Warn("a node belongs to another cluster that was restored from the same backup; keep one of the two clusters and stop the other",
			"node", node, "its generation", g.String(), "this generation", own.String())
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s has cluster generation %s, but this cluster has generation %s: two clusters that were restored from the same backup are running", node, g, own).
			Hint("keep one of the two clusters and stop the servers of the other")
	}
	return nil
}

// announceLeader starts calling the nodes that have not connected to this leader. The calls
// continue until the term ends.
func (s *Server) announceLeader(t *leaderTerm) *sync.WaitGroup {
	var calls sync.WaitGroup
	own := s.dir.generation
	caller := agentsessions.LeaderAnnouncer{Creds: s.dir.creds, ReverseConn: s.reverseConns.AgentConn, IsConnected: t.hub.HasSession, Request: &pb.SummonRequest{Addr: s.addr, Generation: own.Number, GenerationTag: own.Tag},
		Disconnected: func() (out []*pb.Node) {
			for n := range s.fsm.State().Nodes() {
				if !t.hub.HasSession(n.Id) {
					out = append(out, n)
				}
			}
			return out
		},
		OnResponse: func(n *pb.Node, r *pb.SummonResponse) {
			_ = s.checkGeneration(n.Name, compat.NewGeneration(r.GetGeneration(), r.GetGenerationTag())) // checkGeneration logs conflicts
		}}
	calls.Go(func() { caller.Run(t.ctx) })
	return &calls
}

// IsNodeConnected reports whether this server is the leader and has a session with the node.
func (s *Server) IsNodeConnected(nodeID string) bool {
	t := s.leaderTerm.Load()
	return t != nil && t.hub.HasSession(nodeID)
}

// BackupContents returns the contents of a backup of the given state.
func (s *Server) BackupContents(of *state.State) (backup.Contents, error) {
	keys, err := s.dir.keys.ExportForBackup()
	if err != nil {
		return backup.Contents{}, fmt.Errorf("cannot encode the CA private key: %w", err)
	}
	members, _, err := s.raft.Members()
	if err != nil {
		return backup.Contents{}, err
	}
	out := backup.Contents{State: of, BinaryVersion: s.cfg.Version, Keys: keys}
	for _, m := range members {
		out.Servers = append(out.Servers, backup.ServerRecord{ID: m.ID, Addr: m.Addr})
	}
	index := of.Index()
	out.ExtraParts = []backup.Part{{Name: archiveBackupPart, Write: func(w io.Writer) error { return s.raft.Archive.Export(w, index) }}}
	return out, nil
}

// beforeVersionRaise runs before the state version is raised. It requests a backup that older
// binaries can read, and records the new version in the data directory.
func (s *Server) beforeVersionRaise(version uint32) error {
	s.backups.RequestPreUpgradeBackup(s.fsm.State(), version)
	return s.dir.raiseStateVersion(version)
}

// CurrentRecoveryKey returns the recovery key that decrypts the cluster keys in new backups.
func (s *Server) CurrentRecoveryKey() (string, error) {
	return backup.DeriveRecoveryKey(s.dir.taskSecret, s.fsm.State().Cluster().GetRecoveryKey())
}
