package web

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

const testClusterID = "c-test"

// fakeClusterService is a fake ClusterService that returns the responses that a test configures,
// and records its calls.
type fakeClusterService struct {
	pb.UnimplementedClusterServiceServer
	fail      error
	watch     func(req *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error
	logs      []*pb.LogChunk
	execEnded chan struct{} // closed when the client of an Exec call has disconnected

	mu          sync.Mutex
	calls       []string
	lastRequest proto.Message
	by          string
}

func (c *fakeClusterService) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	c.recordCall(ctx, info.FullMethod, req.(proto.Message))
	if c.fail != nil {
		return nil, c.fail
	}
	if err := auth.RunDeferredDecode(ctx); err != nil {
		return nil, err
	}
	return handler(ctx, req)
}

func (c *fakeClusterService) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	c.recordCall(ss.Context(), info.FullMethod, nil)
	if c.fail != nil {
		return c.fail
	}
	return handler(srv, ss)
}

func (c *fakeClusterService) recordCall(ctx context.Context, method string, req proto.Message) {
	who, _ := transport.PeerIdentity(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls, c.lastRequest, c.by = append(c.calls, method), req, who.MemberID
}

func (c *fakeClusterService) GetJob(_ context.Context, req *pb.GetJobRequest) (*pb.JobView, error) {
	if req.JobId == "nobody" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q", req.JobId)
	}
	return &pb.JobView{Job: &pb.Job{Id: "train-1", Spec: &pb.JobSpec{Roles: []*pb.RoleSpec{{Count: 2}}}}}, nil
}

func (c *fakeClusterService) SubmitJob(_ context.Context, req *pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
	if req.Spec.GetName() == "taken" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the name is taken").At("name", 0)
	}
	return &pb.SubmitJobResponse{JobId: "train-1"}, nil
}

func (c *fakeClusterService) WatchJob(req *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
	return c.watch(req, stream)
}

func (c *fakeClusterService) ReadLogs(req *pb.ReadLogsRequest, stream grpc.ServerStreamingServer[pb.LogChunk]) error {
	c.mu.Lock()
	c.lastRequest = proto.CloneOf(req)
	c.mu.Unlock()
	for _, chunk := range c.logs {
		if err := stream.Send(chunk); err != nil {
			return err
		}
	}
	return nil
}

// fakeLeader is a fake leader with an empty state.
type fakeLeader struct{ *fsm.FSM }

func (s fakeLeader) LocalState() *state.State           { return s.State() }
func (fakeLeader) Leader() (id, addr string, isMe bool) { return "s-1", "", true }
func (fakeLeader) Stopping() <-chan struct{}            { return nil }
func (fakeLeader) ClusterID() string                    { return testClusterID }
func (fakeLeader) Now() time.Time                       { return time.UnixMilli(0) }
func (fakeLeader) AuditHTTPAuthFailure(_, _, _ string)  {}
func (fakeLeader) SessionKey() []byte                   { return DeriveSessionKey([]byte("secret")) }

func newTestHandler(c *fakeClusterService) http.Handler {
	services := &LocalInvoker{}
	services.AddInterceptors(c.interceptUnary, c.interceptStream)
	registrar := services.TeeRegistrar(grpc.NewServer())
	pb.RegisterClusterServiceServer(registrar, c)
	pb.RegisterAccessServiceServer(registrar, pb.UnimplementedAccessServiceServer{})
	pb.RegisterAuditServiceServer(registrar, pb.UnimplementedAuditServiceServer{})
	pb.RegisterNotifyServiceServer(registrar, pb.UnimplementedNotifyServiceServer{})
	pb.RegisterSecretServiceServer(registrar, pb.UnimplementedSecretServiceServer{})
	return newHandler(services, fakeLeader{fsm.New()})
}

