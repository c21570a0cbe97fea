package taskapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	osexec "os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	"llmos/agent/taskenv"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// fakeLeader is a fake cluster leader that records the requests that it receives.
type fakeLeader struct {
	pb.UnimplementedTaskServiceServer
	mu    sync.Mutex
	asked []proto.Message
}

func (l *fakeLeader) recordRequest(m proto.Message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked = append(l.asked, m)
}

func (l *fakeLeader) lastRequest() proto.Message {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.asked[len(l.asked)-1]
}

func (l *fakeLeader) SubmitForTask(_ context.Context, req *pb.SubmitForTaskRequest) (*pb.SubmitForTaskResponse, error) {
	l.recordRequest(req)
	if string(req.File) == "bad" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "this is no job").Hint("write one").At("roles", 3)
	}
	return &pb.SubmitForTaskResponse{JobId: "step-1"}, nil
}

func (l *fakeLeader) GetForTask(_ context.Context, req *pb.GetForTaskRequest) (*pb.GetForTaskResponse, error) {
	l.recordRequest(req)
	if req.JobId == "" {
		return &pb.GetForTaskResponse{JobId: "train-1", Peers: []*pb.TaskPeer{{Role: "worker", Host: "a"}, {Rank: 1, Role: "worker", Index: 1, Host: "b"}}}, nil
	}
	return &pb.GetForTaskResponse{JobId: req.JobId, State: pb.JobState_JOB_STATE_FAILED, Reason: "exit 3", ExitCode: 3}, nil
}

// serverHarness is a test harness for a task API Server and its fake leader. If a task's shim is
// the test process, the server treats the test's requests as coming from that task.
type serverHarness struct {
	t        *testing.T
	sockets  *Server
	leader   *fakeLeader
	reported chan exec.Progress
}

func newServerHarness(t *testing.T) *serverHarness {
	n := &serverHarness{t: t, leader: &fakeLeader{}, reported: make(chan exec.Progress, 1)}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	pb.RegisterTaskServiceServer(server, n.leader)
	go server.Serve(l)
	n.sockets = NewServer(Config{Site: taskenv.Site{TasksDir: t.TempDir(), NodeName: "gpu-1", Node: func() *pb.Node { return &pb.Node{Addr: "10.0.0.1:7301"} }},
		Servers: func() []string { return []string{l.Addr().String()} },
		Dial: func(addr string) (*grpc.ClientConn, error) {
			return grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
		},
		OnProgress: func(id string, progress exec.Progress) { n.reported <- progress }, Log: slog.New(slog.NewTextHandler(io.Discard, nil))})
	t.Cleanup(func() { n.sockets.Close(); server.Stop() })
	return n
}

// openTaskSocket creates a task of a job with the given world size, records the PID shim as the
// task's shim, and opens the task's socket.
func (n *serverHarness) openTaskSocket(id string, world int32, shim int) *TaskSocket {
	n.t.Helper()
	dir := n.sockets.Site.TaskDir(id)
	stat, err := procfs.ReadStat(shim)
	if err != nil {
		n.t.Fatal(err)
	}
	claim := fmt.Sprintf(`{"boot_id": %q, "pid": %d, "start_ticks": %d}`, procfs.BootID(), shim, stat.StartTicks)
	if err := os.MkdirAll(filepath.Dir(n.sockets.Site.APISocketPath(id)), 0o755); err != nil {
		n.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "claim"), []byte(claim), 0o600); err != nil {
		n.t.Fatal(err)
	}
	s := n.sockets.OpenSocket(&pb.Assignment{Task: &pb.Task{Id: id, JobId: "train-1", Epoch: 2, Role: "worker"}, JobName: "train", Attempt: &pb.Attempt{WorldSize: world},
		Inputs: []*pb.AssignedInput{{Name: "corpus@7", Path: "corpus"}}})
	if s == nil {
		n.t.Fatalf("opening the API socket of task %s returned nil, want a socket", id)
	}
	s.MarkTaskStarted()
	n.t.Cleanup(s.Close)
	return s
}

