package server

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/server/consensus"
	"llmos/server/keyring"
	"llmos/transport"
	"llmos/transport/datadir"
)

const (
	idBytes          = 6 // random bytes in a cluster, server or user ID
	requestIDBytes   = 16
	clientConfigFile = "client.json"
)

// randomID returns prefix followed by n random bytes in hex.
func randomID(prefix string, n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never returns an error; crypto/rand crashes instead
	return prefix + hex.EncodeToString(b)
}

// openDataDir locks and opens the data directory. If the directory belongs to a server, openDataDir
// loads that server's identity and keys. If the directory is empty, openDataDir bootstraps a new
// cluster or joins a cluster with a token.
func openDataDir(ctx context.Context, cfg Config) (h *serverDir, err error) {
	if err := checkStateVersion(cfg.DataDir); err != nil {
		return nil, err
	}
	dir, err := datadir.Open(cfg.DataDir, 0o700)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = dir.Close()
		}
	}()
	h = &serverDir{Dir: dir, binaryVersion: cfg.Version}
	id, err := h.LoadIdentity(pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		return nil, err
	}
	if h.roster, err = loadRoster(dir); err != nil {
		return nil, err
	}
	switch {
	case id != nil:
		h.id = *id
		if err := checkTokenCluster(cfg, h.id); err != nil {
			return nil, err
		}
		if err := h.loadSecrets(); err != nil {
			return nil, err
		}
		if err := h.rejoinIfStale(ctx, cfg); err != nil {
			return nil, err
		}
		return h, h.checkNotSuperseded()
	case cfg.Bootstrap || cfg.Token != "":
		// Check the port first, so that a port conflict does not leave a new cluster or a consumed
		// token behind.
		if err := transport.CheckCanListen(cfg.Listen); err != nil {
			return nil, err
		}
		if cfg.Bootstrap {
			return h, h.bootstrapCluster(cfg)
		}
		return h, h.joinCluster(ctx, cfg)
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "data directory %s is empty, and neither --bootstrap nor a join token was specified", cfg.DataDir).
		Hint("start the first server of a cluster with --bootstrap, and start additional servers with --join HOST:PORT --token-file FILE")
}

// checkTokenCluster returns an error if the join token and the data directory belong to different
// clusters.
func checkTokenCluster(cfg Config, id transport.Identity) error {
	if cfg.Token == "" {
		return nil
	}
	token, err := transport.ParseToken(cfg.Token)
	if err != nil {
		return err
	}
	if token.ClusterID != id.ClusterID {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s belongs to cluster %s, but the join token is for cluster %s", cfg.DataDir, id.ClusterID, token.ClusterID).
			Hint("omit the token to start the existing server of cluster %s, or use a different --data-dir", id.ClusterID)
	}
	return nil
}

// bootstrapCluster creates a new cluster: the cluster ID, the CA, the secrets and this server's
// certificate.
func (d *serverDir) bootstrapCluster(cfg Config) (err error) {
	if err := d.generateClusterIdentity(); err != nil {
		return err
	}
	if d.creds, err = d.keys.NewMemberCredentials(d.id, cfg.certificateHosts(), transport.NodeCertificateLifetime, time.Now()); err != nil {
		return err
	}
	cfg.Log.Info("new cluster created", "cluster", d.id.ClusterID, "server", d.id.MemberID, "dir", d.Path())
	return d.initialize(consensus.StartBootstrap)
}

// generateClusterIdentity generates the IDs, CA and secrets of a new cluster.
func (d *serverDir) generateClusterIdentity() (err error) {
	d.id, d.generation = serverIdentity(randomID("c-", idBytes), randomID("s-", idBytes)), compat.NewGeneration(0, "")
	d.taskSecret = make([]byte, datadir.SecretBytes)
	_, _ = rand.Read(d.taskSecret)
	d.keys, err = keyring.GenerateClusterKeys(d.id.ClusterID, d.taskSecret)
	return err
}

// joinCluster joins an existing cluster through the servers in cfg.Join.
func (d *serverDir) joinCluster(ctx context.Context, cfg Config) error {
	token, err := transport.ParseToken(cfg.Token)
	if err != nil {
		return err
	}
	if d.id, err = d.BeginJoin(serverIdentity(token.ClusterID, randomID("s-", idBytes))); err != nil {
		return err
	}
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: cfg.Join, Token: token, Role: d.id.Role, MemberID: d.id.MemberID, Hosts: cfg.certificateHosts()})
	if err != nil {
		return err
	}
	d.creds, d.taskSecret, d.generation = joined.Credentials, joined.TaskSecret, joined.Generation
	if d.keys, err = keyring.FromJoinResult(joined); err != nil {
		return err
	}
	cfg.Log.Info("joined the cluster", "cluster", d.id.ClusterID, "server", d.id.MemberID)
	return d.initialize(consensus.StartJoin)
}

// clientConfig is the content of client.json.
type clientConfig struct {
	ClusterID string   `json:"cluster_id"`
	Servers   []string `json:"servers"`
	Dev       bool     `json:"dev,omitempty"` // set by the CLI; preserved here
}

// writeAdminClientConfig writes administrator credentials to dir. If dir already has credentials
// for this cluster, only the server address is added. The credentials grant no new privilege,
// because anyone who can run this code has the CA key.
func (d *serverDir) writeAdminClientConfig(dir, addr string) error {
	path := filepath.Join(dir, clientConfigFile)
	var existing clientConfig
	found, err := datadir.ReadJSON(path, &existing)
	switch {
	case err != nil:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the client configuration file %s: %w", path, err).Hint("move the file elsewhere and start the server again")
	case !found:
		if err := d.issueAdminCredentials(dir); err != nil {
			return err
		}
		existing = clientConfig{ClusterID: d.id.ClusterID}
	case existing.ClusterID != d.id.ClusterID:
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "client directory %s contains credentials for cluster %s, but this server belongs to cluster %s", dir, existing.ClusterID, d.id.ClusterID).
			Hint("set LLMOS_CLIENT_DIR to another directory, or move %s elsewhere if the other cluster no longer exists", dir)
	case slices.Contains(existing.Servers, addr):
		return nil
	}
	existing.Servers = append([]string{addr}, existing.Servers...)
	text, err := json.MarshalIndent(existing, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot encode %s: %w", path, err)
	}
	return atomicfile.Write(path, append(text, '\n'), 0o600)
}

func (d *serverDir) issueAdminCredentials(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot create the client directory %s: %w", dir, err).Hint("set LLMOS_CLIENT_DIR to a directory that you own")
	}
	admin := transport.Identity{ClusterID: d.id.ClusterID, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: randomID("admin-", idBytes)}
	creds, err := d.keys.NewMemberCredentials(admin, nil, transport.UserCertificateLifetime, time.Now())
	if err != nil {
		return err
	}
	return creds.Save(filepath.Join(dir, datadir.TLSDir))
}
