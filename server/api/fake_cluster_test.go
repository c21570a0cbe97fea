package api

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
	"llmos/server/auth"
	"llmos/server/gateway/routes"
	"llmos/server/keyring"
	"llmos/server/serving"
	"llmos/transport"
)

const (
	testCluster = "c-0123456789ab"
	testTimeout = time.Minute // timeout for every wait in a test
	roleServer  = pb.MemberRole_MEMBER_ROLE_SERVER
	roleAgent   = pb.MemberRole_MEMBER_ROLE_AGENT
	roleUser    = pb.MemberRole_MEMBER_ROLE_USER
)

// fakeCluster is an in-process test cluster. Its servers use real certificates and loopback ports.
// They share one real state machine and a fake Raft layer, whose behavior a test can override with
// script.
type fakeCluster struct {
	t   *testing.T
	ca  *keyring.CA
	log *slog.Logger

	mu       sync.Mutex
	f        *fsm.FSM
	archive  *archive.Archive // if nil, jobs that leave the state are discarded
	index    uint64
	leader   string
	servers  map[string]*fakeBackend
	propose  func(ctx context.Context, apply func() []*pb.Result) ([]*pb.Result, error) // if nil, proposals are applied normally
	reason   string                                                                     // the pending reason that Explain returns
	progress []*pb.Progress
	ahead    time.Duration                              // offset of the servers' clock from real time
	plan     func(spec *pb.JobSpec) *pb.PlanJobResponse // if nil, a planned job is reported as pending
}

// fakeBackend is one server of the fake cluster. It implements Backend.
type fakeBackend struct {
	departures departures

	r     *fakeCluster
	id    string
	addr  string
	creds *transport.Credentials
	gate  *authInterceptor
	grpc  *transport.GRPCServer
	// thinks, if set, is the ID of the server that this server considers the leader.
	thinks string
	panics bool
	behind atomic.Pointer[state.State] // if set, the stale state that this server sees
	hang   chan<- struct{}             // if set, each read signals this channel and then blocks
	stop   chan struct{}               // closed when the server starts to shut down
}

func newFakeCluster(t *testing.T) *fakeCluster {
	authority, err := keyring.NewCA(testCluster, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r := &fakeCluster{t: t, ca: authority, log: slog.New(slog.NewTextHandler(io.Discard, nil)), f: fsm.New(), servers: make(map[string]*fakeBackend)}
	r.mustApply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{
		ClusterId: testCluster, Name: "test", StateVersion: fsm.StateVersion,
	}}}})
	return r
}

// issueCredentials issues a certificate for a cluster member.
func (r *fakeCluster) issueCredentials(role pb.MemberRole, id string) *transport.Credentials {
	r.t.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		r.t.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		r.t.Fatal(err)
	}
	cert, err := r.ca.IssueCertificate(csr, transport.Identity{ClusterID: testCluster, Role: role, MemberID: id}, nil, time.Hour, time.Now())
	if err != nil {
		r.t.Fatal(err)
	}
	creds, err := transport.NewCredentials(cert, key, r.ca.CertificateDER())
	if err != nil {
		r.t.Fatal(err)
	}
	return creds
}

// startServer starts a server with the given ID. The first server of a fake cluster becomes the
// leader.
func (r *fakeCluster) startServer(id string) *fakeBackend {
	r.t.Helper()
	b := &fakeBackend{r: r, id: id, stop: make(chan struct{}), creds: r.issueCredentials(roleServer, id)}
	port, err := transport.Listen("127.0.0.1:0", b.creds, r.log)
	if err != nil {
		r.t.Fatal(err)
	}
	b.addr = port.Addr().String()
	b.gate = newAuthInterceptor(b, r.log)
	b.gate.leaderTimeout, b.gate.onUnregisteredUser = 500*time.Millisecond, nil
	b.grpc = transport.NewGRPCServer(grpc.ChainUnaryInterceptor(b.gate.interceptUnary, b.departures.interceptUnary),
		grpc.ChainStreamInterceptor(b.gate.interceptStream, b.departures.interceptStream))
	registerServices(b.grpc, &clusterService{b: b, log: r.log, whatIfTimeout: testTimeout})
	pb.RegisterSessionServiceServer(b.grpc, pb.UnimplementedSessionServiceServer{})
	pb.RegisterRecoveryServiceServer(b.grpc, pb.UnimplementedRecoveryServiceServer{})
	pb.RegisterAuditServiceServer(b.grpc, pb.UnimplementedAuditServiceServer{})
	pb.RegisterProfileServiceServer(b.grpc, pb.UnimplementedProfileServiceServer{})
	pb.RegisterKeyServiceServer(b.grpc, pb.UnimplementedKeyServiceServer{})
	pb.RegisterSecretServiceServer(b.grpc, pb.UnimplementedSecretServiceServer{})
	pb.RegisterNotifyServiceServer(b.grpc, pb.UnimplementedNotifyServiceServer{})
	pb.RegisterSecretKeeperServer(b.grpc, pb.UnimplementedSecretKeeperServer{})
	pb.RegisterAgentServiceServer(b.grpc, pb.UnimplementedAgentServiceServer{})
	go b.grpc.Serve(port.Listener(transport.ProtoGRPC))
	go port.Serve()
	r.t.Cleanup(func() { b.grpc.Stop(); port.Close() })
	r.mu.Lock()
	r.servers[id] = b
	if r.leader == "" {
		r.leader = id
	}
	r.mu.Unlock()
	return b
}