// newUserRequest returns an HTTP request with the client certificate of user bob. Each header has
// the form "NAME: VALUE".
func newUserRequest(method, target, body string, headers ...string) *http.Request {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	who := transport.Identity{ClusterID: testClusterID, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: "u-bob"}
	r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{URIs: []*url.URL{who.URI()}}}}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Set(name, value)
	}
	return r
}

func serveRequest(handler http.Handler, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	return w
}

// decodeErrorResponse decodes the error in a response body.
func decodeErrorResponse(t *testing.T, w *httptest.ResponseRecorder) *pb.Fault {
	t.Helper()
	var body struct{ Error json.RawMessage }
	f := &pb.Fault{}
	if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil {
		t.Fatalf("the response body is not valid JSON: %v: %s", err, w.Body)
	}
	if err := protojson.Unmarshal(body.Error, f); err != nil {
		t.Fatalf("the response body has no valid error object: %v: %s", err, w.Body)
	}
	return f
}

// TestEveryHTTPRouteCallsMatchingRPCAsUser requests every route in the proto annotations. Each must
// call its own RPC with the identity in the client certificate.
func TestEveryHTTPRouteCallsMatchingRPCAsUser(t *testing.T) {
	table := buildRouteTable()
	if len(table) < 35 {
		t.Fatalf("buildRouteTable() returned %d routes, want at least 35", len(table))
	}
	for _, r := range table {
		path := r.path
		for _, name := range r.pathParams() {
			path = strings.ReplaceAll(path, "{"+name+"}", "it-1")
		}
		c := &fakeClusterService{fail: fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "as asked")}
		w := serveRequest(newTestHandler(c), newUserRequest(r.method, path, ""))
		want := r.fullMethod
		if want == pb.ClusterService_ReadLogs_FullMethodName { // The logs route looks up the job first.
			want = pb.ClusterService_GetJob_FullMethodName
		}
		if w.Code != http.StatusConflict || !slices.Contains(c.calls, want) || c.by != "u-bob" {
			t.Errorf("%s %s returned status %d and %s after calls %v by %q, want 409 from a call of %s by u-bob", r.method, path, w.Code, w.Body, c.calls, c.by, want)
		}
	}
}

func TestEveryErrorKindMapsToHTTPStatus(t *testing.T) {
	for kind, name := range pb.ErrorKind_name {
		if kind == 0 {
			continue
		}
		w := serveRequest(newTestHandler(&fakeClusterService{fail: fault.New(pb.ErrorKind(kind), "as asked").Hint("do it").At("roles[0].count", 3)}), newUserRequest("GET", "/api/v1/nodes", ""))
		f := decodeErrorResponse(t, w)
		if httpStatusByKind[pb.ErrorKind(kind)] == 0 || w.Code != httpStatusByKind[pb.ErrorKind(kind)] || f.Kind != pb.ErrorKind(kind) || f.Message != "as asked" || f.Hint != "do it" || f.Field != "roles[0].count" || f.Line != 3 {
			t.Errorf("error kind %s produced status %d and error %v, want the kind's HTTP status and all error fields unchanged", name, w.Code, f)
		}
		if again := w.Header().Get("Retry-After") != ""; again != (w.Code == http.StatusServiceUnavailable) {
			t.Errorf("error kind %s produced Retry-After %q, want the header only with status 503", name, w.Header().Get("Retry-After"))
		}
	}
}

