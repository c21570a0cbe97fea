package agent

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
	"llmos/transport/datadir"
)

// cluster is a test cluster that consists of one scripted server with a real CA, listener and
// certificates.
type cluster struct {
	pb.UnimplementedJoinServiceServer
	*scripted
	id        string
	authority *keyring.CA
	creds     *transport.Credentials
	addr      string
}

func newCluster(t *testing.T, id string) *cluster {
	t.Helper()
	authority, err := keyring.NewCA(id, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{scripted: &scripted{opened: make(chan *played, 10)}, id: id, authority: authority}
	c.creds = c.credentials(t, pb.MemberRole_MEMBER_ROLE_SERVER, "s-000000000001")
	port, err := transport.Listen("127.0.0.1:0", c.creds, quiet)
	if err != nil {
		t.Fatal(err)
	}
	c.addr = port.Addr().String()
	server := grpc.NewServer(transport.GRPCServerOptions()...)
	pb.RegisterJoinServiceServer(server, c)
	pb.RegisterSessionServiceServer(server, c.scripted)
	listener := port.Listener(transport.ProtoGRPC)
	var wait sync.WaitGroup
	wait.Go(func() { _ = port.Serve() })
	wait.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() { server.Stop(); port.Close(); wait.Wait() })
	return c
}

func (c *cluster) credentials(t *testing.T, role pb.MemberRole, member string) *transport.Credentials {
	t.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := c.issue(csr, role, member)
	if err != nil {
		t.Fatal(err)
	}
	creds, err := transport.NewCredentials(der, key, c.authority.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

func (c *cluster) issue(csr []byte, role pb.MemberRole, member string) ([]byte, error) {
	return c.authority.IssueCertificate(csr, transport.Identity{ClusterID: c.id, Role: role, MemberID: member}, []string{"127.0.0.1"}, time.Hour, time.Now())
}

// Join admits every node. The server's own tests cover admission.
func (c *cluster) Join(_ context.Context, r *pb.JoinRequest) (*pb.JoinResponse, error) {
	der, err := c.issue(r.GetCsrDer(), r.GetRole(), r.GetMemberId())
	if err != nil {
		return nil, err
	}
	return &pb.JoinResponse{ClusterId: c.id, CertificateDer: der, CaCertificateDer: c.authority.CertificateDER(),
		ServerAddrs: []string{c.addr}, GossipKey: make([]byte, 32)}, nil
}

func (c *cluster) token(t *testing.T) string {
	t.Helper()
	token, _, err := c.authority.NewJoinToken(pb.MemberRole_MEMBER_ROLE_AGENT, time.Hour, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return token.String()
}

func (c *cluster) config(t *testing.T, dir string) Config {
	cfg := DefaultConfig()
	cfg.DataDir, cfg.Listen, cfg.Name, cfg.Devices, cfg.Gossip, cfg.Join = dir, "127.0.0.1:0", "n1", "2xH100-80GB", false, []string{c.addr}
	cfg.Token = c.token(t)
	return cfg
}

// launch starts an agent. The returned stop function shuts the agent down and checks that it exited
// without an error.
func launch(t *testing.T, cfg Config) (a *Agent, stop func()) {
	t.Helper()
	a, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- a.Run(ctx) }()
	var once sync.Once
	stop = func() {
		once.Do(func() {
			cancel()
			if err := <-result; err != nil {
				t.Errorf("run: %v", err)
			}
			if err := a.Close(); err != nil {
				t.Errorf("close: %v", err)
			}
		})
	}
	t.Cleanup(stop)
	return a, stop
}

func readLogs(c *cluster, creds *transport.Credentials, addr string, req *pb.ReadLogsRequest) (data string, end bool, err error) {
	conn, err := transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_AGENT)
	if err != nil {
		return "", false, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	stream, err := pb.NewAgentServiceClient(conn).ReadLogs(ctx, req)
	if err != nil {
		return "", false, err
	}
	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return data, end, nil
		}
		if err != nil {
			return data, end, err
		}
		data, end = data+string(chunk.GetData()), chunk.GetEnd()
	}
}

