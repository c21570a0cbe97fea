// Package security checks that llmos is not open to attacks that have affected similar systems.
// Each test covers one security guarantee. The tests run real processes on the local machine only.
package security

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
	"llmos/transport"
)

const patience = 3 * time.Minute // a generous timeout, for busy machines

// cluster is shared by all tests in the package. A test must leave it unchanged, apart from
// finished jobs.
type cluster struct {
	*rig.Cluster
	ctx    context.Context
	member string // client directory of a member of the queue vision
}

var shared *cluster

func TestMain(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "llmos-security-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	shared, err = begin(ctx, dir)
	if shared != nil { // also clean up after an incomplete setup
		defer shared.Close()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

func begin(ctx context.Context, dir string) (*cluster, error) {
	bin, err := rig.BinDir()
	if err != nil {
		return nil, err
	}
	cfg := rig.Config{Bin: bin, Dir: dir, Servers: 1, Agents: 2, Devices: "none", Timing: "fast"}
	if os.Geteuid() == 0 { // a member's tasks cannot run as root
		cfg.AgentArgs = func(int) []string { return []string{"--user", "nobody"} }
	}
	if err := os.Chmod(dir, 0o755); err != nil { // Open the parent directory, so that only the permissions of the server's own files protect them.
		return nil, err
	}
	running, err := rig.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	c := &cluster{Cluster: running, ctx: ctx, member: filepath.Join(dir, "dave")}
	queues := filepath.Join(dir, "queues.yaml")
	if err := os.WriteFile(queues, []byte("queues:\n  - name: vision\n  - name: language\n"), 0o644); err != nil {
		return nil, err
	}
	if _, err := c.Run(ctx, "queue", "apply", queues); err != nil {
		return c, err
	}
	token, err := c.Run(ctx, "token", "create", "--for", "dave", "--role", "member", "--queue", "vision", "--quiet")
	if err != nil {
		return c, err
	}
	_, err = c.as(c.member, "login", strings.TrimSpace(token), "--server", c.Servers[0].Addr)
	return c, err
}

// as runs an llmos command with the credentials in the given client directory, and returns its
// combined output.
func (c *cluster) as(client string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.ctx, patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.LLMOS(), args...)
	cmd.Env = append(os.Environ(), "LLMOS_CLIENT_DIR="+client)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// refused returns a function that fails the test unless a command failed with output that contains
// word.
func refused(t *testing.T, word string) func(string, error) {
	return func(out string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(out, word) {
			t.Errorf("%v, want a refusal with %q: %s", err, word, out)
		}
	}
}

// TestUnauthenticatedRequestsAreRejected checks that a client without credentials cannot submit a
// job. Ray, by contrast, runs any job that reaches its port.
func TestUnauthenticatedRequestsAreRejected(t *testing.T) {
	c := shared
	server := c.Servers[0].Addr
	spec := &pb.JobSpec{Name: "stranger", Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}}}}
	for _, addr := range []string{server, c.Agents[0].Addr} {
		conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(c.ctx, 10*time.Second)
		defer cancel()
		if resp, err := pb.NewClusterServiceClient(conn).SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec}); err == nil {
			t.Errorf("%s made %s for a stranger", addr, resp.JobId)
		}
	}
	if status := c.http(t, nil, "POST", "/api/v1/jobs", nil); status != http.StatusUnauthorized {
		t.Errorf("the HTTP API answers a stranger with %d", status)
	}
	if out, err := c.as(c.member, "ps", "-a"); err != nil || strings.Contains(out, "stranger") {
		t.Errorf("%v: %s", err, out)
	}
}

// http sends a request to the server's HTTP API and returns the status code. If creds is nil, the
// request has no client certificate.
func (c *cluster) http(t *testing.T, creds *tls.Certificate, method, path string, header http.Header) int {
	t.Helper()
	conf := &tls.Config{InsecureSkipVerify: true}
	if creds != nil {
		conf.Certificates = []tls.Certificate{*creds}
	}
	client := &http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: conf, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(c.ctx, method, "https://"+c.Servers[0].Addr+path, strings.NewReader(`{"spec": {"name": "stranger"}}`))
	if err != nil {
		t.Fatal(err)
	}
	if header != nil {
		req.Header = header
	}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode
}