func TestHTTPRequestsAreDecodedIntoRPCMessages(t *testing.T) {
	const yaml = "Content-Type: application/yaml"
	for _, c := range []struct {
		method, target, body string
		headers              []string
		status               int
		want                 string // the expected RPC request as text, or the expected error message
	}{
		{"GET", "/api/v1/jobs?all&limit=7&after=train-1", "", nil, 501, `{"all":true,"limit":7,"after":"train-1"}`},
		{"GET", "/api/v1/jobs", "", nil, 501, `{"limit":100}`},
		{"GET", "/api/v1/nodes?detail", "", nil, 501, `{"detail":true}`},
		{"GET", "/api/v1/nodes?limit=2&after=n-1", "", nil, 501, `{"limit":2,"after":"n-1"}`},
		{"GET", "/api/v1/jobs?limit=1001", "", nil, 400, "limit: the page size must be from 1 to 1000, not 1001 (hint: to get the next page, set the after parameter to the last entry of the current page)"},
		{"GET", "/api/v1/jobs?limit=many", "", nil, 400, `limit: invalid value "many": must be a 32-bit integer`},
		{"GET", "/api/v1/jobs?state=running&state=JOB_STATE_PENDING&brief", "", nil, 501, `{"limit":100,"state":["JOB_STATE_RUNNING","JOB_STATE_PENDING"],"brief":true}`},
		{"GET", "/api/v1/jobs?state=asleep", "", nil, 400, `state: invalid value "asleep": must be one of pending, running, stopping, succeeded, failed, cancelled, scheduled`},
		{"GET", "/api/v1/jobs?al=1", "", nil, 400, `al: there is no parameter "al" (hint: did you mean all?)`},
		{"GET", "/api/v1/reservations?x=1", "", nil, 400, `x: there is no parameter "x" (hint: the valid parameters are fields)`},
		{"GET", "/api/v1/jobs/train-1/series?rank=0", "", nil, 501, `{"job_id":"train-1","rank":0}`},
		{"GET", "/api/v1/jobs/train-1/series", "", nil, 501, `{"job_id":"train-1"}`},
		{"GET", "/api/v1/jobs/train-1?stale=true", "", nil, 200, `{"job_id":"train-1","stale":true}`},
		{"GET", "/api/v1/jobs/train-1?fields=job.id,tasks", "", nil, 200, `{"job_id":"train-1"}`},
		{"GET", "/api/v1/jobs/train-1?fields=jb", "", nil, 400, `fields: JobView has no field "jb" (hint: did you mean job?)`},
		{"GET", "/api/v1/jobs/train-1?job_id=other", "", nil, 400, `job_id: the URL path specifies "train-1", but the request specifies "other" (hint: specify the value only in the URL path)`},
		{"POST", "/api/v1/jobs/train-1:stop", `{"reason": "enough"}`, nil, 501, `{"job_id":"train-1","reason":"enough"}`},
		{"POST", "/api/v1/jobs/train-1:stop", "", nil, 501, `{"job_id":"train-1"}`},
		{"POST", "/api/v1/jobs/train-1:stop?reason=x", "", nil, 400, `reason: there is no parameter "reason" (hint: send the fields of this request in the body, not as query parameters)`},
		{"POST", "/api/v1/servers/10.0.0.1:7300:remove", "", nil, 501, `{"server":"10.0.0.1:7300"}`},
		{"POST", "/api/v1/jobs", `{"spec": {"name": "a"}}`, []string{"Idempotency-Key: k-1"}, 200, `{"request_id":"k-1","spec":{"name":"a"}}`},
		{"POST", "/api/v1/jobs", "{\"spec\":\n {\"nam\": \"a\"}}", nil, 400, `line 2: nam: cannot parse the request body: unknown field "nam" (hint: send JSON that matches the SubmitJobRequest schema in /api/openapi.json, or send a job file with Content-Type: application/yaml)`},
		{"POST", "/api/v1/jobs", "name: a\ncommand: [sleep, 1]\nlabels: {k: \"<b>\"}\n", []string{yaml}, 200, `"name":"a"`},
		{"POST", "/api/v1/jobs", "command: [sleep, 1]\n", []string{yaml}, 200, `"generate_name":"job"`},
		{"POST", "/api/v1/jobs", "command: [sleep, 1]\n", []string{yaml, `Content-Disposition: attachment; filename="dir/Sweep_2.yaml"`}, 200, `"generate_name":"sweep-2"`},
		{"GET", "/api/v1/jobs/train-1/outputs/", "", nil, 404, `job train-1 does not have exactly one output (hint: specify the artifact name in the path: /jobs/train-1/outputs/NAME)`},
		{"GET", "/api/v1/jobs/train-1/outputs/team/model", "", nil, 404,
			`job train-1 has not published the artifact "team/model" (hint: outputs are published after the task succeeds; to see the job's status, run: llmos why train-1)`},
		{"GET", "/api/v1/jobs/nobody/outputs/model", "", nil, 404, `there is no job "nobody"`},
		{"POST", "/api/v1/jobs?update=true", "name: a\ncommand: [sleep, 1]\n", []string{yaml}, 200, `"update":true`},
		{"POST", "/api/v1/jobs", "name: a\ncommand: [sleep, 1]\nworkdir: data\n", []string{yaml}, 400, `line 3: workdir: cannot resolve the relative workdir "data", because the job file was not read from a directory (hint: use an absolute path)`},
		{"POST", "/api/v1/jobs", "command: [sleep, 1]\nname: taken\n", []string{yaml}, 409, "line 2: name: the name is taken"},
		{"POST", "/api/v1/tokens", "name: a", []string{yaml}, 415, "Content-Type: this endpoint accepts JSON, not application/yaml"},
		{"POST", "/api/v1/jobs", "", []string{"Content-Type: multipart/form-data; boundary=x"}, 415, "Content-Type: multipart form data is not supported (hint: send JSON, or send the job file as the request body (curl --data-binary @job.yaml) with Content-Type: application/yaml)"},
		{"POST", "/api/v1/jobs", strings.Repeat(" ", maxBodyBytes+1), nil, 413, "the request body is larger than the limit of 4194304 bytes (hint: store large inputs in files that the tasks read)"},
		{"GET", "/api/v1/nothing", "", nil, 404, `there is no GET "/api/v1/nothing" endpoint (hint: for the list of endpoints, see GET /api/openapi.json)`},
		{"DELETE", "/api/v1/nodes", "", nil, 405, `there is no DELETE "/api/v1/nodes" endpoint (hint: similar endpoints: GET /api/v1/nodes, DELETE /api/v1/nodes/{node_id}, POST /api/v1/nodes/{node_id}:divide, POST /api/v1/nodes/{node_id}:drain, POST /api/v1/nodes/{node_id}:hook, POST /api/v1/nodes/{node_id}:repair, POST /api/v1/nodes/{node_id}:test)`},
		{"GET", "/api/v1/jobs/nobody/logs", "", nil, 404, `there is no job "nobody"`},
		{"GET", "/api/v1/jobs/train-1/logs?cursor=x", "", nil, 400, `cursor: invalid log cursor "x" (hint: use a cursor from the output of llmos logs -o json, such as 1.5120)`},
		{"GET", "/api/v1/jobs/train-1/logs?task_id=x", "", nil, 400, "rank: task_id, copy_of, queue and progress are not supported for this endpoint; select the task with rank"},
	} {
		service := &fakeClusterService{}
		w := serveRequest(newTestHandler(service), newUserRequest(c.method, c.target, c.body, c.headers...))
		got := ""
		if c.want[0] == '{' || c.want[0] == '"' {
			text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(service.lastRequest)
			if err != nil {
				t.Fatal(err)
			}
			got = strings.ReplaceAll(strings.ReplaceAll(string(text), ", ", ","), ": ", ":")
		} else {
			got = fault.Of(decodeErrorResponse(t, w)).Error()
		}
		if w.Code != c.status || got != c.want && (c.want[0] != '"' || !strings.Contains(got, c.want)) {
			t.Errorf("%s %s returned status %d and %s\nwant %d and %s", c.method, c.target, w.Code, got, c.status, c.want)
		}
	}
}