func TestAgentJoinsRunsTaskAndRestarts(t *testing.T) {
	c := newCluster(t, "c-00000000000a")
	dir := filepath.Join(t.TempDir(), "data")
	a, stop := launch(t, c.config(t, dir))
	p := opened(t, c.scripted)
	node := p.hello.GetNode()
	if node.GetId() == "" || node.GetName() != "n1" || node.GetAddr() == "" || node.GetBootId() == "" || len(node.GetDevices()) != 2 ||
		node.GetCpuMilli() <= 0 || node.GetMemoryBytes() <= 0 || node.GetPortMin() != defaultPortMin || p.hello.GetClusterId() != c.id {
		t.Fatalf("hello %v", p.hello)
	}
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{ClusterId: c.id, HeartbeatMs: 100, ServerAddrs: []string{c.addr}}}}
	gate := filepath.Join(t.TempDir(), "gate")
	if err := syscall.Mkfifo(gate, 0o600); err != nil {
		t.Fatal(err)
	}
	work := shellTask(first, "echo one; echo two; read x < "+gate+"; echo three")
	p.desire(10, true, work)
	p.report(t, first, running)
	id := a.ID()
	stop()

	// After a restart, the agent needs no join token, keeps its node ID and finds its task.
	cfg := c.config(t, dir)
	cfg.Token, cfg.Join = "", nil
	a, _ = launch(t, cfg)
	p = opened(t, c.scripted)
	if p.hello.GetNode().GetId() != id || len(p.hello.GetTasks()) != 1 || p.hello.GetTasks()[0].GetState() != running || p.hello.GetSeenIndex() != 10 {
		t.Fatalf("hello after the restart %v", p.hello)
	}
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{ClusterId: c.id, HeartbeatMs: 100}}}
	p.desire(11, true, work)
	type result struct {
		data string
		end  bool
		err  error
	}
	followed := make(chan result, 1)
	go func() {
		data, end, err := readLogs(c, c.creds, a.Addr(), &pb.ReadLogsRequest{TaskId: first, Follow: true, Offset: 4})
		followed <- result{data, end, err}
	}()
	if err := os.WriteFile(gate, []byte("go\n"), 0); err != nil {
		t.Fatal(err)
	}
	p.report(t, first, succeeded)
	if got := <-followed; got.err != nil || got.data != "two\nthree\n" || !got.end {
		t.Fatalf("followed %+v", got)
	}
	checkLogAccess(t, c, a.Addr())
}

// checkLogAccess reads a finished task's log with different request options and with other callers'
// credentials.
func checkLogAccess(t *testing.T, c *cluster, addr string) {
	t.Helper()
	if data, end, err := readLogs(c, c.creds, addr, &pb.ReadLogsRequest{TaskId: first, TailLines: 1}); err != nil || data != "three\n" || !end {
		t.Errorf("tail %q %v %v", data, end, err)
	}
	for _, id := range []string{"j-9.e1.r0", "../" + first, "..", "", "."} {
		if _, _, err := readLogs(c, c.creds, addr, &pb.ReadLogsRequest{TaskId: id}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			t.Errorf("log of %q: %v", id, err)
		}
	}
	for _, role := range []pb.MemberRole{pb.MemberRole_MEMBER_ROLE_USER, pb.MemberRole_MEMBER_ROLE_AGENT} {
		creds := c.credentials(t, role, "n-000000000009")
		if _, _, err := readLogs(c, creds, addr, &pb.ReadLogsRequest{TaskId: first}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
			t.Errorf("log as %v: %v", role, err)
		}
	}
}