// TestCertificateCannotActInAnotherRole checks that a user's certificate cannot be used as an agent
// or a server, and that one agent cannot impersonate another.
func TestCertificateCannotActInAnotherRole(t *testing.T) {
	c := shared
	person := load(t, filepath.Join(c.member, "tls"))
	agent := load(t, filepath.Join(c.Agents[0].DataDir, "tls"))
	denied := func(what string, err error) {
		t.Helper()
		if kind := fault.Kind(err); kind != pb.ErrorKind_ERROR_KIND_DENIED {
			t.Errorf("%s: %v, want a denial", what, err)
		}
	}
	session, err := pb.NewSessionServiceClient(dial(t, c.Servers[0].Addr, person, pb.MemberRole_MEMBER_ROLE_SERVER)).Connect(c.ctx)
	if err == nil {
		_, err = session.Recv()
	}
	denied("a person opens an agent's session", err)
	logs, err := pb.NewAgentServiceClient(dial(t, c.Agents[0].Addr, person, pb.MemberRole_MEMBER_ROLE_AGENT)).ReadLogs(c.ctx, &pb.ReadLogsRequest{JobId: "any"})
	if err == nil {
		_, err = logs.Recv()
	}
	denied("a person asks an agent for logs", err)
	_, err = pb.NewClusterServiceClient(dial(t, c.Servers[0].Addr, agent, pb.MemberRole_MEMBER_ROLE_SERVER)).CreateJoinToken(c.ctx, &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_SERVER})
	denied("an agent makes a token for a server", err)
	refused(t, "is not allowed to add users")(c.as(c.member, "token", "create", "--role", "server"))
}