// newTaskClient returns an HTTP client that connects to the socket of the task id.
func (n *serverHarness) newTaskClient(id string) *http.Client {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		dir, err := os.Open(filepath.Dir(n.sockets.Site.APISocketPath(id)))
		if err != nil {
			return nil, err
		}
		defer dir.Close()
		return (&net.Dialer{}).DialContext(ctx, "unix", fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(n.sockets.Site.APISocketPath(id))))
	}}
	n.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

// sendRequest sends a request, and returns the status code and the response body with its
// whitespace removed.
func sendRequest(t *testing.T, c *http.Client, method, path, body string, header ...string) string {
	t.Helper()
	req, err := http.NewRequest(method, "http://llmos"+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	var text bytes.Buffer
	if len(raw) > 0 {
		if err := json.Compact(&text, raw); err != nil {
			t.Fatalf("the response body is not valid JSON: %s: %s", err, raw)
		}
	}
	return strings.TrimSpace(fmt.Sprintf("%d %s", resp.StatusCode, text.String()))
}

// TestTaskAPIReturnsExpectedResponses sends a series of valid and invalid requests, and compares
// each complete response.
func TestTaskAPIReturnsExpectedResponses(t *testing.T) {
	n := newServerHarness(t)
	n.openTaskSocket("train-1.e2.r0", 2, os.Getpid())
	c := n.newTaskClient("train-1.e2.r0")
	refused := func(status int, kind, message, hint, field string, line int) string {
		return fmt.Sprintf(`%d {"error":{"kind":"ERROR_KIND_%s","message":%s,"hint":%s,"field":%q,"line":%d,"leader_addr":""}}`, status, kind, quoteJSON(message), quoteJSON(hint), field, line)
	}
	const others = `the task API has no endpoint %s "%s"`
	for _, x := range []struct{ method, path, body, want string }{
		{"GET", "/v1/task", "", `200 {"task_id":"train-1.e2.r0","job_id":"train-1","job_name":"train","queue":"default","epoch":"2","role":"worker","index":0,"rank":0,"world_size":2,"node":"gpu-1",` +
			`"peers":[{"rank":0,"role":"worker","index":0,"host":"a"},{"rank":1,"role":"worker","index":1,"host":"b"}],"inputs":[{"artifact":"corpus@7","path":"corpus"}]}`},
		{"GET", "/v1/jobs/step-1", "", `200 {"job_id":"step-1","state":"JOB_STATE_FAILED","reason":"exit 3","exit_code":3,"peers":[]}`},
		{"POST", "/v1/jobs", "command: x", `200 {"job_id":"step-1","repeated_request":false,"warnings":[]}`},
		{"POST", "/v1/jobs", "bad", refused(400, "INVALID", "this is no job", "write one", "roles", 3)},
		{"POST", "/v1/jobs", strings.Repeat("x", limits.SpecBytes+1), refused(429, "LIMIT", fmt.Sprintf("the request body is larger than %d bytes", limits.SpecBytes), "", "", 0)},
		{"GET", "/v1/jobs", "", refused(404, "NOT_FOUND", fmt.Sprintf(others, "GET", "/v1/jobs"), "the endpoints are "+supportedRoutes, "", 0)},
		{"DELETE", "/v1/jobs/step-1", "", refused(404, "NOT_FOUND", fmt.Sprintf(others, "DELETE", "/v1/jobs/step-1"), "the endpoints are "+supportedRoutes, "", 0)},
		{"POST", "/v1/progress", `{"step": -1}`, refused(400, "INVALID", `invalid step count "-1"`, "use an integer that is 0 or greater", "step", 0)},
		{"POST", "/v1/progress", `{"loss": 1e999}`, refused(400, "INVALID", `"1e999" is not a finite number`, "", "loss", 0)},
		{"POST", "/v1/progress", `{"a b": 1}`, refused(400, "INVALID", "a metric name must be 1 to 64 bytes long and must not contain whitespace or =", "", "a b", 0)},
		{"POST", "/v1/progress", `step=1`, refused(400, "INVALID", "a progress report must be a non-empty JSON object with numeric values", `for example, send {"step": 120, "steps": 400, "loss": 1.83}`, "", 0)},
	} {
		if got := sendRequest(t, c, x.method, x.path, x.body); got != x.want {
			t.Errorf("%s %s with the body %.40q returned\n%s, want\n%s", x.method, x.path, x.body, got, x.want)
		}
	}
	if got := sendRequest(t, c, "POST", "/v1/progress", `{"step": 120, "steps": 400, "loss": 1.83}`); got != "204" {
		t.Errorf("POST /v1/progress returned %s, want 204", got)
	}
	if p := <-n.reported; p.Step != 120 || p.Steps != 400 || !maps.Equal(p.Values, map[string]float64{"loss": 1.83}) || p.TimeMS == 0 {
		t.Errorf("the server reported the progress %+v, want step 120 of 400 with loss 1.83 and a timestamp", p)
	}
}

func quoteJSON(text string) string {
	raw, _ := json.Marshal(text) // Marshaling a string cannot fail.
	return string(raw)
}

// TestForwardedRequestHasAttemptAndRequestID checks that a request to the leader identifies the
// task's attempt and has an ID that makes it idempotent.
func TestForwardedRequestHasAttemptAndRequestID(t *testing.T) {
	n := newServerHarness(t)
	n.openTaskSocket("train-1.e2.r0", 1, os.Getpid())
	c := n.newTaskClient("train-1.e2.r0")
	of := &pb.Attempted{TaskId: "train-1.e2.r0", Epoch: 2}
	sendRequest(t, c, "POST", "/v1/jobs", "command: x", "Idempotency-Key", "one")
	if want := (&pb.SubmitForTaskRequest{Task: of, RequestId: "one", File: []byte("command: x")}); !proto.Equal(n.leader.lastRequest(), want) {
		t.Errorf("the leader received %v, want %v", n.leader.lastRequest(), want)
	}
	spec := &pb.JobSpec{Name: "step"}
	raw, err := proto.Marshal(spec)
	if err != nil {
		t.Fatal(err)
	}
	sendRequest(t, c, "POST", "/v1/jobs", string(raw), "Content-Type", protobufContentType)
	if got := n.leader.lastRequest().(*pb.SubmitForTaskRequest); !proto.Equal(got.Spec, spec) || got.RequestId == "" || len(got.File) > 0 {
		t.Errorf("the leader received %v, want the spec and a request ID, without a file", got)
	}
	if got := sendRequest(t, c, "GET", "/v1/task", ""); !strings.Contains(got, `"peers":[{"rank":0,"role":"worker","index":0,"host":"10.0.0.1"}]`) {
		t.Errorf("GET /v1/task for a single-task job returned %s, want the task as its only peer", got)
	}
}

// TestSocketRejectsProcessOfOtherTask checks that a task's socket rejects a process of another
// task, even of the same user, and that the rejected requests do not count toward the task's
// limits.
func TestSocketRejectsProcessOfOtherTask(t *testing.T) {
	n := newServerHarness(t)
	shim := osexec.Command("sleep", "600")
	if err := shim.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = shim.Process.Kill(); _ = shim.Wait() })
	n.openTaskSocket("other-1.e1.r0", 1, shim.Process.Pid)
	want := `403 {"error":{"kind":"ERROR_KIND_DENIED","message":"this socket belongs to task other-1.e1.r0, and the calling process is not part of that task",` +
		`"hint":"use your own task's socket, whose path is in $LLMOS_API","field":"","line":0,"leader_addr":""}}`
	for range 2 * maxForeignConns {
		if got := sendRequest(t, n.newTaskClient("other-1.e1.r0"), "GET", "/v1/task", ""); got != want {
			t.Fatalf("a request on another task's socket returned\n%s, want\n%s", got, want)
		}
	}
}

