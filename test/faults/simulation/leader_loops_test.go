//go:build !race

package simulation

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/follower"
	"llmos/server/notifier"
	"llmos/server/pools"
	"llmos/server/scheduler"
	"llmos/server/uploader"
)

// leaderLoops runs the real follower, uploader, notifier and pool manager in their own goroutines. Those
// goroutines only read the state. The simulation's goroutine serves their other calls one at a time, in
// an order that does not depend on the Go scheduler.
type leaderLoops struct {
	c      *cluster
	ctx    context.Context
	cancel context.CancelFunc
	pools  *pools.Manager

	mu    sync.Mutex
	calls []*loopCall
}

type loopCall struct {
	key   string // orders the calls
	delay time.Duration
	run   func() error
	done  chan error
}

var errUnreachable = errors.New("the peer is unreachable")

func startLeaderLoops(c *cluster) *leaderLoops {
	l := &leaderLoops{c: c}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	log := slog.New(slog.DiscardHandler)
	agent := func(n *pb.Node) (pb.AgentServiceClient, error) { return agentClient{loops: l, nodeID: n.Id}, nil }
	go follower.Run(l.ctx, follower.Cluster{State: c.State, Now: time.Now, Agent: agent, Propose: l.propose, Log: log, ScanInterval: 2 * TickInterval})
	consistentState := func(ctx context.Context) (*state.State, error) { return c.State(), ctx.Err() }
	go uploader.Run(l.ctx, uploader.Cluster{State: c.State, ConsistentState: consistentState, Agent: agent, Propose: l.propose, Log: log})
	go notifier.Run(l.ctx, notifier.Cluster{State: c.State, Now: time.Now, Propose: l.propose, Log: log, Send: l.sendNotification, Authorizer: auth.NewAuthorizer(l),
		JobHider: func(*auth.Principal) *auth.JobHider { return nil }, RankArray: func(string) *pb.ListRunsResponse { return nil }})
	l.pools = pools.NewManager(pools.Cluster{State: c.State, Now: time.Now, Propose: l.propose, Log: log, Snapshot: l.poolSnapshot, NewJoinToken: l.newJoinToken,
		Servers: func() []*pb.ServerStatus { return nil }, ServerAddrs: func() []string { return nil }, RunCommand: l.runPoolCommand,
		ScanInterval: 2 * time.Second})
	go l.pools.Run(l.ctx)
	synctest.Wait()
	return l
}

func (l *leaderLoops) LocalState() *state.State               { return l.c.State() }
func (l *leaderLoops) Now() time.Time                         { return time.Now() }
func (l *leaderLoops) Leader() (id, addr string, isSelf bool) { return "s-1", "", true }

func (l *leaderLoops) stop() {
	if l != nil {
		l.cancel()
		synctest.Wait()
	}
}

// call runs a function on the simulation's goroutine, after about the given delay.
func (l *leaderLoops) call(key string, delay time.Duration, run func() error) error {
	call := &loopCall{key: key, delay: delay, run: run, done: make(chan error, 1)}
	l.mu.Lock()
	l.calls = append(l.calls, call)
	l.mu.Unlock()
	select {
	case err := <-call.done:
		return err
	case <-l.ctx.Done():
		return l.ctx.Err()
	}
}

func (l *leaderLoops) serveCalls() {
	if l == nil {
		return
	}
	calls := l.calls // all other goroutines are blocked
	l.calls = nil
	slices.SortFunc(calls, func(a, b *loopCall) int { return cmp.Compare(a.key, b.key) })
	for _, call := range calls {
		if !l.c.HappensAboutEvery(call.delay) {
			l.calls = append(l.calls, call)
			continue
		}
		call.done <- call.run()
		synctest.Wait()
	}
}

// failsNow reports whether a call to an outside system fails.
func (l *leaderLoops) failsNow() bool { return l.c.Now() < faultsUntil && l.c.OneIn(6) }

func (l *leaderLoops) propose(_ context.Context, commands ...*pb.Command) (results []*pb.Result, err error) {
	key, _ := proto.MarshalOptions{Deterministic: true}.Marshal(commands[0])
	err = l.call(string(key), 2*TickInterval, func() error {
		before := l.c.State()
		results = l.c.CommitAll(commands...)
		l.c.shutDownReleasedHosts(before, commands, results)
		if l.c.Now() < faultsUntil && l.c.OneIn(40) {
			return errors.New("the outcome is unknown")
		}
		return nil
	})
	return results, err
}

