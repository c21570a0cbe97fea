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

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/test/harness/wait"
	"llmos/transport"
	"llmos/transport/datadir"
)

// fakeCluster is a cluster that consists of one fake server with a real CA, listener and
// certificates.
type fakeCluster struct {
	pb.UnimplementedJoinServiceServer
	*fakeServer
	id        string
	authority *keyring.CA
	creds     *transport.Credentials
	addr      string
}

func newFakeCluster(t *testing.T, id string) *fakeCluster {
	t.Helper()
	authority, err := keyring.NewCA(id, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	c := &fakeCluster{fakeServer: &fakeServer{sessions: make(chan *fakeSession, 10)}, id: id, authority: authority}
	c.creds = c.newCredentials(t, pb.MemberRole_MEMBER_ROLE_SERVER, "s-000000000001")
	port, err := transport.Listen("127.0.0.1:0", c.creds, discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	c.addr = port.Addr().String()
	server := grpc.NewServer(transport.GRPCServerOptions()...)
	pb.RegisterJoinServiceServer(server, c)
	pb.RegisterSessionServiceServer(server, c.fakeServer)
	listener := port.Listener(transport.ProtoGRPC)
	var wg sync.WaitGroup
	wg.Go(func() { _ = port.Serve() })
	wg.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() { server.Stop(); port.Close(); wg.Wait() })
	return c
}

func (c *fakeCluster) newCredentials(t *testing.T, role pb.MemberRole, member string) *transport.Credentials {
	t.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := c.issueCertificate(csr, role, member)
	if err != nil {
		t.Fatal(err)
	}
	creds, err := transport.NewCredentials(der, key, c.authority.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

func (c *fakeCluster) issueCertificate(csr []byte, role pb.MemberRole, member string) ([]byte, error) {
	return c.authority.IssueCertificate(csr, transport.Identity{ClusterID: c.id, Role: role, MemberID: member}, []string{"127.0.0.1"}, time.Hour, time.Now())
}

// Join admits every node. The server's own tests cover admission.
func (c *fakeCluster) Join(_ context.Context, r *pb.JoinRequest) (*pb.JoinResponse, error) {
	der, err := c.issueCertificate(r.GetCsrDer(), r.GetRole(), r.GetMemberId())
	if err != nil {
		return nil, err
	}
	return &pb.JoinResponse{ClusterId: c.id, CertificateDer: der, CaCertificateDer: c.authority.CertificateDER(),
		ServerAddrs: []string{c.addr}, GossipKey: make([]byte, 32)}, nil
}

func (c *fakeCluster) newJoinToken(t *testing.T) string {
	t.Helper()
	token, _, err := c.authority.NewJoinToken(pb.MemberRole_MEMBER_ROLE_AGENT, time.Hour, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return token.String()
}

func (c *fakeCluster) agentConfig(t *testing.T, dir string) Config {
	cfg := DefaultConfig()
	cfg.DataDir, cfg.Listen, cfg.Name, cfg.Devices, cfg.Gossip, cfg.Join = dir, "127.0.0.1:0", "n1", "2xH100-80GB", false, []string{c.addr}
	cfg.Token = c.newJoinToken(t)
	return cfg
}

// startAgent starts an agent. The returned stop function shuts the agent down and checks that it
// exited without an error.
func startAgent(t *testing.T, cfg Config) (a *Agent, stop func()) {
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
				t.Errorf("Agent.Run() = %v, want nil after cancellation", err)
			}
			if err := a.Close(); err != nil {
				t.Errorf("Agent.Close() = %v, want nil", err)
			}
		})
	}
	t.Cleanup(func() {
		stop()
		if id := a.ID(); id != "" {
			removeNodeCgroup(t, id)
		}
	})
	return a, stop
}