// TestClientReconnectsAfterAgentRestart checks that a restarted agent replaces the old socket, and
// that an existing client keeps working.
func TestClientReconnectsAfterAgentRestart(t *testing.T) {
	n := newServerHarness(t)
	first := n.openTaskSocket("train-1.e2.r0", 1, os.Getpid())
	c := n.newTaskClient("train-1.e2.r0")
	before := sendRequest(t, c, "GET", "/v1/task", "")
	first.Close()
	if _, err := c.Get("http://llmos/v1/task"); err == nil {
		t.Error("a request on a closed socket succeeded, want an error")
	}
	n.openTaskSocket("train-1.e2.r0", 1, os.Getpid())
	if after := sendRequest(t, c, "GET", "/v1/task", ""); after != before {
		t.Errorf("GET /v1/task after an agent restart returned %s, want %s", after, before)
	}
}

func TestTaskAPIRateLimitsRequests(t *testing.T) {
	n := newServerHarness(t)
	n.openTaskSocket("train-1.e2.r0", 1, os.Getpid())
	c := n.newTaskClient("train-1.e2.r0")
	for i := range 10 * leaderRequestsBurst {
		if got := sendRequest(t, c, "GET", "/v1/jobs/step-1", ""); strings.HasPrefix(got, "429 ") {
			if i < leaderRequestsBurst {
				t.Errorf("the task API returned 429 after %d requests, want a burst of %d allowed", i, leaderRequestsBurst)
			}
			return
		}
	}
	t.Error("the task API never returned 429, want requests rate limited")
}