func (l *leaderLoops) sendNotification(_ context.Context, d *pb.Destination, m notifier.Message) error {
	return l.call("notify "+d.User, 2*TickInterval, func() error {
		if l.failsNow() {
			return errUnreachable
		}
		l.c.promises.recordDelivery(d.User, m.Data.Job.ID, m.Timestamp)
		return nil
	})
}

func (l *leaderLoops) poolSnapshot() (st *state.State, snapshot scheduler.Snapshot, policy scheduler.Policy) {
	_ = l.call("snapshot", TickInterval, func() error { // the state stays nil if the term ends
		st, snapshot, policy = l.c.Leader.PoolSnapshot()
		return nil
	})
	return st, snapshot, policy
}

func (l *leaderLoops) newJoinToken(role pb.MemberRole, ttl time.Duration) (string, *pb.JoinToken, error) {
	id := "t-" + strings.ToLower(rand.Text()[:12])
	return id, &pb.JoinToken{Id: id, Role: role, SecretSha256: anyDigest, ExpiresMs: time.Now().Add(ttl).UnixMilli()}, nil
}

func (l *leaderLoops) runPoolCommand(command []string, host, token string) error {
	return l.call("cloud "+host, 5*time.Second, func() error {
		if l.failsNow() || l.c.cloud.isDown(command[1]) {
			return errUnreachable
		}
		l.c.cloud.run(command, host, token)
		if l.failsNow() {
			return errors.New("the response was lost")
		}
		return nil
	})
}

// agentClient has the calls that the leader's loops make to an agent.
type agentClient struct {
	pb.AgentServiceClient
	loops  *leaderLoops
	nodeID string
}

func (a agentClient) call(key string, run func(*node) error) error {
	return a.loops.call(key+a.nodeID, time.Second, func() error {
		n := a.loops.c.nodeByID(a.nodeID)
		if !n.isReachable() {
			return errUnreachable
		}
		return run(n)
	})
}

func (a agentClient) ExtractWeights(ctx context.Context, req *pb.ExtractWeightsRequest, _ ...grpc.CallOption) (*pb.ExtractWeightsResponse, error) {
	resp := &pb.ExtractWeightsResponse{}
	service, _ := pprof.Label(ctx, "service")
	return resp, a.call("extract "+service, func(n *node) error {
		if req.Stored == nil && !n.store.has(req.ManifestSha256) {
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the node lacks the checkpoint")
		}
		model := n.c.labels[string(req.ManifestSha256)]
		model.isCheckpoint = false
		resp.Content = &pb.ArtifactVersion{ManifestSha256: n.store.addUnreported(model), ContentName: "weights", SizeBytes: 1, Files: 1}
		return nil
	})
}

func (a agentClient) UploadPart(_ context.Context, req *pb.UploadPartRequest, _ ...grpc.CallOption) (*pb.UploadPartResponse, error) {
	v := req.Version
	return nil, a.call(fmt.Sprint("upload ", v.JobId, v.Artifact, v.Number), func(n *node) error {
		if !n.store.has(v.Parts[0].ManifestSha256) {
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the node lacks the content")
		}
		return nil
	})
}

func (a agentClient) CommitUpload(_ context.Context, req *pb.CommitUploadRequest, _ ...grpc.CallOption) (*pb.CommitUploadResponse, error) {
	v := req.Version
	return nil, a.call(fmt.Sprint("commit ", v.JobId, v.Artifact, v.Number), func(*node) error {
		if a.loops.failsNow() {
			return errUnreachable
		}
		return nil
	})
}

// ListManaged describes a store that has exactly the copies that the state lists.
func (a agentClient) ListManaged(_ context.Context, req *pb.ListManagedRequest, _ ...grpc.CallOption) (*pb.ListManagedResponse, error) {
	resp := &pb.ListManagedResponse{}
	return resp, a.call("list "+req.Scope.Artifact, func(n *node) error {
		st := n.c.State()
		for v := range st.ArtifactVersions(req.Scope.Artifact) {
			if v.Artifact == req.Scope.Artifact && state.HasManagedCopy(v) {
				resp.Versions = append(resp.Versions, st.ManagedCopy(v, v.Store.Location, v.Store.Queue))
			}
		}
		return nil
	})
}

func (a agentClient) DeleteManaged(_ context.Context, req *pb.DeleteManagedRequest,
	_ ...grpc.CallOption) (*pb.DeleteManagedResponse, error) {
	return nil, a.call("delete "+req.Scope.Artifact, func(*node) error { return nil })
}