func TestAPIRejectsAnonymousAndCrossOriginRequests(t *testing.T) {
	handler := newTestHandler(&fakeClusterService{})
	anonymous := httptest.NewRequest("GET", "/api/v1/jobs", nil)
	anonymous.TLS = &tls.ConnectionState{}
	w := serveRequest(handler, anonymous)
	if w.Code != 401 || w.Header().Get("WWW-Authenticate") == "" || w.Header().Get("Connection") != "close" {
		t.Errorf("an anonymous request returned status %d and headers %v, want 401 with WWW-Authenticate and Connection: close", w.Code, w.Header())
	}
	for _, c := range []struct {
		headers []string
		status  int
	}{
		{[]string{"Authorization: Basic abc"}, 401},
		{[]string{"Authorization: Bearer abc"}, 401},
		{[]string{"Authorization: Bearer llmos1.c-other." + strings.Repeat("a", 52) + ".t-1." + strings.Repeat("a", 32)}, 401},
		{[]string{"Authorization: Bearer llmos1." + testClusterID + "." + strings.Repeat("a", 52) + ".t-1." + strings.Repeat("a", 32)}, 401},
		{[]string{"Origin: https://evil.example"}, 403},
		{[]string{"Sec-Fetch-Site: cross-site"}, 403},
		{[]string{"Origin: https://example.com"}, 200},
		{[]string{"Sec-Fetch-Site: same-origin", "Origin: https://example.com"}, 200},
	} {
		w := serveRequest(handler, newUserRequest("POST", "/api/v1/jobs", `{"spec":{"name":"a"}}`, c.headers...))
		if w.Code != c.status || w.Header().Get("Access-Control-Allow-Origin") != "" {
			t.Errorf("POST with headers %v returned status %d and %s, want status %d and no CORS header", c.headers, w.Code, w.Body, c.status)
		}
	}
}