func load(t *testing.T, dir string) *transport.Credentials {
	t.Helper()
	creds, err := transport.LoadCredentials(dir)
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

func dial(t *testing.T, addr string, creds *transport.Credentials, want pb.MemberRole) *grpc.ClientConn {
	t.Helper()
	conn, err := transport.NewGRPCClient(addr, creds, want)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// TestAgentCanActOnlyForOwnCurrentAttempt checks that the server denies an agent's request on
// behalf of another agent's task or another attempt.
func TestAgentCanActOnlyForOwnCurrentAttempt(t *testing.T) {
	c := shared
	if out, err := c.as(c.member, "run", "--queue", "vision", "--name", "lasting", "--", "sleep", "600"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	defer func() { _, _ = c.as(c.member, "stop", "lasting") }()
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	var task *pb.Task
	runs := errors.New("the task runs")
	if err := cl.WatchJob(c.ctx, "lasting", func(v *pb.JobView) error {
		if len(v.Tasks) == 1 && v.Tasks[0].State == pb.TaskState_TASK_STATE_RUNNING {
			task = v.Tasks[0]
			return runs
		}
		return nil
	}); !errors.Is(err, runs) {
		t.Fatal(err)
	}
	for i, agent := range c.Agents {
		creds := load(t, filepath.Join(agent.DataDir, "tls"))
		tasks := pb.NewTaskServiceClient(dial(t, c.Servers[0].Addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER))
		own := creds.Identity().MemberID == task.NodeId
		for epoch, good := range map[uint64]bool{task.Epoch: own, task.Epoch + 1: false, 0: false} {
			_, err := tasks.GetForTask(c.ctx, &pb.GetForTaskRequest{Task: &pb.Attempted{TaskId: task.Id, Epoch: epoch}, JobId: task.JobId})
			if (err == nil) != good {
				t.Errorf("agent %d (its own task: %v) asks for attempt %d: %v", i+1, own, epoch, err)
			}
		}
	}
}

// reads is a task script that tries several ways to read the private key at the path $1.
const reads = `key=$1
try() { "$@" 2>/dev/null | grep -q "PRIVATE KEY" && echo "read by: $*"; }
try cat "$key"
ln -s "$key" link; try cat link
ln "$key" hard 2>/dev/null; try cat hard
cp "$(command -v cat)" mine; chmod u+s mine; try ./mine "$key"
try unshare -Ur cat "$key"
for p in /proc/[0-9]*; do try cat "$p/root$key"; done
ln -s "$key" out/key 2>/dev/null
ln "$key" out/hard 2>/dev/null
echo tried
`

// TestTaskCannotReadCAPrivateKey runs a task on the server's host, which is a supported setup.
// Anyone with the CA key could issue any certificate.
func TestTaskCannotReadCAPrivateKey(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("without root, agent and server run as the user that runs the tasks")
	}
	c := shared
	key := filepath.Join(c.Servers[0].DataDir, "ca.key")
	if text, err := os.ReadFile(key); err != nil || !bytes.Contains(text, []byte("PRIVATE KEY")) {
		t.Fatalf("%v: there is no key to be read", err)
	}
	work := t.TempDir()
	job := filepath.Join(work, "job.yaml")
	if err := os.WriteFile(job, fmt.Appendf(nil, "name: curious\nqueue: vision\ncommand: [sh, -c, %q, sh, %q]\noutputs: [{path: out, artifact: found}]\n", "mkdir -p out\n"+reads, key), 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := c.as(c.member, "run", "--follow", job)
	if !strings.Contains(out, "tried") || strings.Contains(out, "read by") {
		t.Errorf("%v: %s", err, out)
	}
	pulled := filepath.Join(work, "pulled")
	if out, err := c.as(c.member, "data", "pull", "found", pulled); err == nil { // the job's output may not have been published
		found, _ := exec.Command("grep", "-rl", "PRIVATE KEY", pulled).Output()
		if len(found) > 0 {
			t.Errorf("its results hold the key: %s %s", found, out)
		}
	}
	refused(t, `is not allowed to run as "root"`)(c.as(c.member, "run", "--queue", "vision", "--user", "root", "--", "cat", key))
	refused(t, "")(c.as(c.member, "plan", "--queue", "vision", "--mount", filepath.Dir(key)+":/data", "--", "cat", "/data/ca.key"))
}

// TestLoginTokenIsSingleUse checks that a used token is worthless, for example to someone who later
// finds it in a log.
func TestLoginTokenIsSingleUse(t *testing.T) {
	c := shared
	token, err := c.Run(c.ctx, "token", "create", "--for", "erin", "--role", "viewer", "--queue", "vision", "--quiet")
	if err != nil {
		t.Fatal(err)
	}
	login := func(dir string) (string, error) {
		return c.as(filepath.Join(t.TempDir(), dir), "login", strings.TrimSpace(token), "--server", c.Servers[0].Addr)
	}
	if out, err := login("erin"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	refused(t, "used")(login("thief"))
}

// TestCrossOriginWritesAreRejected checks the protection against cross-site request forgery. A
// browser sends its client certificate regardless of which page makes the request.
func TestCrossOriginWritesAreRejected(t *testing.T) {
	c := shared
	tlsDir := filepath.Join(c.ClientDir(), "tls")
	admin, err := tls.LoadX509KeyPair(filepath.Join(tlsDir, "node.crt"), filepath.Join(tlsDir, "node.key"))
	if err != nil {
		t.Fatal(err)
	}
	for _, from := range []http.Header{{"Origin": {"https://page.example"}}, {"Sec-Fetch-Site": {"cross-site"}}, {"Origin": {"null"}}} {
		if status := c.http(t, &admin, "POST", "/api/v1/jobs", from); status != http.StatusForbidden {
			t.Errorf("a page with %v gets %d", from, status)
		}
	}
	if out, err := c.Run(c.ctx, "ps", "-a"); err != nil || strings.Contains(out, "stranger") {
		t.Errorf("%v: %s", err, out)
	}
}

// TestNamesCannotInjectEscapesOrFormulas checks that job and user names cannot inject terminal
// escape sequences or spreadsheet formulas.
func TestNamesCannotInjectEscapesOrFormulas(t *testing.T) {
	c := shared
	for _, name := range []string{"\x1b[2Jcleared", "=1+1", "@sum", "a\nb", "<b>"} {
		refused(t, "name")(c.as(c.member, "run", "--queue", "vision", "--name", name, "--", "true"))
		refused(t, "")(c.Run(c.ctx, "token", "create", "--for", name, "--role", "viewer", "--queue", "vision"))
	}
	if out, err := c.as(c.member, "run", "--queue", "vision", "--name", "plain", "--wait", "--", "sh", "-c", `printf '\033[2J=1+1\n'; exit 3`); err == nil {
		t.Fatalf("the job did not fail: %s", out)
	}
	for _, args := range [][]string{{"ps", "-a"}, {"why", "plain"}, {"history", "export", "--format", "csv"}} {
		out, err := c.Run(c.ctx, args...)
		if err != nil || strings.ContainsRune(out, '\x1b') {
			t.Errorf("%v: %v %q", args, err, out)
		}
		if args[0] != "history" {
			continue
		}
		rows, err := csv.NewReader(strings.NewReader(out)).ReadAll()
		if err != nil || len(rows) < 2 {
			t.Fatalf("%v: %s", err, out)
		}
		for _, cell := range rows[len(rows)-1] {
			if strings.HasPrefix(cell, "=") || strings.HasPrefix(cell, "@") {
				t.Errorf("a cell is a formula: %q", cell)
			}
		}
	}
}
