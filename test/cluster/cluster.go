// Package cluster runs servers and scripted agents inside one test process, over loopback and with
// server.FastTiming. Use it for integration tests that span several packages. Package rig runs real
// processes and supports harsher faults.
package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/test/harness/raftlock"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// Cluster is a running cluster. It is closed when the test ends.
type Cluster struct {
	Servers   []*Server
	ClientDir string // holds the administrator's credentials
	Network   *Network

	t      testing.TB
	dir    string
	timing server.Timing
	log    *slog.Logger
	client *client.Client
}

// Server is a server that can be stopped and restarted on the same data directory.
type Server struct {
	*server.Server // nil while the server is stopped
	Config         server.Config

	t      testing.TB
	cancel context.CancelFunc
	ended  chan error
}

// Option changes how a cluster is started.
type Option func(*Cluster)

// WithTiming replaces server.FastTiming.
func WithTiming(t server.Timing) Option { return func(c *Cluster) { c.timing = t } }

// Start starts a cluster of n servers and waits until all are voters. Set LLMOS_TEST_LOG=1 to print
// the server logs. A cluster of several servers holds the lock of package raftlock.
func Start(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	if n > 1 {
		raftlock.Acquire(t)
	}
	c := &Cluster{t: t, dir: t.TempDir(), timing: server.FastTiming(), Network: newNetwork(), log: slog.New(slog.DiscardHandler)}
	if os.Getenv("LLMOS_TEST_LOG") != "" {
		c.log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	c.ClientDir = filepath.Join(c.dir, "client")
	for _, opt := range opts {
		opt(c)
	}
	t.Cleanup(c.close)
	for range n {
		c.AddServer()
	}
	c.WaitVoters(n)
	return c
}

func (c *Cluster) close() {
	if c.client != nil {
		_ = c.client.Close()
	}
	for _, s := range c.Servers {
		s.Stop()
	}
}

// AddServer starts another server. The first server bootstraps the cluster, and later servers join
// with a token.
func (c *Cluster) AddServer() *Server {
	c.t.Helper()
	cfg := server.DefaultConfig()
	cfg.DataDir = filepath.Join(c.dir, fmt.Sprintf("server-%d", len(c.Servers)))
	cfg.Listen, cfg.Timing, cfg.ClientDir = freeAddr(c.t), c.timing, c.ClientDir
	cfg.Name = filepath.Base(cfg.DataDir)
	cfg.Log = c.log.With("on", cfg.Name)
	cfg.Network = endpoint{network: c.Network, addr: cfg.Listen}
	if len(c.Servers) == 0 {
		cfg.Bootstrap = true
	} else {
		cfg.Join, cfg.Token = c.Addrs(), c.Token(pb.MemberRole_MEMBER_ROLE_SERVER)
	}
	s := &Server{Config: cfg, t: c.t}
	c.Servers = append(c.Servers, s)
	if c.client != nil { // the cached client lacks the new server's address
		_ = c.client.Close()
		c.client = nil
	}
	s.Start()
	wait.For(c.t, "the server to know a leader", func() bool { return isClosed(s.Ready()) })
	return s
}

// freeAddr returns a loopback address that the server can bind again after a restart.
func freeAddr(t testing.TB) string {
	t.Helper()
	port, err := rig.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", port)
}

// Start starts a stopped server and fails the test on error.
func (s *Server) Start() {
	s.t.Helper()
	if err := s.TryStart(); err != nil {
		s.t.Fatalf("cannot start %s: %v", s.Config.Name, err)
	}
}

// TryStart is like Start but returns the error.
func (s *Server) TryStart() error {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	started, err := server.New(ctx, s.Config)
	if err != nil {
		return err
	}
	run, stop := context.WithCancel(context.Background())
	s.Server, s.cancel, s.ended = started, stop, make(chan error, 1)
	go func() { s.ended <- started.Run(run) }()
	return nil
}

// Stop shuts the server down gracefully, as SIGTERM does, and returns the result of Run.
func (s *Server) Stop() error {
	if s.Server == nil {
		return nil
	}
	s.cancel()
	err := <-s.ended
	s.Server = nil
	return err
}

// Kill simulates kill -9 as the other servers observe it: s becomes unreachable immediately and
// does not transfer leadership. The data directory is left as after a graceful stop.
func (c *Cluster) Kill(s *Server) {
	c.Network.Cut(s.Config.Listen)
	_ = s.Stop()
	c.Network.Heal(s.Config.Listen)
}

// Ended returns a channel that receives the result of Run if the server exits on its own.
func (s *Server) Ended() <-chan error { return s.ended }

// Addrs returns the addresses of the running servers.
func (c *Cluster) Addrs() []string {
	var out []string
	for _, s := range c.Servers {
		if s.Server != nil {
			out = append(out, s.Addr())
		}
	}
	return out
}

// Client returns a shared administrator client for all servers.
func (c *Cluster) Client() *client.Client {
	c.t.Helper()
	if c.client == nil {
		c.client = c.NewClient()
	}
	return c.client
}

// Context returns a context that expires after wait.Timeout.
func (c *Cluster) Context() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	c.t.Cleanup(cancel)
	return ctx
}

