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
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// cluster is shared by all tests in the package. A test must leave it unchanged, apart from
// finished jobs.
type cluster struct {
	*rig.Cluster
	ctx    context.Context
	member string // client directory of a member of the queue vision
}

var shared *cluster

func TestMain(m *testing.M) { os.Exit(runTestsWithCluster(m)) }

func runTestsWithCluster(m *testing.M) (exitCode int) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "llmos-security-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	shared, err = startCluster(ctx, dir)
	if shared != nil { // also clean up after an incomplete setup
		defer shared.Close()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

func startCluster(ctx context.Context, dir string) (*cluster, error) {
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
	_, err = c.runCLIAs(c.member, "login", strings.TrimSpace(token), "--server", c.Servers[0].Addr)
	return c, err
}

// runCLIAs runs an llmos command with the credentials in the given client directory, and returns its
// combined output.
func (c *cluster) runCLIAs(client string, args ...string) (output string, _ error) {
	ctx, cancel := context.WithTimeout(c.ctx, wait.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.LLMOS(), args...)
	cmd.Env = append(os.Environ(), "LLMOS_CLIENT_DIR="+client)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// checkRejected returns a function that fails the test unless a command failed with output that
// contains word.
func checkRejected(t *testing.T, word string) func(string, error) {
	return func(out string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(out, word) {
			t.Errorf("the command returned error %v and printed %q, want a failure with %q", err, out, word)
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
			t.Errorf("SubmitJob() on %s without credentials created job %s, want an error", addr, resp.JobId)
		}
	}
	if status := c.sendHTTPRequest(t, nil, "POST", "/api/v1/jobs", nil); status != http.StatusUnauthorized {
		t.Errorf("POST /api/v1/jobs without credentials returned %d, want 401", status)
	}
	if out, err := c.runCLIAs(c.member, "ps", "-a"); err != nil || strings.Contains(out, "stranger") {
		t.Errorf("llmos ps returned error %v and printed %q, want no job from the unauthenticated client", err, out)
	}
}

// sendHTTPRequest sends a request to the server's HTTP API and returns the status code. If creds is nil,
// the request has no client certificate.
func (c *cluster) sendHTTPRequest(t *testing.T, creds *tls.Certificate, method, path string, header http.Header) (statusCode int) {
	t.Helper()
	conf := &tls.Config{InsecureSkipVerify: true}
	if creds != nil {
		conf.Certificates = []tls.Certificate{*creds}
	}
	client := &http.Client{Timeout: wait.Timeout, Transport: &http.Transport{TLSClientConfig: conf, DisableKeepAlives: true}}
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
	user := loadCredentials(t, filepath.Join(c.member, "tls"))
	agent := loadCredentials(t, filepath.Join(c.Agents[0].DataDir, "tls"))
	checkDenied := func(what string, err error) {
		t.Helper()
		if kind := fault.Kind(err); kind != pb.ErrorKind_ERROR_KIND_DENIED {
			t.Errorf("%s: the call returned %v, want a denial", what, err)
		}
	}
	session, err := pb.NewSessionServiceClient(dial(t, c.Servers[0].Addr, user, pb.MemberRole_MEMBER_ROLE_SERVER)).Connect(c.ctx)
	if err == nil {
		_, err = session.Recv()
	}
	checkDenied("a user opens an agent session", err)
	logs, err := pb.NewAgentServiceClient(dial(t, c.Agents[0].Addr, user, pb.MemberRole_MEMBER_ROLE_AGENT)).ReadLogs(c.ctx, &pb.ReadLogsRequest{JobId: "any"})
	if err == nil {
		_, err = logs.Recv()
	}
	checkDenied("a user requests logs from an agent", err)
	_, err = pb.NewClusterServiceClient(dial(t, c.Servers[0].Addr, agent, pb.MemberRole_MEMBER_ROLE_SERVER)).CreateJoinToken(c.ctx, &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_SERVER})
	checkDenied("an agent creates a server token", err)
	checkRejected(t, "is not allowed to add users")(c.runCLIAs(c.member, "token", "create", "--role", "server"))
}

func loadCredentials(t *testing.T, dir string) *transport.Credentials {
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
	if out, err := c.runCLIAs(c.member, "run", "--queue", "vision", "--name", "lasting", "--", "sleep", "600"); err != nil {
		t.Fatalf("llmos run failed: %v: %s", err, out)
	}
	defer func() { _, _ = c.runCLIAs(c.member, "stop", "lasting") }()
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
		creds := loadCredentials(t, filepath.Join(agent.DataDir, "tls"))
		tasks := pb.NewTaskServiceClient(dial(t, c.Servers[0].Addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER))
		own := creds.Identity().MemberID == task.NodeId
		for epoch, good := range map[uint64]bool{task.Epoch: own, task.Epoch + 1: false, 0: false} {
			_, err := tasks.GetForTask(c.ctx, &pb.GetForTaskRequest{Task: &pb.Attempted{TaskId: task.Id, Epoch: epoch}, JobId: task.JobId})
			if (err == nil) != good {
				t.Errorf("GetForTask() by agent %d (owns the task: %v) for attempt %d returned %v, want success only for the owner's current attempt", i+1, own, epoch, err)
			}
		}
	}
}

