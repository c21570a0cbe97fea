package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/agentsessions"
	"llmos/server/archive"
	"llmos/server/backup"
	"llmos/server/keyring"
	"llmos/server/raftrecovery"
	"llmos/transport"
	"llmos/transport/advertise"
	"llmos/transport/datadir"
)

// OfflineServer is a stopped server, loaded from its data directory. Close unlocks the directory.
type OfflineServer struct {
	*raftrecovery.RaftHistory
	ID   string
	addr string // in the Raft configuration
	dir  *serverDir
}

// OpenOffline locks and reads the data directory of a stopped server.
func OpenOffline(dataDir string) (s *OfflineServer, err error) {
	if err := checkStateVersion(dataDir); err != nil {
		return nil, err
	}
	dir, err := datadir.Open(dataDir, 0o700)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = dir.Close()
		}
	}()
	h := &serverDir{Dir: dir}
	id, err := h.LoadIdentity(pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		return nil, err
	}
	if id == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "data directory %s contains no server state", dataDir).Hint("set --data-dir to a server's data directory")
	}
	h.id = *id
	if err := h.loadSecrets(); err != nil {
		return nil, err
	}
	if err := raftrecovery.UndoInterruptedRecovery(h.Path(), h.generation); err != nil {
		return nil, err
	}
	history, err := raftrecovery.ReadRaftHistory(h.Path())
	if err != nil {
		return nil, err
	}
	return &OfflineServer{RaftHistory: history, ID: h.id.MemberID, addr: history.Servers[h.id.MemberID], dir: h}, nil
}

// Close unlocks the data directory.
func (s *OfflineServer) Close() error { return s.dir.Close() }

// Recover makes this server the only member of the cluster's next generation, keeping all data on
// its disk. others holds the log positions of the other surviving servers. Recover fails if any of
// those servers is ahead. On error, nothing is changed.
func (s *OfflineServer) Recover(ctx context.Context, others []raftrecovery.LastLogPosition) (compat.Generation, error) {
	none := compat.Generation{}
	conflict := func(hint, format string, args ...any) error {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, format+"; nothing was changed", args...).Hint("%s", hint)
	}
	for _, o := range others {
		if s.Last.IsBehind(o) {
			return none, conflict("to avoid losing data, run this command on the server that is ahead: llmos server recover", "this server's Raft log is at position %s, but another server is ahead at position %s", s.Last, o)
		}
	}
	if s.State.Cluster() == nil {
		return none, conflict("create a new cluster with --bootstrap and an empty data directory", "server %s never received the cluster state", s.ID)
	}
	addr, member := s.Servers[s.ID]
	if !member {
		return none, conflict("recover from a server that was a member of the cluster", "server %s is not a member of its cluster", s.ID)
	}
	delete(s.Servers, s.ID)
	if up := listReachableServers(ctx, s.dir.creds, s.dir.id.ClusterID, s.Servers); up != "" {
		return none, conflict("a cluster that still has quorum needs no recovery; otherwise stop that server, and compare the log positions by running on each server: llmos server recover --look", "server %s is still running", up)
	}
	next, err := raftrecovery.NextGenerationState(s.State, s.dir.taskSecret, false, 0, time.Now())
	if err != nil {
		return none, err
	}
	g := compat.ClusterGeneration(next.Cluster())
	return g, raftrecovery.ReplaceRaftDir(s.dir.Path(), next, s.Last.Term+1, raftrecovery.SoleServer{ID: s.ID, Addr: addr},
		func() error { return s.dir.WriteJSON(compat.GenerationFile, g) })
}

// WriteAdminCredentials writes administrator credentials for this server's cluster to a client
// directory. It keeps existing credentials for the cluster.
func (s *OfflineServer) WriteAdminCredentials(clientDir string) error {
	return s.dir.writeAdminClientConfig(clientDir, s.addr)
}

// listReachableServers returns the reachable servers as a comma-separated list of "ID at address",
// or "" if no server is reachable.
func listReachableServers(ctx context.Context, creds *transport.Credentials, cluster string, servers map[string]string) string {
	var wg sync.WaitGroup
	found := make([]string, len(servers))
	for i, id := range slices.Sorted(maps.Keys(servers)) {
		wg.Go(func() {
			if agentsessions.CheckReachable(ctx, creds, serverIdentity(cluster, id), servers[id]) == "" {
				found[i] = id + " at " + servers[id]
			}
		})
	}
	wg.Wait()
	slices.Sort(found)
	return strings.Join(slices.DeleteFunc(found, func(s string) bool { return s == "" }), ", ")
}

// RestoreConfig configures RestoreBackup.
type RestoreConfig struct {
	File               string // path of the backup
	DataDir            string // must be empty or missing
	Key                string // recovery key of the backup
	KeyPath            string // used if Key is empty: a file with the key, or the data directory of any server of the cluster
	ConfirmClusterName string // the cluster's name; if set, restore even if the old servers are reachable
	Listen             string // as in Config
	Advertise          string // as in Config
	ClientDir          string // directory for the administrator's credentials; empty to skip them
	AsNew              bool   // create a separate cluster without nodes; needs no recovery key
	// ReportDamage is called for each damaged block of the job history. It may be nil.
	ReportDamage func(error)
}

