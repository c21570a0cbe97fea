package api

import (
	"context"
	"log/slog"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
	"llmos/transport"
)

// Backend is the interface through which the handlers use the server. All methods are safe for
// concurrent use. Errors are of type *fault.Error.
type Backend interface {
	// Propose replicates cmds as one Raft entry and returns one result per command, in order. It
	// works only on the leader. After NOT_LEADER or UNAVAILABLE, nothing was applied. After
	// UNKNOWN, the commands may have been applied. The caller must check each result for a fault.
	Propose(ctx context.Context, cmds ...*pb.Command) ([]*pb.Result, error)
	// ConsistentState returns a state that includes every write acknowledged before the call. It
	// works only on the leader.
	ConsistentState(ctx context.Context) (*state.State, error)
	// LocalState returns this server's state, which may be stale.
	LocalState() *state.State
	// StateChanged returns a channel that is closed when LocalState has a newer state.
	StateChanged() <-chan struct{}
	// Archive returns this server's archive of jobs that were removed from the state, or nil if
	// there is no archive.
	Archive() *archive.Archive
	// Leader returns this server's view of the leader, or empty strings if there is no leader.
	// isSelf is true only once this server is ready to serve as the leader.
	Leader() (id, addr string, isSelf bool)
	// LeaderConn returns a connection to the leader, authenticated with this server's certificate.
	// The backend owns the connection.
	LeaderConn(ctx context.Context) (*grpc.ClientConn, error)
	// AgentConn returns a connection to the agent of node n. The backend owns the connection.
	AgentConn(n *pb.Node) (*grpc.ClientConn, error)
	controllerQueries
	// JobProgress returns the latest progress report of each of the job's tasks, ordered by rank.
	// It works only on the leader.
	JobProgress(jobID string) []*pb.Progress
	// StalledRanks returns the ranks of a running job that are making no progress. It works only on
	// the leader.
	StalledRanks(jobID string) []*pb.Stall
	// Routes returns the gateways' routes for st.
	Routes(st *state.State) *pb.ServiceRoutes
	// ReportTraffic records a gateway's traffic report. It works only on the leader.
	ReportTraffic(ctx context.Context, req *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error)
	// NodeSample returns the latest sample of a node's free resources, or nil if no sample has
	// arrived. It works only on the leader.
	NodeSample(nodeID string) *pb.NodeSample
	// ClusterStatus returns the cluster status without the node, device and job counts: server
	// reachability, Raft status, the state hash and the results of the invariant check. The result
	// is never nil, and the caller may modify it. With local set, no other server is contacted.
	ClusterStatus(ctx context.Context, local bool) *pb.ClusterStatus
	// Servers returns the servers as in ClusterStatus. Only the leader has the hosts of other servers.
	Servers() []*pb.ServerStatus
	// ServerHosts returns the names and IP addresses of the hosts of all servers.
	ServerHosts(ctx context.Context) []string
	// FinishUpgrade raises the state version to the highest version that every server supports. It
	// works only on the leader.
	FinishUpgrade(ctx context.Context, user string) (*pb.Upgrade, error)
	// HoldUpgrade pins the state version, or removes the pin if release is set. With local set,
	// only this server is affected.
	HoldUpgrade(ctx context.Context, release, local bool) (*pb.Upgrade, error)
	// RemoveServer permanently removes a server from the cluster. With req.Local set, only this
	// server records the removal.
	RemoveServer(ctx context.Context, req *pb.RemoveServerRequest) (*pb.RemoveServerResponse, error)
	// Stopping returns a channel that is closed when this server starts to shut down. Calls that
	// are waiting should then return. Calls in progress get a short grace period.
	Stopping() <-chan struct{}
	// ServerID returns this server's ID.
	ServerID() string
	// ClusterID returns the cluster's ID.
	ClusterID() string
	// NewRequestID returns a random request ID.
	NewRequestID() string
	// Now returns the wall-clock time.
	Now() time.Time
	// IssueCertificate signs csr with the cluster's CA and returns a certificate for id.
	IssueCertificate(csr []byte, id transport.Identity, hosts []string) (*pb.RenewResponse, error)
	// IssueGatewayCertificate signs a gateway's TLS certificate with each trusted CA.
	IssueGatewayCertificate(context.Context, *pb.IssueGatewayCertificateRequest) (*pb.RenewResponse, error)
	// NewJoinToken creates a join token. It returns the string that is shown once to the user and
	// the record to replicate.
	NewJoinToken(role pb.MemberRole, ttl time.Duration) (shown string, record *pb.JoinToken, err error)
	// CheckPoolCommand returns an error if this server cannot run a program for a node pool.
	CheckPoolCommand(program string) error
	// NewJoinResponse returns the join response for a new member with the given role, without the
	// member's certificate.
	NewJoinResponse(role pb.MemberRole) *pb.JoinResponse
}

// RegisterServices registers ClusterService, JoinService, AccessService, LoginService and
// TaskService with s. The gRPC server must use the interceptors returned by Interceptors.
func RegisterServices(s grpc.ServiceRegistrar, b Backend, log *slog.Logger) {
	registerServices(s, &clusterService{b: b, log: log})
}

// registerServices registers cluster and the other services that share the same backend.
func registerServices(s grpc.ServiceRegistrar, cluster *clusterService) {
	b, log := cluster.b, cluster.log
	pb.RegisterClusterServiceServer(s, cluster)
	pb.RegisterJoinServiceServer(s, &joinService{b: b, log: log})
	pb.RegisterAccessServiceServer(s, &accessService{b: b, log: log})
	pb.RegisterTaskServiceServer(s, &taskService{b: b, jobs: cluster})
	pb.RegisterLoginServiceServer(s, &loginService{b: b, log: log, slots: make(chan struct{}, maxConcurrentLogins)})
}

// Interceptors returns the interceptors for every gRPC service on the server's port. The
// interceptors convert panics to INTERNAL errors, authorize the caller according to methodPolicies,
// and forward calls that need the leader.
func Interceptors(b Backend, log *slog.Logger) (grpc.UnaryServerInterceptor, grpc.StreamServerInterceptor) {
	g := newAuthInterceptor(b, log)
	return g.interceptUnary, g.interceptStream
}