func (r *fakeCluster) setLeader(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.leader = id
}

// dialAs connects to a server as the given member. With the role UNSPECIFIED, the connection has no
// client certificate.
func (r *fakeCluster) dialAs(to *fakeBackend, role pb.MemberRole, id string) *grpc.ClientConn {
	r.t.Helper()
	var conn *grpc.ClientConn
	var err error
	if role == pb.MemberRole_MEMBER_ROLE_UNSPECIFIED {
		conn, err = dialAnonymous(to.addr)
	} else {
		conn, err = transport.NewGRPCClient(to.addr, r.issueCredentials(role, id), roleServer)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { conn.Close() })
	return conn
}

// newClient returns a client that connects to the given servers as user.
func (r *fakeCluster) newClient(user string, servers ...*fakeBackend) *client.Client {
	creds := r.issueCredentials(roleUser, user)
	var addrs []string
	for _, s := range servers {
		addrs = append(addrs, s.addr)
	}
	c := client.New(addrs, func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, roleServer)
	})
	r.t.Cleanup(func() { c.Close() })
	return c
}

// applyCommands commits commands directly to the state machine, bypassing any script.
func (r *fakeCluster) applyCommands(cmds ...*pb.Command) []*pb.Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index++
	return r.f.Apply(r.index, &pb.Entry{TimeMs: time.Now().UnixMilli(), Proposer: r.leader, Commands: cmds})
}

func (r *fakeCluster) mustApply(cmds ...*pb.Command) {
	r.t.Helper()
	for _, res := range r.applyCommands(cmds...) {
		if res.Fault != nil {
			r.t.Fatalf("the state machine rejected a setup command: %v", res.Fault)
		}
		for _, g := range res.Gangs {
			if g.Fault != nil {
				r.t.Fatalf("the state machine rejected a gang placement: %v", g.Fault)
			}
		}
	}
}

// setClockOffset sets the servers' clock ahead of real time by the given duration.
func (r *fakeCluster) setClockOffset(by time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ahead = by
}

func (r *fakeCluster) overridePropose(propose func(ctx context.Context, apply func() []*pb.Result) ([]*pb.Result, error)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.propose = propose
}

func (b *fakeBackend) Propose(ctx context.Context, cmds ...*pb.Command) ([]*pb.Result, error) {
	if _, addr, isSelf := b.Leader(); !isSelf {
		return nil, notLeaderError(b.id, addr)
	}
	b.r.mu.Lock()
	script := b.r.propose
	b.r.mu.Unlock()
	apply := func() []*pb.Result { return b.r.applyCommands(cmds...) }
	if script != nil {
		return script(ctx, apply)
	}
	return apply(), nil
}

func (b *fakeBackend) Routes(st *state.State) *pb.ServiceRoutes { return routes.FromState(st, nil) }