// RestoreBackup creates a server's data directory from a backup. The server is the only member of
// the next generation of the backup's cluster. An error can leave partial data in the directory.
func RestoreBackup(ctx context.Context, cfg RestoreConfig) (meta backup.Metadata, err error) {
	file, err := backup.Open(cfg.File)
	if err != nil {
		return meta, err
	}
	meta = file.Metadata
	s, err := file.ReadState()
	if err != nil {
		return meta, err
	}
	h := &serverDir{}
	if cfg.AsNew {
		err = h.generateClusterIdentity()
	} else {
		err = h.loadKeysFromBackup(file, cfg)
	}
	if err != nil {
		return meta, err
	}
	host := advertise.DetectHost(cfg.Advertise, cfg.Listen, nil)
	if h.creds, err = h.keys.NewMemberCredentials(h.id, advertise.CertificateHosts(host), transport.NodeCertificateLifetime, time.Now()); err != nil {
		return meta, err
	}
	if !cfg.AsNew {
		if err := checkRestoreAllowed(ctx, h.creds, meta, cfg.ConfirmClusterName); err != nil {
			return meta, err
		}
	}
	if h.Dir, err = datadir.Open(cfg.DataDir, 0o700); err != nil {
		return meta, err
	}
	defer h.Close()
	if id, err := h.LoadIdentity(pb.MemberRole_MEMBER_ROLE_SERVER); err != nil {
		return meta, err
	} else if id != nil {
		return meta, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s already contains the state of server %s; nothing was changed", cfg.DataDir, id.MemberID).
			Hint("restore into an empty --data-dir; to recover this server after the cluster has lost quorum, run: llmos server recover")
	}
	var next *state.State
	if cfg.AsNew {
		next, err = raftrecovery.CloneAsNewCluster(s, h.id.ClusterID, time.Now())
	} else {
		next, err = raftrecovery.NextGenerationState(s, h.taskSecret, true, agentsessions.QueryHighestGeneration(ctx, slices.Collect(s.Nodes()), h.creds), time.Now())
	}
	if err != nil {
		return meta, err
	}
	h.generation = compat.ClusterGeneration(next.Cluster())
	addr := cfg.Advertise
	if _, _, err := net.SplitHostPort(addr); err != nil {
		_, port, _ := net.SplitHostPort(cfg.Listen)
		addr = net.JoinHostPort(host, port)
	}
	if err := raftrecovery.ReplaceRaftDir(h.Path(), next, 1, raftrecovery.SoleServer{ID: h.id.MemberID, Addr: addr}, func() error { return nil }); err != nil {
		return meta, err
	}
	err = file.ReadPart(archiveBackupPart, func(r io.Reader) error {
		return archive.ImportToFile(h.Path("raft", archive.DBFile), r, func(damage error) {
			if cfg.ReportDamage != nil {
				cfg.ReportDamage(damage)
			}
		})
	})
	if err != nil && !errors.Is(err, backup.ErrNoPart) {
		return meta, fmt.Errorf("cannot read the job history from the backup: %w", err)
	}
	if err := h.initialize(""); err != nil {
		return meta, err
	}
	if cfg.ClientDir == "" {
		return meta, nil
	}
	return meta, h.writeAdminClientConfig(cfg.ClientDir, addr)
}

// loadKeysFromBackup decrypts the cluster keys in the backup and generates a new server ID.
func (d *serverDir) loadKeysFromBackup(file *backup.File, cfg RestoreConfig) (err error) {
	if cfg.Key == "" {
		if cfg.Key, err = backup.LoadRecoveryKey(cfg.KeyPath, taskSecretFile, file.Metadata.RecoveryKey); err != nil {
			return err
		}
	}
	keys, err := file.DecryptKeys(cfg.Key)
	if err != nil {
		return err
	}
	d.id, d.taskSecret = serverIdentity(file.Metadata.ClusterID, randomID("s-", idBytes)), keys.TaskSecret
	d.keys, err = keyring.FromBackup(keys)
	return err
}

// archiveBackupPart is the name of the backup part that holds the job archive.
const archiveBackupPart = "ended"

// checkRestoreAllowed returns an error if a server of the backup's cluster is still running, unless
// the operator confirmed the cluster name.
func checkRestoreAllowed(ctx context.Context, creds *transport.Credentials, meta backup.Metadata, confirmed string) error {
	if confirmed != "" && confirmed != meta.Name {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the backup is from cluster %s, not %s; nothing was changed", meta.Name, confirmed).At("cluster-name", 0)
	}
	servers := map[string]string{}
	for _, s := range meta.Servers {
		servers[s.ID] = s.Addr
	}
	if confirmed != "" {
		return nil
	}
	if up := listReachableServers(ctx, creds, meta.ClusterID, servers); up != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cluster %s is still running: server %s is reachable; nothing was changed", meta.Name, up).
			Hint("stop the cluster's servers first; to replace the running cluster anyway, restore with --cluster-name %s", meta.Name)
	}
	return nil
}