// Token creates a join token. It retries when the outcome is unknown, because an extra token is
// harmless.
func (c *Cluster) Token(role pb.MemberRole) string {
	c.t.Helper()
	token := ""
	wait.For(c.t, "a join token", func() bool {
		resp, err := c.Client().CreateJoinToken(c.Context(), &pb.CreateJoinTokenRequest{Role: role})
		if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNKNOWN {
			c.t.Fatalf("CreateJoinToken() failed: %v", err)
		}
		token = resp.GetToken()
		return err == nil
	})
	return token
}

// Leader waits until a running server that is not partitioned is the leader, and returns that
// server.
func (c *Cluster) Leader() *Server {
	c.t.Helper()
	var leader *Server
	wait.For(c.t, "a leader", func() bool {
		for _, s := range c.Servers {
			if s.Server == nil || c.Network.IsCut(s.Config.Listen) {
				continue
			}
			if _, _, me := s.Leader(); me {
				leader = s
				return true
			}
		}
		return false
	})
	return leader
}

// WaitVoters waits until the leader reports n voters.
func (c *Cluster) WaitVoters(n int) {
	c.t.Helper()
	wait.For(c.t, fmt.Sprintf("%d voters", n), func() bool {
		voters := 0
		for _, v := range c.Leader().ClusterStatus(context.Background(), true).Servers {
			if v.Voter {
				voters++
			}
		}
		return voters == n
	})
}

// WaitSameState waits until all running servers have the same state at the same index, and returns
// that state. It fails the test if the state violates an invariant.
func (c *Cluster) WaitSameState() *state.State {
	c.t.Helper()
	var same *state.State
	wait.For(c.t, "equal states on all servers", func() bool {
		same = nil
		for _, s := range c.Servers {
			if s.Server == nil {
				continue
			}
			st := s.LocalState()
			if same != nil && (st.Index() != same.Index() || st.Hash() != same.Hash()) {
				return false
			}
			same = st
		}
		return same != nil
	})
	if err := state.CheckInvariants(same); err != nil {
		c.t.Errorf("the state at index %d violates an invariant: %v", same.Index(), err)
	}
	return same
}

// ClientOf returns a client that has only the address of s.
func (c *Cluster) ClientOf(s *Server) *client.Client { return c.newClient(s.Config.Listen) }

// NewClient returns a new client for all servers. The client does not share connections.
func (c *Cluster) NewClient() *client.Client {
	var addrs []string
	for _, s := range c.Servers {
		addrs = append(addrs, s.Config.Listen)
	}
	return c.newClient(addrs...)
}

// API returns a raw gRPC client for s, which does not retry.
func (c *Cluster) API(s *Server) pb.ClusterServiceClient {
	c.t.Helper()
	return pb.NewClusterServiceClient(c.Conn(s))
}

// Conn returns a connection to s that is authenticated as the administrator.
func (c *Cluster) Conn(s *Server) *grpc.ClientConn {
	c.t.Helper()
	conn, err := transport.NewGRPCClient(s.Config.Listen, c.credentials(), pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// credentials loads the administrator's credentials.
func (c *Cluster) credentials() *transport.Credentials {
	c.t.Helper()
	creds, err := transport.LoadCredentials(filepath.Join(c.ClientDir, "tls"))
	if err != nil {
		c.t.Fatal(err)
	}
	return creds
}

func (c *Cluster) newClient(addrs ...string) *client.Client {
	c.t.Helper()
	creds := c.credentials()
	out := client.New(addrs, func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	})
	c.t.Cleanup(func() { _ = out.Close() })
	return out
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}