// readKeyScript is a task script that tries several ways to read the private key at the path $1.
const readKeyScript = `key=$1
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
		t.Skip("without root, the agent, the server and the tasks all run as the same user")
	}
	c := shared
	key := filepath.Join(c.Servers[0].DataDir, "ca.key")
	if text, err := os.ReadFile(key); err != nil || !bytes.Contains(text, []byte("PRIVATE KEY")) {
		t.Fatalf("cannot read a private key from the server's ca.key (error: %v)", err)
	}
	work := t.TempDir()
	job := filepath.Join(work, "job.yaml")
	if err := os.WriteFile(job, fmt.Appendf(nil, "name: curious\nqueue: vision\ncommand: [sh, -c, %q, sh, %q]\noutputs: [{path: out, artifact: found}]\n", "mkdir -p out\n"+readKeyScript, key), 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := c.runCLIAs(c.member, "run", "--follow", job)
	if !strings.Contains(out, "tried") || strings.Contains(out, "read by") {
		t.Errorf("llmos run returned error %v and printed %q, want a finished script that could not read the key", err, out)
	}
	pulled := filepath.Join(work, "pulled")
	if out, err := c.runCLIAs(c.member, "data", "pull", "found", pulled); err == nil { // the job's output may not have been published
		found, _ := exec.Command("grep", "-rl", "PRIVATE KEY", pulled).Output()
		if len(found) > 0 {
			t.Errorf("the job's output files %s contain the CA key, want no key; llmos data pull printed %s", found, out)
		}
	}
	checkRejected(t, `is not allowed to run as "root"`)(c.runCLIAs(c.member, "run", "--queue", "vision", "--user", "root", "--", "cat", key))
	checkRejected(t, "")(c.runCLIAs(c.member, "plan", "--queue", "vision", "--mount", filepath.Dir(key)+":/data", "--", "cat", "/data/ca.key"))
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
		return c.runCLIAs(filepath.Join(t.TempDir(), dir), "login", strings.TrimSpace(token), "--server", c.Servers[0].Addr)
	}
	if out, err := login("erin"); err != nil {
		t.Fatalf("the first llmos login failed: %v: %s", err, out)
	}
	checkRejected(t, "used")(login("thief"))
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
		if status := c.sendHTTPRequest(t, &admin, "POST", "/api/v1/jobs", from); status != http.StatusForbidden {
			t.Errorf("POST /api/v1/jobs with the header %v returned %d, want 403", from, status)
		}
	}
	if out, err := c.Run(c.ctx, "ps", "-a"); err != nil || strings.Contains(out, "stranger") {
		t.Errorf("llmos ps returned error %v and printed %q, want no job from a cross-origin request", err, out)
	}
}

// TestNamesCannotInjectEscapesOrFormulas checks that job and user names cannot inject terminal
// escape sequences or spreadsheet formulas.
func TestNamesCannotInjectEscapesOrFormulas(t *testing.T) {
	c := shared
	for _, name := range []string{"\x1b[2Jcleared", "=1+1", "@sum", "a\nb", "<b>"} {
		checkRejected(t, "name")(c.runCLIAs(c.member, "run", "--queue", "vision", "--name", name, "--", "true"))
		checkRejected(t, "")(c.Run(c.ctx, "token", "create", "--for", name, "--role", "viewer", "--queue", "vision"))
	}
	if out, err := c.runCLIAs(c.member, "run", "--queue", "vision", "--name", "plain", "--wait", "--", "sh", "-c", `printf '\033[2J=1+1\n'; exit 3`); err == nil {
		t.Fatalf("llmos run --wait succeeded with the output %q, want the job's exit code 3", out)
	}
	for _, args := range [][]string{{"ps", "-a"}, {"why", "plain"}, {"history", "export", "--format", "csv"}} {
		out, err := c.Run(c.ctx, args...)
		if err != nil || strings.ContainsRune(out, '\x1b') {
			t.Errorf("llmos %v returned error %v and printed %q, want no escape character", args, err, out)
		}
		if args[0] != "history" {
			continue
		}
		rows, err := csv.NewReader(strings.NewReader(out)).ReadAll()
		if err != nil || len(rows) < 2 {
			t.Fatalf("llmos history export printed invalid or empty CSV (error: %v): %s", err, out)
		}
		for _, cell := range rows[len(rows)-1] {
			if strings.HasPrefix(cell, "=") || strings.HasPrefix(cell, "@") {
				t.Errorf("the CSV cell %q is a spreadsheet formula, want plain text", cell)
			}
		}
	}
}