func TestMatchingETagReturnsNotModified(t *testing.T) {
	handler := newTestHandler(&fakeClusterService{})
	first := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train-1", ""))
	tag := first.Header().Get("ETag")
	if first.Code != 200 || tag == "" {
		t.Fatalf("GET of a job returned status %d and ETag %q, want 200 and an ETag", first.Code, tag)
	}
	if again := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train-1", "", `If-None-Match: "old", W/`+tag)); again.Code != 304 || again.Body.Len() > 0 {
		t.Errorf("GET with a matching ETag returned status %d and %s, want 304 and an empty body", again.Code, again.Body)
	}
	if other := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train-1", "", `If-None-Match: "old"`)); other.Code != 200 {
		t.Errorf("GET with a stale ETag returned status %d, want 200", other.Code)
	}
}

// FuzzRequest searches for a URL or body that causes an internal server error.
func FuzzRequest(f *testing.F) {
	f.Add("GET", "/api/v1/jobs?all&limit=7", "", "")
	f.Add("POST", "/api/v1/jobs", "name: a\ncommand: x", "application/yaml")
	f.Add("POST", "/api/v1/jobs/a:b:stop", `{"reason": ""}`, "application/json")
	f.Add("PUT", "/api/v1/queues", `{"queues": [{}]}`, "")
	f.Add("GET", "/api/v1/jobs/a%2Fb/logs?rank=-1&find=%00", "", "")
	f.Add("GET", "/api/v1/jobs/a/series?names=loss,gpu&points=-1", "", "")
	f.Add("GET", "/api/v1/jobs/a/ranks/0:exec?tty&rows=1", "", "")
	handler := newTestHandler(&fakeClusterService{watch: func(*pb.WatchJobRequest, grpc.ServerStreamingServer[pb.JobView]) error { return nil }})
	f.Fuzz(func(t *testing.T, method, target, body, kind string) {
		at, err := url.ParseRequestURI(target)
		if err != nil || method == "" {
			return
		}
		r := newUserRequest("GET", "/", body, "Content-Type: "+kind)
		r.Method, r.URL = method, at
		if w := serveRequest(handler, r); w.Code >= 500 && w.Code != http.StatusNotImplemented {
			t.Errorf("%s %s returned status %d and %s, want no server error", method, target, w.Code, w.Body)
		}
	})
}
