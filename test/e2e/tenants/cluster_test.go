package tenants

import (
	"context"
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/transport"
)

const (
	metricsToken = "0123456789abcdef0123456789abcdef"
)

// tenantCluster is one server and one agent, which runs the tasks of both teams as the user nobody.
type tenantCluster struct {
	*fixture.Cluster
	image            string
	gateway, metrics string
	admin            pb.ClusterServiceClient
	users            map[string]*loggedInUser
}

// loggedInUser is a logged-in user.
type loggedInUser struct {
	name, dir string
	conn      *grpc.ClientConn
	api       pb.ClusterServiceClient
	http      *http.Client
	token     string // the user's token for HTTP requests
}

// clusterOptions describes how a cluster differs from the default.
type clusterOptions struct {
	image         string   // the jobs' image; empty for processes
	agentPrefix   []string // a command that runs the agent
	agentArgs     []string
	probesDevices bool // the agent queries NVML instead of simulating GPUs
}

// traversableTempDir returns a temporary directory that the tasks of other users can reach.
func traversableTempDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

func startCluster(t *testing.T, o clusterOptions) *tenantCluster {
	c := &tenantCluster{image: o.image, gateway: fixture.FreeAddr(t), metrics: fixture.FreeAddr(t), users: map[string]*loggedInUser{}}
	dir := traversableTempDir(t)
	tokenFile := filepath.Join(t.TempDir(), "metrics-token")
	if err := os.WriteFile(tokenFile, []byte(metricsToken), 0o600); err != nil {
		t.Fatal(err)
	}
	devices := "2xH100-80GB"
	if o.probesDevices {
		devices = ""
	}
	c.Cluster = fixture.Start(t, rig.Config{Dir: dir, Servers: 1, Agents: 1, Devices: devices, AgentPrefix: o.agentPrefix,
		ServerArgs: func(int) []string {
			return []string{"--gateway", c.gateway, "--metrics", c.metrics, "--metrics-token-file", tokenFile}
		},
		// A careless administrator allows mounts of the parents of the agent's directories.
		AgentArgs: func(int) []string {
			return append([]string{"--user", "nobody", "--allow-mount", filepath.Dir(dir), "--allow-mount", "/run", "--allow-mount", "/dev/shm"}, o.agentArgs...)
		}})
	c.admin = pb.NewClusterServiceClient(c.dialServer(c.ClientDir()))
	_, err := c.admin.SetQueues(c.Ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{{Name: "red", Weight: 1}, {Name: "blue", Weight: 1}}})
	c.Must(err)
	c.mustRunCLI(nil, "config", "set", "security.multi_team=off") // the boundaries must also hold without isolated queues
	for _, u := range [][3]string{{"vera", "viewer", "red"}, {"rita", "member", "red"}, {"olga", "operator", "red"}, {"bea", "operator", "blue"}} {
		c.addUser(u[0], u[1], u[2])
	}
	c.mustRunCLI(nil, "access", "close")
	return c
}

func (c *tenantCluster) dialServer(clientDir string) *grpc.ClientConn {
	creds, err := transport.LoadCredentials(filepath.Join(clientDir, "tls"))
	c.Must(err)
	conn, err := transport.NewGRPCClient(c.Servers[0].Addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	c.Must(err)
	c.T.Cleanup(func() { conn.Close() })
	return conn
}

func (c *tenantCluster) addUser(name, role, queue string) {
	newToken := func() string {
		return c.mustRunCLI(nil, "token", "create", "--quiet", "--for", name, "--role", role, "--queue", queue)
	}
	u := &loggedInUser{name: name, dir: filepath.Join(c.T.TempDir(), name), token: newToken()}
	c.mustRunCLI(u, "login", newToken(), "--server", c.Servers[0].Addr)
	u.conn = c.dialServer(u.dir)
	u.api = pb.NewClusterServiceClient(u.conn)
	u.http = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}}
	c.T.Cleanup(u.http.CloseIdleConnections)
	c.users[name] = u
}

// runCLI runs a CLI command as u, or as the administrator if u is nil. It returns all output.
func (c *tenantCluster) runCLI(u *loggedInUser, args ...string) (output string, _ error) {
	cmd := c.Command(c.Ctx, args...)
	if u != nil {
		cmd.Env = append(cmd.Env, "LLMOS_CLIENT_DIR="+u.dir)
	}
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// mustRunCLI is like runCLI, but fails the test if the command fails.
func (c *tenantCluster) mustRunCLI(u *loggedInUser, args ...string) (output string) {
	c.T.Helper()
	out, err := c.runCLI(u, args...)
	if err != nil {
		c.T.Fatalf("llmos %s failed with %v, want success; output:\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// shellJobSpec returns a job that runs a shell script.
func (c *tenantCluster) shellJobSpec(name, queue, script string) *pb.JobSpec {
	return &pb.JobSpec{Name: name, Queue: queue, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, LostAfterMs: 600_000,
		Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Image: c.image, Command: []string{"sh", "-c", script}, GraceMs: 100,
			Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 64 << 20}}}}
}

func (c *tenantCluster) submitJob(u *loggedInUser, spec *pb.JobSpec) (jobID string) {
	c.T.Helper()
	resp, err := u.api.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: spec, Update: spec.Service != nil})
	c.Must(err)
	return resp.JobId
}

// waitForJobAs watches a job as u until done returns true, and fails the test if the job ends
// first.
func (c *tenantCluster) waitForJobAs(u *loggedInUser, id string, done func(*pb.JobView) bool) *pb.JobView {
	c.T.Helper()
	ctx, cancel := context.WithCancel(c.Ctx)
	defer cancel()
	stream, err := u.api.WatchJob(ctx, &pb.WatchJobRequest{JobId: id})
	c.Must(err)
	for {
		view, err := stream.Recv()
		if err != nil {
			c.T.Fatalf("WatchJob(%s) ended with %v before the job reached the expected state; llmos why:\n%s", id, err, c.mustRunCLI(nil, "why", id))
		}
		if done(view) {
			return view
		}
	}
}

func isFinished(v *pb.JobView) bool { return v.Job.FinishedMs > 0 }

// waitForLogAs follows a job's log until it contains text, and returns the log.
func (c *tenantCluster) waitForLogAs(u *loggedInUser, id, text string) (log string) {
	c.T.Helper()
	ctx, cancel := context.WithCancel(c.Ctx)
	defer cancel()
	stream, err := u.api.ReadLogs(ctx, &pb.ReadLogsRequest{JobId: id, Follow: true})
	c.Must(err)
	for !strings.Contains(log, text) {
		chunk, err := stream.Recv()
		if err != nil {
			c.T.Fatalf("ReadLogs(%s) ended without %q (error %v); log:\n%s\nllmos why:\n%s", id, text, err, log, c.mustRunCLI(nil, "why", id))
		}
		log += string(chunk.Data)
	}
	return log
}

// checkNoMarker reports a leak if text, which red received, contains the marker.
func (c *tenantCluster) checkNoMarker(what, text string) {
	if i := strings.Index(text, blueMarker); i >= 0 {
		c.T.Errorf("%s contains blue's marker, want none of blue's data: %q", what, text[max(0, i-200):min(len(text), i+100)])
	}
}