func processCPUTime(b *testing.B) int64 {
	var used unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &used); err != nil {
		b.Fatal(err)
	}
	return used.Utime.Nano() + used.Stime.Nano()
}

// BenchmarkOpen measures the agent's cost for a task that never uses the API: the time to open the
// socket, and the memory held while the task runs.
func BenchmarkOpen(b *testing.B) {
	site := taskenv.Site{TasksDir: b.TempDir()}
	sockets := NewServer(Config{Site: site, Log: slog.New(slog.NewTextHandler(io.Discard, nil))})
	tasks := make([]*pb.Assignment, b.N)
	for i := range tasks {
		tasks[i] = &pb.Assignment{Task: &pb.Task{Id: fmt.Sprint("t", i)}}
		if err := os.MkdirAll(filepath.Dir(site.APISocketPath(tasks[i].Task.Id)), 0o755); err != nil {
			b.Fatal(err)
		}
	}
	open := make([]*TaskSocket, b.N)
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	began := processCPUTime(b)
	b.ResetTimer()
	for i, a := range tasks {
		open[i] = sockets.OpenSocket(a)
	}
	b.StopTimer()
	b.ReportMetric(float64(processCPUTime(b)-began)/float64(b.N), "cpu-ns/op")
	runtime.GC()
	runtime.ReadMemStats(&after)
	b.ReportMetric(float64(after.HeapAlloc+after.StackInuse-before.HeapAlloc-before.StackInuse)/float64(b.N), "held-B/op")
	for _, s := range open {
		s.Close()
	}
}

// TestProxyForwardsRequestsWithTaskIdentity checks that the proxy forwards a task's cluster requests
// under that task's identity, whatever identity the request claims.
func TestProxyForwardsRequestsWithTaskIdentity(t *testing.T) {
	n := newServerHarness(t)
	asked := make(chan *http.Request, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { asked <- r }))
	t.Cleanup(server.Close)
	n.sockets.Connect = func(ctx context.Context, _, alpn string) (net.Conn, error) {
		if alpn != transport.ProtoHTTP {
			return nil, errors.New("it speaks " + alpn)
		}
		return (&net.Dialer{}).DialContext(ctx, "tcp", server.Listener.Addr().String())
	}
	n.openTaskSocket("train-1.e2.r0", 1, os.Getpid())
	c := n.newTaskClient("train-1.e2.r0")
	if got := sendRequest(t, c, "GET", "/api/v1/jobs?all", "", "Llmos-Task", "other-1.e1.r0", "Llmos-Caller", "server/s-1", "Authorization", "Bearer x", "Cookie", "a=b"); got != "200" {
		t.Fatalf("GET /api/v1/jobs through the proxy returned %s, want 200", got)
	}
	r := <-asked
	if h := r.Header; r.URL.String() != "/api/v1/jobs?all" || !slices.Equal(h.Values("Llmos-Task"), []string{"train-1.e2.r0"}) ||
		h.Get("Llmos-Caller")+h.Get("Authorization")+h.Get("Cookie") != "" {
		t.Errorf("the proxy forwarded %s with the headers %v, want only the task's own identity and no credentials", r.URL, h)
	}
	secrets := httptest.NewRecorder()
	n.sockets.getOrStartProxy().serveGRPC(secrets, httptest.NewRequest("POST", pb.SecretKeeper_GetSecrets_FullMethodName, nil))
	if got := secrets.Header().Get("Grpc-Status"); got != "7" {
		t.Errorf("the proxy returned the status %q for an agent-only RPC, want 7 (permission denied)", got)
	}
}