func TestAgentRejectsLockedOrForeignDataDir(t *testing.T) {
	c, other := newCluster(t, "c-00000000000a"), newCluster(t, "c-00000000000b")
	dir := filepath.Join(t.TempDir(), "data")
	a, stop := launch(t, c.config(t, dir))
	opened(t, c.scripted)
	if _, err := New(c.config(t, dir)); err == nil || !strings.Contains(err.Error(), "another llmos process is using data directory "+dir) {
		t.Errorf("started twice: %v", err)
	}
	id := a.ID()
	stop()
	foreign := other.config(t, dir)
	if _, err := New(foreign); err == nil || !strings.Contains(err.Error(), "belongs to cluster c-00000000000a, but the token is for cluster c-00000000000b") {
		t.Errorf("another cluster's token: %v", err)
	}
	identity := filepath.Join(dir, datadir.IdentityFile)
	prev, err := os.ReadFile(identity)
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range []struct{ name, content, want string }{
		{"a server's", strings.Replace(string(prev), "agent", "server", 1), "belongs to server " + id},
		{"broken", "{", "identity.json in data directory"},
		{"another member's", strings.Replace(string(prev), id, "n-ffffffffffff", 1), "but its certificate is for"},
		{"gone", "", "contains the directory journal, but identity.json is missing"},
	} {
		if err := os.WriteFile(identity, []byte(change.content), 0o600); err != nil {
			t.Fatal(err)
		}
		if change.content == "" {
			if err := os.Remove(identity); err != nil {
				t.Fatal(err)
			}
		}
		got, err := New(c.config(t, dir))
		if err == nil || !strings.Contains(err.Error(), change.want) {
			t.Errorf("%s: %v, want %q", change.name, err, change.want)
		}
		if err == nil {
			got.Close()
		}
	}
}

func TestFirstStartRequiresJoinToken(t *testing.T) {
	c := newCluster(t, "c-00000000000a")
	cfg := c.config(t, t.TempDir())
	cfg.Token = ""
	a, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	err = a.Run(context.Background())
	if err == nil || !strings.Contains(err.Error(), "no join token was provided") || fault.From(err).Fault.GetHint() == "" {
		t.Fatalf("got %v", err)
	}
}

func TestInvalidAgentConfigIsRejected(t *testing.T) {
	for _, c := range []struct {
		field  string
		change func(*Config)
	}{
		{"data-dir", func(c *Config) { c.DataDir = "" }},
		{"listen", func(c *Config) { c.Listen = "7301" }},
		{"join", func(c *Config) { c.Join = []string{"server"} }},
		{"name", func(c *Config) { c.Name = "a b" }},
		{"port-range", func(c *Config) { c.PortMin = 30000 }},
		{"shared-dir", func(c *Config) { c.SharedDir = "relative" }},
		{"shared-dir", func(c *Config) { c.SharedDir = "/no/such" }},
		{"user", func(c *Config) { c.TaskUser = "nobody-here" }},
		{"labels", func(c *Config) { c.Labels = map[string]string{"": "x"} }},
		{"cpu", func(c *Config) { c.CPUMilli = -1 }},
		{"engine", func(c *Config) { c.RuntimeSocket = "docker.sock" }},
		{"transfer-ip", func(c *Config) { c.TransferIPs = []netip.Addr{netip.IPv4Unspecified()} }},
		{"transfer-ip", func(c *Config) {
			c.Listen, c.TransferIPs = "127.0.0.1:0", []netip.Addr{netip.MustParseAddr("10.1.0.7")}
		}},
		{"allow-device", func(c *Config) { c.AllowDevices = []string{"/etc/passwd"} }},
		{"allow-device", func(c *Config) { c.AllowDevices = []string{"/dev/[x"} }},
		{"memory", func(c *Config) { c.MemoryBytes = -1 }},
	} {
		cfg := DefaultConfig()
		cfg.DataDir = "/x"
		if err := cfg.Validate(); err != nil {
			t.Fatal(err)
		}
		c.change(&cfg)
		if err := cfg.Validate(); err == nil || fault.From(err).Fault.GetField() != c.field || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
			t.Errorf("%s: %v", c.field, err)
		}
	}
}

func TestConfigDetectsWhenTasksRunAsRoot(t *testing.T) {
	root := os.Geteuid() == 0
	if got := (Config{}).RunsTasksAsRoot(); got != root {
		t.Errorf("without a task user: %v, want %v", got, root)
	}
	if (Config{TaskUser: "nobody"}).RunsTasksAsRoot() {
		t.Error("a task user is given, and tasks are said to run as root")
	}
}
