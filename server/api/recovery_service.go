package api

import (
	"bufio"
	"context"
	"io"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/backup"
	"llmos/server/keyring"
)

// This file implements RecoveryService, with which administrators back up a cluster and resume a
// restored cluster. It also registers KeyService.
//
// Packages backup, keyring and recovery do the underlying work.

const (
	backupChunkBytes     = 256 << 10 // backup data per message
	maxConcurrentBackups = 2         // per server

	recordBackupTimeout = 5 * time.Second
)

// AdminBackend is the interface through which RecoveryService and KeyService use the server.
type AdminBackend interface {
	ConsistentState(ctx context.Context) (*state.State, error)
	// ServerID returns this server's ID.
	ServerID() string
	// BackupContents returns the contents of a backup of state s.
	BackupContents(s *state.State) (backup.Contents, error)
	keyring.RotationBackend
	// KeyManager returns the manager of this server's keys.
	KeyManager() *keyring.Manager
	// IsNodeConnected reports whether the node has a session with this server as the leader.
	IsNodeConnected(nodeID string) bool
	// AgentConn returns a connection to a node's agent.
	AgentConn(node *pb.Node) (*grpc.ClientConn, error)
}

type recoveryService struct {
	pb.UnimplementedRecoveryServiceServer
	server      AdminBackend
	backupSlots chan struct{}
}

// RegisterAdminServices registers RecoveryService and KeyService with s. The gRPC server must use
// the interceptors returned by Interceptors.
func RegisterAdminServices(s grpc.ServiceRegistrar, server AdminBackend) {
	pb.RegisterRecoveryServiceServer(s, &recoveryService{server: server, backupSlots: make(chan struct{}, maxConcurrentBackups)})
	pb.RegisterKeyServiceServer(s, &keyService{server: server})
}

// Backup streams a backup of the latest state. With req.Stale set, it uses this server's local
// state.
func (s *recoveryService) Backup(req *pb.BackupRequest, stream grpc.ServerStreamingServer[pb.BackupChunk]) error {
	select {
	case s.backupSlots <- struct{}{}:
		defer func() { <-s.backupSlots }()
	default:
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "this server is already sending the maximum of %d concurrent backups", maxConcurrentBackups).Hint("try again in a moment")
	}
	now := s.server.LocalState()
	if !req.GetStale() {
		var err error
		if now, err = s.server.ConsistentState(stream.Context()); err != nil {
			return err
		}
	}
	source, err := s.server.BackupContents(now)
	if err != nil {
		return err
	}
	out := bufio.NewWriterSize(backupChunkWriter{stream}, backupChunkBytes)
	if err := source.Write(backup.NewThrottledWriter(stream.Context(), out)); err != nil {
		return err
	}
	if err := out.Flush(); err != nil || req.GetStale() {
		return err
	}
	s.recordBackupTaken(stream.Context())
	return nil
}

// recordBackupTaken records the time of the latest backup in the cluster state, for monitoring.
// Errors are ignored, because the backup is already complete.
func (s *recoveryService) recordBackupTaken(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, recordBackupTimeout)
	defer cancel()
	_ = s.proposeClusterChange(ctx, &pb.ChangeCluster{Saved: true})
}

// backupChunkWriter is an io.Writer that sends data on a Backup stream.
type backupChunkWriter struct {
	stream grpc.ServerStreamingServer[pb.BackupChunk]
}

var _ io.Writer = backupChunkWriter{}

// Write sends b in messages of at most backupChunkBytes.
func (c backupChunkWriter) Write(b []byte) (n int, err error) {
	for n < len(b) {
		data := b[n:min(len(b), n+backupChunkBytes)]
		if err := c.stream.Send(&pb.BackupChunk{Data: data}); err != nil {
			return n, err
		}
		n += len(data)
	}
	return n, nil
}

// GetRecoveryKey returns the recovery key, which decrypts the cluster keys stored in backups. With
// req.Renew set, it first switches to a new recovery key.
func (s *recoveryService) GetRecoveryKey(ctx context.Context, req *pb.GetRecoveryKeyRequest) (*pb.RecoveryKey, error) {
	now, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	number := now.Cluster().GetRecoveryKey()
	if req.GetRenew() {
		number++
		if err := s.proposeClusterChange(ctx, &pb.ChangeCluster{RecoveryKey: number}); err != nil {
			return nil, err
		}
	}
	source, err := s.server.BackupContents(now)
	if err != nil {
		return nil, err
	}
	key, err := backup.DeriveRecoveryKey(source.Keys.TaskSecret, number)
	return &pb.RecoveryKey{Key: key, Number: number}, err
}

func (s *recoveryService) proposeClusterChange(ctx context.Context, c *pb.ChangeCluster) error {
	caller, _ := CallerFromContext(ctx)
	c.User = caller.MemberID
	cmd := &pb.Command{Op: &pb.Command_ChangeCluster{ChangeCluster: c}}
	auth.SetCommandCaller(ctx, cmd, caller, s.server)
	results, err := s.server.Propose(ctx, cmd)
	if err != nil {
		return err
	}
	return fault.Of(results[0].GetFault())
}