func (b *fakeBackend) ConsistentState(ctx context.Context) (*state.State, error) {
	if b.hang != nil {
		b.hang <- struct{}{}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if b.panics {
		panic("scripted")
	}
	if _, addr, isSelf := b.Leader(); !isSelf {
		return nil, notLeaderError(b.id, addr)
	}
	return b.LocalState(), nil
}

func (b *fakeBackend) Leader() (id, addr string, isSelf bool) {
	b.r.mu.Lock()
	defer b.r.mu.Unlock()
	id = b.r.leader
	if b.thinks != "" {
		id = b.thinks
	}
	if s := b.r.servers[id]; s != nil {
		addr = s.addr
	}
	return id, addr, id == b.id
}

func (b *fakeBackend) LeaderConn(context.Context) (*grpc.ClientConn, error) {
	_, addr, _ := b.Leader()
	conn, err := transport.NewGRPCClient(addr, b.creds, roleServer)
	if err == nil {
		b.r.t.Cleanup(func() { conn.Close() })
	}
	return conn, err
}

func (b *fakeBackend) AgentConn(n *pb.Node) (*grpc.ClientConn, error) {
	conn, err := transport.NewGRPCClient(n.GetAddr(), b.creds, roleAgent)
	if err == nil {
		b.r.t.Cleanup(func() { conn.Close() })
	}
	return conn, err
}

func (b *fakeBackend) ExplainPending(string) *pb.Explanation {
	b.r.mu.Lock()
	defer b.r.mu.Unlock()
	if b.r.reason == "" {
		return nil
	}
	return &pb.Explanation{Reason: b.r.reason, Remedy: "wait", ExpectedStartMs: 1234}
}

func (b *fakeBackend) ExpectedEndMS(string) int64 { return 5678 }

func (b *fakeBackend) CheckPoolCommand(string) error { return nil }

func (b *fakeBackend) ExplainDryRunWithPools(_ context.Context, _ *pb.JobSpec, _ string, x *pb.Explanation) (*pb.Explanation, error) {
	return x, nil
}

func (b *fakeBackend) DryRunJob(_ context.Context, spec *pb.JobSpec, user, _ string) (*pb.PlanJobResponse, error) {
	b.r.mu.Lock()
	defer b.r.mu.Unlock()
	if b.r.plan != nil {
		return b.r.plan(spec), nil
	}
	return &pb.PlanJobResponse{Explanation: &pb.Explanation{Reason: "planned " + spec.GetName() + " for " + user}}, nil
}

func (b *fakeBackend) QueueViews(context.Context) ([]*pb.QueueView, error) {
	var out []*pb.QueueView
	for q := range b.LocalState().Queues() {
		out = append(out, &pb.QueueView{Queue: q, Share: 0.5})
	}
	return out, nil
}

func (b *fakeBackend) ActiveTransfers(context.Context) ([]*pb.TransferView, error) {
	return []*pb.TransferView{{NodeId: b.id}}, nil
}

func (b *fakeBackend) RequestStepImage(context.Context, string, string) (*pb.StepImageResponse, error) {
	return &pb.StepImageResponse{}, nil
}

func (b *fakeBackend) ForecastDemand(_ context.Context, jobID string, horizonMS int64) (*pb.Forecast, error) {
	return &pb.Forecast{JobId: fmt.Sprint(jobID, " for ", horizonMS)}, nil
}

func (b *fakeBackend) ServiceView(jobID string) *pb.ServiceView {
	return &pb.ServiceView{Next: "of " + jobID}
}

func (b *fakeBackend) ReportTraffic(_ context.Context, req *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error) {
	return &pb.ReportTrafficResponse{Gateways: int32(len(req.GatewayId))}, nil
}

func (b *fakeBackend) ContentHealth() *pb.ContentHealth {
	return state.NewContentIndex(b.LocalState()).Health()
}

func (b *fakeBackend) StalledRanks(string) []*pb.Stall { return nil }

func (b *fakeBackend) JobProgress(string) []*pb.Progress {
	b.r.mu.Lock()
	defer b.r.mu.Unlock()
	return b.r.progress
}

func (b *fakeBackend) NodeSample(id string) *pb.NodeSample {
	return &pb.NodeSample{TimeMs: 7, DiskFreeBytes: int64(len(id))}
}

func (b *fakeBackend) FinishUpgrade(_ context.Context, user string) (*pb.Upgrade, error) {
	return &pb.Upgrade{StateVersion: fsm.StateVersion, WaitsFor: user}, nil
}

func (b *fakeBackend) HoldUpgrade(_ context.Context, release, local bool) (*pb.Upgrade, error) {
	return &pb.Upgrade{Held: !release, WaitsFor: map[bool]string{true: b.id}[local]}, nil
}

func (b *fakeBackend) RemoveServer(_ context.Context, req *pb.RemoveServerRequest) (*pb.RemoveServerResponse, error) {
	return &pb.RemoveServerResponse{ServerId: req.Server, WaitsFor: map[bool]string{true: b.id}[req.Local]}, nil
}

func (b *fakeBackend) Servers() []*pb.ServerStatus { return nil }

func (b *fakeBackend) ServerHosts(context.Context) []string { return nil }

func (b *fakeBackend) ClusterStatus(context.Context, bool) *pb.ClusterStatus {
	id, addr, _ := b.Leader()
	hash := b.LocalState().Hash()
	status := &pb.ClusterStatus{LeaderId: id, LeaderAddr: addr, ServerId: b.id, Name: "test", StateHash: hash[:], StateIndex: b.LocalState().Index()}
	for _, s := range b.r.servers {
		status.Servers = append(status.Servers, &pb.ServerStatus{Id: s.id, Addr: s.addr, Voter: true})
	}
	return status
}

func (b *fakeBackend) NewJoinToken(role pb.MemberRole, ttl time.Duration) (string, *pb.JoinToken, error) {
	token, record, err := b.r.ca.NewJoinToken(role, ttl, time.Now())
	return token.String(), record, err
}

func (b *fakeBackend) NewJoinResponse(role pb.MemberRole) *pb.JoinResponse {
	m := &pb.JoinResponse{CaCertificateDer: b.r.ca.CertificateDER(), GossipKey: make([]byte, 32), ServerAddrs: []string{b.addr}}
	if role == roleServer {
		m.CaKeyDer, m.TaskSecret = []byte("ca key"), []byte("task secret")
	}
	return m
}

func (b *fakeBackend) IssueGatewayCertificate(context.Context, *pb.IssueGatewayCertificateRequest) (*pb.RenewResponse, error) {
	return &pb.RenewResponse{}, nil
}

func (b *fakeBackend) IssueCertificate(csr []byte, id transport.Identity, hosts []string) (*pb.RenewResponse, error) {
	der, err := b.r.ca.IssueCertificate(csr, id, hosts, time.Hour, time.Now())
	return &pb.RenewResponse{CertificateDer: der}, err
}

func (b *fakeBackend) LocalState() *state.State {
	if old := b.behind.Load(); old != nil {
		return old
	}
	return b.r.f.State()
}

// StateChanged returns a channel that signals the next state change. The call also makes a lagging
// server catch up, because its caller is waiting for newer state.
func (b *fakeBackend) StateChanged() <-chan struct{} {
	b.behind.Store(nil)
	return b.r.f.StateChanged()
}

func (b *fakeBackend) Archive() *archive.Archive { return b.r.archive }
func (b *fakeBackend) Stopping() <-chan struct{} { return b.stop }

func (b *fakeBackend) ServerID() string  { return b.id }
func (b *fakeBackend) ClusterID() string { return testCluster }
func (b *fakeBackend) Now() time.Time {
	b.r.mu.Lock()
	defer b.r.mu.Unlock()
	return time.Now().Add(b.r.ahead)
}
func (b *fakeBackend) NewRequestID() string {
	b.r.mu.Lock()
	defer b.r.mu.Unlock()
	return fmt.Sprintf("made-%d", b.r.index)
}

// serverAuthContext returns a context that is authenticated as this server, so that a test can call
// a handler without the interceptor.
func (b *fakeBackend) serverAuthContext(ctx context.Context) context.Context {
	principal, err := b.gate.authorizer.Authenticate(transport.Identity{ClusterID: testCluster, Role: roleServer, MemberID: b.id}, nil)
	if err != nil {
		b.r.t.Error(err)
	}
	return auth.NewContext(ctx, principal)
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func newErrorOfKind(kind pb.ErrorKind) *fault.Error {
	return fault.New(kind, "scripted %v", kind).Hint("a hint").At("a.field", 3)
}

// checkErrorKind fails the test unless err has the given error kind.
func checkErrorKind(t *testing.T, action string, err error, kind pb.ErrorKind) {
	t.Helper()
	if fault.Kind(err) != kind {
		t.Errorf("%s: the RPC returned %v, want an error of kind %v", action, err, kind)
	}
}

func (*fakeBackend) DryRunReservation(context.Context, *pb.Reservation) (*pb.PlanReservationResponse, error) {
	return &pb.PlanReservationResponse{}, nil
}

func (*fakeBackend) ForecastUpdate(context.Context, string, *pb.JobSpec, uint64) (*serving.Shortfall, error) {
	return nil, nil
}

func (*fakeBackend) ForecastDrain(context.Context, *pb.DrainNode) ([]string, error) { return nil, nil }