func readLogs(c *fakeCluster, creds *transport.Credentials, addr string, req *pb.ReadLogsRequest) (data string, end bool, err error) {
	conn, err := transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_AGENT)
	if err != nil {
		return "", false, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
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
	c := newFakeCluster(t, "c-00000000000a")
	dir := filepath.Join(t.TempDir(), "data")
	a, stop := startAgent(t, c.agentConfig(t, dir))
	p := waitForSession(t, c.fakeServer)
	node := p.hello.GetNode()
	if node.GetId() == "" || node.GetName() != "n1" || node.GetAddr() == "" || node.GetBootId() == "" || len(node.GetDevices()) != 2 ||
		node.GetCpuMilli() <= 0 || node.GetMemoryBytes() <= 0 || node.GetPortMin() != defaultPortMin || p.hello.GetClusterId() != c.id {
		t.Fatalf("the agent sent the hello %v, want node n1 of cluster %s with an ID, an address, a boot ID, CPUs, memory, 2 devices and the default ports", p.hello, c.id)
	}
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{
		Protocol: compat.ProtocolVersion, ClusterId: c.id, HeartbeatMs: 100, ServerAddrs: []string{c.addr}}}}
	gate := filepath.Join(t.TempDir(), "gate")
	if err := syscall.Mkfifo(gate, 0o600); err != nil {
		t.Fatal(err)
	}
	work := shellTask(firstTaskID, "echo one; echo two; read x < "+gate+"; echo three")
	p.sendDesiredState(10, true, work)
	p.waitForReport(t, firstTaskID, stateRunning)
	id := a.ID()
	stop()

	// After a restart, the agent needs no join token, keeps its node ID and finds its task.
	cfg := c.agentConfig(t, dir)
	cfg.Token, cfg.Join = "", nil
	a, _ = startAgent(t, cfg)
	p = waitForSession(t, c.fakeServer)
	if p.hello.GetNode().GetId() != id || len(p.hello.GetTasks()) != 1 || p.hello.GetTasks()[0].GetState() != stateRunning || p.hello.GetSeenIndex() != 10 {
		t.Fatalf("the restarted agent sent the hello %v, want node %s with 1 running task and seen index 10", p.hello, id)
	}
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{
		Protocol: compat.ProtocolVersion, ClusterId: c.id, HeartbeatMs: 100}}}
	p.sendDesiredState(11, true, work)
	type result struct {
		data string
		end  bool
		err  error
	}
	followed := make(chan result, 1)
	go func() {
		data, end, err := readLogs(c, c.creds, a.Addr(), &pb.ReadLogsRequest{TaskId: firstTaskID, Follow: true, Offset: 4})
		followed <- result{data, end, err}
	}()
	if err := os.WriteFile(gate, []byte("go\n"), 0); err != nil {
		t.Fatal(err)
	}
	p.waitForReport(t, firstTaskID, stateSucceeded)
	if got := <-followed; got.err != nil || got.data != "two\nthree\n" || !got.end {
		t.Fatalf("ReadLogs(follow, offset 4) = %+v, want %q and the end of the log", got, "two\nthree\n")
	}
	checkLogAccess(t, c, a.Addr())
}

// checkLogAccess reads a finished task's log with different request options and with other callers'
// credentials.
func checkLogAccess(t *testing.T, c *fakeCluster, addr string) {
	t.Helper()
	if data, end, err := readLogs(c, c.creds, addr, &pb.ReadLogsRequest{TaskId: firstTaskID, TailLines: 1}); err != nil || data != "three\n" || !end {
		t.Errorf("ReadLogs(last line) = %q, end %v, error %v; want %q and the end of the log", data, end, err, "three\n")
	}
	for _, id := range []string{"j-9.e1.r0", "../" + firstTaskID, "..", "", "."} {
		if _, _, err := readLogs(c, c.creds, addr, &pb.ReadLogsRequest{TaskId: id}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			t.Errorf("ReadLogs(task %q) = %v, want a NOT_FOUND error", id, err)
		}
	}
	for _, role := range []pb.MemberRole{pb.MemberRole_MEMBER_ROLE_USER, pb.MemberRole_MEMBER_ROLE_AGENT} {
		creds := c.newCredentials(t, role, "n-000000000009")
		if _, _, err := readLogs(c, creds, addr, &pb.ReadLogsRequest{TaskId: firstTaskID}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
			t.Errorf("ReadLogs() with the role %v = %v, want a DENIED error", role, err)
		}
	}
}

func TestAgentRejectsLockedOrForeignDataDir(t *testing.T) {
	c, other := newFakeCluster(t, "c-00000000000a"), newFakeCluster(t, "c-00000000000b")
	dir := filepath.Join(t.TempDir(), "data")
	a, stop := startAgent(t, c.agentConfig(t, dir))
	waitForSession(t, c.fakeServer)
	if _, err := New(c.agentConfig(t, dir)); err == nil || !strings.Contains(err.Error(), "another llmos process is using data directory "+dir) {
		t.Errorf("New() on a locked data directory = %v, want an error that another process is using it", err)
	}
	id := a.ID()
	stop()
	foreign := other.agentConfig(t, dir)
	if _, err := New(foreign); err == nil || !strings.Contains(err.Error(), "belongs to cluster c-00000000000a, but the token is for cluster c-00000000000b") {
		t.Errorf("New() with another cluster's token = %v, want an error that names both clusters", err)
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
		got, err := New(c.agentConfig(t, dir))
		if err == nil || !strings.Contains(err.Error(), change.want) {
			t.Errorf("New() with the identity file %q = %v, want an error that contains %q", change.name, err, change.want)
		}
		if err == nil {
			got.Close()
		}
	}
}

func TestFirstStartRequiresJoinToken(t *testing.T) {
	c := newFakeCluster(t, "c-00000000000a")
	cfg := c.agentConfig(t, t.TempDir())
	cfg.Token = ""
	a, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	err = a.Run(context.Background())
	if err == nil || !strings.Contains(err.Error(), "no join token was provided") || fault.From(err).Fault.GetHint() == "" {
		t.Fatalf("Run() without a join token = %v, want an error about the missing token, with a hint", err)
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
			t.Errorf("Validate() with a bad %s = %v, want an INVALID error for that field", c.field, err)
		}
	}
}

func TestConfigDetectsWhenTasksRunAsRoot(t *testing.T) {
	root := os.Geteuid() == 0
	if got := (Config{}).RunsTasksAsRoot(); got != root {
		t.Errorf("RunsTasksAsRoot() without a task user = %v, want %v", got, root)
	}
	if (Config{TaskUser: "nobody"}).RunsTasksAsRoot() {
		t.Error("RunsTasksAsRoot() with the task user nobody = true, want false")
	}
}
