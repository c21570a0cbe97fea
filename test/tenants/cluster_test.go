package tenants

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
	"llmos/transport"
)

const (
	testTimeout  = 10 * time.Minute
	metricsToken = "0123456789abcdef0123456789abcdef"
)

// cluster is one server and one agent, which runs the tasks of both teams as the user nobody.
type cluster struct {
	*rig.Cluster
	t                *testing.T
	ctx              context.Context
	image            string
	gateway, metrics string
	admin            pb.ClusterServiceClient
	users            map[string]*user
}

// user is a logged-in user.
type user struct {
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
	probesDevices bool // the agent asks NVML instead of simulating GPUs
}

func startCluster(t *testing.T, o clusterOptions) *cluster {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	c := &cluster{t: t, ctx: ctx, image: o.image, users: map[string]*user{}}
	bin, err := rig.BinDir()
	c.must(err)
	dir := t.TempDir()
	c.must(os.Chmod(filepath.Dir(dir), 0o755))
	for _, addr := range []*string{&c.gateway, &c.metrics} {
		port, err := rig.FreePort()
		c.must(err)
		*addr = fmt.Sprint("127.0.0.1:", port)
	}
	tokenFile := filepath.Join(t.TempDir(), "metrics-token")
	c.must(os.WriteFile(tokenFile, []byte(metricsToken), 0o600))
	devices := "2xH100-80GB"
	if o.probesDevices {
		devices = ""
	}
	c.Cluster, err = rig.Start(ctx, rig.Config{Bin: bin, Dir: dir, Servers: 1, Agents: 1, Devices: devices, AgentPrefix: o.agentPrefix,
		ServerArgs: func(int) []string {
			return []string{"--gateway", c.gateway, "--metrics", c.metrics, "--metrics-token-file", tokenFile}
		},
		// A careless administrator allows mounts of the parents of the agent's directories.
		AgentArgs: func(int) []string {
			return append([]string{"--user", "nobody", "--allow-mount", filepath.Dir(dir), "--allow-mount", "/run", "--allow-mount", "/dev/shm"}, o.agentArgs...)
		}})
	c.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Agents[0].LogTail())
		}
		c.Close()
	})
	c.admin = pb.NewClusterServiceClient(c.dial(c.ClientDir()))
	_, err = c.admin.SetQueues(ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{{Name: "red", Weight: 1}, {Name: "blue", Weight: 1}}})
	c.must(err)
	for _, u := range [][3]string{{"vera", "viewer", "red"}, {"rita", "member", "red"}, {"olga", "operator", "red"}, {"bea", "operator", "blue"}} {
		c.addUser(u[0], u[1], u[2])
	}
	c.run(nil, "access", "close")
	return c
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) dial(clientDir string) *grpc.ClientConn {
	creds, err := transport.LoadCredentials(filepath.Join(clientDir, "tls"))
	c.must(err)
	conn, err := transport.NewGRPCClient(c.Servers[0].Addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	c.must(err)
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

func (c *cluster) addUser(name, role, queue string) {
	newToken := func() string {
		return c.run(nil, "token", "create", "--quiet", "--for", name, "--role", role, "--queue", queue)
	}
	u := &user{name: name, dir: filepath.Join(c.t.TempDir(), name), token: newToken()}
	c.run(u, "login", newToken(), "--server", c.Servers[0].Addr)
	u.conn = c.dial(u.dir)
	u.api = pb.NewClusterServiceClient(u.conn)
	u.http = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}}
	c.t.Cleanup(u.http.CloseIdleConnections)
	c.users[name] = u
}

// try runs a CLI command as u, or as the administrator if u is nil. It returns all output.
func (c *cluster) try(u *user, args ...string) (string, error) {
	cmd := c.Command(c.ctx, args...)
	if u != nil {
		cmd.Env = append(cmd.Env, "LLMOS_CLIENT_DIR="+u.dir)
	}
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// run is like try, but fails the test if the command fails.
func (c *cluster) run(u *user, args ...string) string {
	c.t.Helper()
	out, err := c.try(u, args...)
	if err != nil {
		c.t.Fatalf("llmos %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return out
}

// job returns a job that runs a shell script.
func (c *cluster) job(name, queue, script string) *pb.JobSpec {
	return &pb.JobSpec{Name: name, Queue: queue, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, LostAfterMs: 600_000,
		Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Image: c.image, Command: []string{"sh", "-c", script}, GraceMs: 100,
			Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 64 << 20}}}}
}

func (c *cluster) submit(u *user, spec *pb.JobSpec) string {
	c.t.Helper()
	resp, err := u.api.SubmitJob(c.ctx, &pb.SubmitJobRequest{Spec: spec, Update: spec.Service != nil})
	c.must(err)
	return resp.JobId
}

// await watches a job as u until done returns true, and fails the test if the job ends first.
func (c *cluster) await(u *user, id string, done func(*pb.JobView) bool) *pb.JobView {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	stream, err := u.api.WatchJob(ctx, &pb.WatchJobRequest{JobId: id})
	c.must(err)
	for {
		view, err := stream.Recv()
		if err != nil {
			c.t.Fatalf("wait for %s: %v\n%s", id, err, c.run(nil, "why", id))
		}
		if done(view) {
			return view
		}
	}
}

// poll waits for a condition that no event reports.
func (c *cluster) poll(what string, done func() bool) {
	c.t.Helper()
	ticker := time.NewTicker(50 * time.Millisecond)
	defer ticker.Stop()
	for timeout := time.After(time.Minute); !done(); {
		select {
		case <-ticker.C:
		case <-timeout:
			c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func isFinished(v *pb.JobView) bool { return v.Job.FinishedMs > 0 }

// awaitLog follows a job's log until it contains text, and returns the log.
func (c *cluster) awaitLog(u *user, id, text string) (log string) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	stream, err := u.api.ReadLogs(ctx, &pb.ReadLogsRequest{JobId: id, Follow: true})
	c.must(err)
	for !strings.Contains(log, text) {
		chunk, err := stream.Recv()
		if err != nil {
			c.t.Fatalf("the log of %s lacks %q: %v\n%s\n%s", id, text, err, log, c.run(nil, "why", id))
		}
		log += string(chunk.Data)
	}
	return log
}

// checkNoMarker reports a leak if text, which red received, contains the marker.
func (c *cluster) checkNoMarker(what, text string) {
	if i := strings.Index(text, marker); i >= 0 {
		c.t.Errorf("%s reveals blue's data: %q", what, text[max(0, i-200):min(len(text), i+100)])
	}
}
