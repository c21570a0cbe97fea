package agent

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"io/fs"
	"net"
	"os"

	"google.golang.org/grpc"

	"llmos/agent/nodestatus"
	"llmos/agent/serverconn"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport"
	"llmos/transport/advertise"
	"llmos/transport/datadir"
)

// Agent-specific entries of the data directory.
const (
	serversFile        = "servers.json" // last known server addresses
	peersFile          = "peers.json"   // addresses of some other agents
	shimLogFile        = "shims.log"    // error output of shims
	shimDirName        = "shim"         // the installed shim binary
	journalDirName     = "journal"
	tasksDirName       = "tasks"
	attemptsDirName    = "attempts" // directories that the tasks of one attempt share
	imagesDirName      = "images"   // one file per pulled container image
	imageProbeDirName  = "image-probe"
	portsDirName       = "ports" // port reservations of single-task jobs
	checkpointsDirName = "checkpoints"
	cachesDirName      = "caches"
)

// dataDir is the agent's locked data directory. The identity and key fields are set once the agent
// has joined.
type dataDir struct {
	*datadir.Dir
	id        transport.Identity
	joined    bool
	creds     *transport.Credentials
	gossipKey []byte
	location  nodestatus.DataDirLocation
	fence     *serverconn.GenerationFence
}

// openDataDir locks and reads the data directory, creating it if necessary. It rejects a directory
// that belongs to a server or to a different cluster than cfg.Token.
func openDataDir(cfg Config) (h *dataDir, err error) {
	// Task users must be able to traverse the directory. Secrets are in files of mode 0600 and
	// directories of mode 0700.
	dir, err := datadir.Open(cfg.DataDir, 0o711)
	if err != nil {
		return nil, nodestatus.ExplainDataDirConflict(cfg.DataDir, err)
	}
	defer func() {
		if err != nil {
			_ = dir.Close()
		}
	}()
	h = &dataDir{Dir: dir}
	if cfg.PortableDataDir { // the servers do not compare a location that has no file ID
		h.location.Host, _ = os.Hostname()
	} else if h.location, err = nodestatus.ClaimDataDir(dir, dir.Path(tasksDirName), cfg.Log); err != nil {
		return nil, err
	}
	if h.fence, err = serverconn.OpenGenerationFence(dir, cfg.Log); err != nil {
		return nil, err
	}
	id, err := h.LoadIdentity(pb.MemberRole_MEMBER_ROLE_AGENT)
	if id == nil || err != nil {
		return h, err
	}
	h.id, h.joined = *id, true
	if cfg.Token != "" {
		if token, err := transport.ParseToken(cfg.Token); err == nil && token.ClusterID != h.id.ClusterID {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s belongs to cluster %s, but the token is for cluster %s", h.Path(), h.id.ClusterID, token.ClusterID).
				Hint("to join the other cluster, start the agent with an empty --data-dir")
		}
	}
	if h.creds, err = h.LoadCredentials(h.id); err != nil {
		return nil, err
	}
	if h.gossipKey, err = h.ReadSecret(datadir.GossipKeyFile); err != nil {
		return nil, err
	}
	return h, h.createSubdirs()
}

func (d *dataDir) createSubdirs() error {
	for name, mode := range map[string]fs.FileMode{journalDirName: 0o700, tasksDirName: 0o711, imagesDirName: 0o700, checkpointsDirName: 0o700} {
		if err := os.MkdirAll(d.Path(name), mode); err != nil {
			return datadir.UnusableError(d.Path(), err)
		}
	}
	// A synced file survives a power loss only if the entries of its directories are synced too.
	if err := atomicfile.SyncDir(d.Path()); err != nil {
		return datadir.UnusableError(d.Path(), err)
	}
	datadir.SpreadSubdirs(d.Path(tasksDirName))
	return nil
}

// joinCluster joins the cluster with cfg.Token and saves the new identity.
func (d *dataDir) joinCluster(ctx context.Context, cfg Config) error {
	if cfg.Token == "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "data directory %s does not belong to a cluster yet, and no join token was provided", d.Path()).
			Hint("pass a join token with --token-file; to create a token, run: llmos token create --role agent")
	}
	token, err := transport.ParseToken(cfg.Token)
	if err != nil {
		return err
	}
	// Check first, because joining consumes the token.
	if err := transport.CheckCanListen(cfg.Listen); err != nil {
		return err
	}
	random := make([]byte, 6)
	_, _ = rand.Read(random) // crypto/rand.Read never returns an error
	id, err := d.BeginJoin(transport.Identity{ClusterID: token.ClusterID, Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: "n-" + hex.EncodeToString(random)})
	if err != nil {
		return err
	}
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: cfg.Join, Token: token, Role: id.Role, MemberID: id.MemberID, Hosts: advertise.CertificateHosts(advertise.DetectHost(cfg.Advertise, cfg.Listen, cfg.Join))})
	if err != nil {
		return err
	}
	return d.saveJoinResult(id, joined)
}

// saveJoinResult persists the credentials, keys and server addresses received when joining.
func (d *dataDir) saveJoinResult(id transport.Identity, joined *transport.JoinResult) error {
	if err := d.SaveCredentials(joined.Credentials); err != nil {
		return err
	}
	if err := d.WriteSecret(datadir.GossipKeyFile, joined.GossipKey); err != nil {
		return err
	}
	if err := d.WriteJSON(serversFile, joined.ServerAddrs); err != nil {
		return err
	}
	if err := d.fence.Observe("", joined.Generation); err != nil && !errors.Is(err, serverconn.ErrNewGeneration) {
		return err
	}
	if err := d.CommitIdentity(id); err != nil {
		return err
	}
	d.id, d.creds, d.gossipKey, d.joined = id, joined.Credentials, joined.GossipKey, true
	return d.createSubdirs()
}

// dialServerProtocol connects to a server with the given ALPN protocol.
func (d *dataDir) dialServerProtocol(ctx context.Context, addr, alpn string) (net.Conn, error) {
	return transport.Dial(ctx, addr, alpn, d.creds, pb.MemberRole_MEMBER_ROLE_SERVER)
}

// dialServer returns a gRPC connection to a server.
func (d *dataDir) dialServer(addr string) (*grpc.ClientConn, error) {
	return transport.NewGRPCClient(addr, d.creds, pb.MemberRole_MEMBER_ROLE_SERVER, transport.WithUTF8Repair())
}

// dialSession is like dialServer, but uses fixed flow control windows, which suit a long-lived
// session with little traffic.
func (d *dataDir) dialSession(addr string) (*grpc.ClientConn, error) {
	return transport.NewGRPCClient(addr, d.creds, pb.MemberRole_MEMBER_ROLE_SERVER, transport.WithUTF8Repair(), grpc.WithStaticStreamWindowSize(sessionWindowBytes), grpc.WithStaticConnWindowSize(sessionWindowBytes))
}
