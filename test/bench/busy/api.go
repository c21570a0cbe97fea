package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/server/api"
	"llmos/server/archive"
	"llmos/transport"
)

// apiServer calls the real API handlers and their interceptor on the caller's goroutine.
type apiServer struct {
	cluster   *cluster
	intercept grpc.UnaryServerInterceptor
	methods   map[string]apiMethod // by full name
	// A client waits for a connection before it makes a call. The connection carries no calls.
	listener *bufconn.Listener
	idle     *grpc.Server
}

type apiMethod struct {
	service any
	handler grpc.MethodHandler
}

func newAPIServer(c *cluster) *apiServer {
	b := &backend{cluster: c}
	s := &apiServer{cluster: c, methods: map[string]apiMethod{}, listener: bufconn.Listen(4096), idle: grpc.NewServer()}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	s.intercept, _ = api.Interceptors(b, log)
	api.RegisterServices(s, b, log)
	go func() { _ = s.idle.Serve(s.listener) }() // clients report a failure
	return s
}

func (s *apiServer) close() { s.idle.Stop() }

// RegisterService implements grpc.ServiceRegistrar.
func (s *apiServer) RegisterService(desc *grpc.ServiceDesc, service any) {
	for _, m := range desc.Methods {
		s.methods["/"+desc.ServiceName+"/"+m.MethodName] = apiMethod{service, m.Handler}
	}
}

// newClient returns a client of the given user.
func (s *apiServer) newClient(user string) *client.Client {
	call := func(ctx context.Context, method string, req, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
		return s.call(ctx, user, method, req.(proto.Message), reply.(proto.Message))
	}
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return s.listener.DialContext(ctx) }
	return client.New([]string{serverID}, func(addr string) (*grpc.ClientConn, error) {
		return grpc.NewClient("passthrough:///"+addr,
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(dial), grpc.WithUnaryInterceptor(call))
	})
}

func (s *apiServer) call(ctx context.Context, user, name string, req, reply proto.Message) error {
	method, ok := s.methods[name]
	if !ok {
		return fmt.Errorf("unknown method %s", name)
	}
	data, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	decode := func(m any) error { return proto.Unmarshal(data, m.(proto.Message)) }
	caller := transport.Identity{ClusterID: clusterID, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: user}
	// The client's deadlines would cancel a slow call that the benchmark must measure.
	ctx = peer.NewContext(context.WithoutCancel(ctx), &peer.Peer{AuthInfo: transport.AuthInfo{Peer: caller, Authenticated: true}})
	var resp any
	s.cluster.meter.measure(func() { resp, err = method.handler(method.service, ctx, decode, s.intercept) })
	if err != nil {
		return err
	}
	return s.cluster.transmit(resp.(proto.Message), reply)
}

// backend is the part of api.Backend that the benchmark's calls use. A call that needs another method
// fails with an internal error, and logs the method.
type backend struct {
	api.Backend
	cluster  *cluster
	requests int
}

func (b *backend) Propose(_ context.Context, commands ...*pb.Command) ([]*pb.Result, error) {
	return b.cluster.apply(commands)
}

func (b *backend) NewRequestID() string {
	b.requests++
	return fmt.Sprintf("%032x", b.requests)
}

func (b *backend) ConsistentState(context.Context) (*state.State, error) { return b.LocalState(), nil }

func (b *backend) LocalState() *state.State { return b.cluster.machine.State() }

func (b *backend) StateChanged() <-chan struct{} { return b.cluster.machine.StateChanged() }

func (b *backend) Archive() *archive.Archive { return nil }

func (b *backend) Leader() (id, addr string, isSelf bool) { return serverID, serverID, true }

func (b *backend) ServerID() string { return serverID }

func (b *backend) ClusterID() string { return clusterID }

func (b *backend) Now() time.Time { return b.cluster.Now() }

func (b *backend) Stopping() <-chan struct{} { return nil }

func (b *backend) NodeSample(string) *pb.NodeSample { return nil }

func (b *backend) JobProgress(string) []*pb.Progress { return nil }

func (b *backend) StalledRanks(string) []*pb.Stall { return nil }

func (b *backend) ExplainPending(jobID string) *pb.Explanation {
	return b.cluster.leader.Explain(jobID)
}

func (b *backend) ExpectedEndMS(jobID string) int64 { return b.cluster.leader.ExpectedEnd(jobID) }

func (b *backend) ServiceView(jobID string) *pb.ServiceView {
	return b.cluster.leader.ServiceView(jobID)
}

func (b *backend) QueueViews(context.Context) ([]*pb.QueueView, error) {
	return b.cluster.leader.QueueViews(), nil
}

func (b *backend) ContentHealth() *pb.ContentHealth { return b.cluster.leader.ContentHealth() }

func (b *backend) Servers() []*pb.ServerStatus {
	return []*pb.ServerStatus{{Id: serverID, Voter: true, Leader: true, Reachable: true}}
}

func (b *backend) ClusterStatus(context.Context, bool) *pb.ClusterStatus {
	st := b.LocalState()
	hash := st.Hash()
	return &pb.ClusterStatus{
		ClusterId:  clusterID,
		ServerId:   serverID,
		LeaderId:   serverID,
		StateHash:  hash[:],
		StateIndex: st.Index(),
		Gateways:   b.cluster.leader.GatewayURLs(),
		Servers:    b.Servers(),
	}
}
