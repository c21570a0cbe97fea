package agentsessions

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

// This file makes the leader call nodes that have not connected. After a restore, all servers may
// have new addresses, which agents could not discover otherwise. The responses also let a leader
// detect that a newer generation has superseded its own.

const (
	firstAnnounceDelay             = 2 * time.Second  // gives agents time to find the leader themselves
	announceInterval               = 10 * time.Second // between calls to a node that stays disconnected
	maxConcurrentAnnounces         = 32
	announceTimeout                = 3 * time.Second
	generationQueryTimeout         = 20 * time.Second // for all nodes together; an operator is waiting
	maxConcurrentGenerationQueries = 512
)

// LeaderAnnouncer sends the leader's address to disconnected agents.
type LeaderAnnouncer struct {
	// Disconnected returns the nodes without a session.
	Disconnected func() []*pb.Node
	// IsConnected reports whether a node has connected in the meantime. It may be nil.
	IsConnected func(id string) bool
	// ReverseConn returns the reverse connection opened by a node's agent, or nil if there is none.
	// The field itself may be nil.
	ReverseConn func(id string) *grpc.ClientConn
	// Creds are the leader's credentials.
	Creds *transport.Credentials
	// Request is sent to each agent and contains the leader's address.
	Request *pb.SummonRequest
	// OnResponse is called with each agent's response.
	OnResponse func(*pb.Node, *pb.SummonResponse)
}

// Run calls disconnected agents until ctx is done. Run makes no calls while the number of
// disconnected agents is falling. Ten thousand agents take several seconds to reconnect after a
// leader change, and calling them would double the leader's load.
func (a LeaderAnnouncer) Run(ctx context.Context) {
	for wait, before := firstAnnounceDelay, len(a.Disconnected()); ; {
		if ctxtime.Sleep(ctx, wait) != nil {
			return
		}
		if unreachable := len(a.Disconnected()); unreachable < before {
			wait, before = firstAnnounceDelay, unreachable
			continue
		}
		a.announceToAll(ctx, maxConcurrentAnnounces)
		wait, before = announceInterval, len(a.Disconnected())
	}
}

// announceToAll calls each disconnected node once.
func (a LeaderAnnouncer) announceToAll(ctx context.Context, concurrency int) {
	var calls sync.WaitGroup
	defer calls.Wait()
	slots := make(chan struct{}, concurrency)
	for _, n := range a.Disconnected() {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		calls.Go(func() {
			defer func() { <-slots }()
			a.announceTo(ctx, n)
		})
	}
}

// QueryGenerations calls each node once and passes the generation that the node follows to report.
// Calls of report can be concurrent.
func QueryGenerations(ctx context.Context, nodes []*pb.Node, creds *transport.Credentials, report func(compat.Generation)) {
	ctx, cancel := context.WithTimeout(ctx, generationQueryTimeout)
	defer cancel()
	announcer := LeaderAnnouncer{Disconnected: func() []*pb.Node { return nodes }, Creds: creds,
		Request: &pb.SummonRequest{GenerationTag: "which"}, // matches no cluster, so no agent follows the request
		OnResponse: func(_ *pb.Node, r *pb.SummonResponse) {
			report(compat.NewGeneration(r.GetGeneration(), r.GetGenerationTag()))
		}}
	announcer.announceToAll(ctx, maxConcurrentGenerationQueries)
}

// QueryHighestGeneration returns the highest generation number that any of the nodes has seen, or 0
// if no agent responds.
func QueryHighestGeneration(ctx context.Context, nodes []*pb.Node, creds *transport.Credentials) uint64 {
	var highest atomic.Uint64
	QueryGenerations(ctx, nodes, creds, func(g compat.Generation) {
		for now := highest.Load(); g.Number > now && !highest.CompareAndSwap(now, g.Number); now = highest.Load() {
		}
	})
	return highest.Load()
}

func (a LeaderAnnouncer) announceTo(ctx context.Context, n *pb.Node) {
	if a.IsConnected != nil && a.IsConnected(n.GetId()) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	var conn *grpc.ClientConn
	if a.ReverseConn != nil {
		conn = a.ReverseConn(n.GetId())
	}
	if conn == nil {
		own, err := transport.NewGRPCClient(n.GetAddr(), a.Creds, pb.MemberRole_MEMBER_ROLE_AGENT)
		if err != nil {
			return
		}
		defer own.Close() // otherwise gRPC keeps redialing a host that is down
		conn = own
	}
	if resp, err := pb.NewAgentServiceClient(conn).Summon(ctx, a.Request); err == nil {
		a.OnResponse(n, resp)
	}
}
