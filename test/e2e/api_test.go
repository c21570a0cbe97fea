package e2e

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/test/rig"
)

// TestHTTPAPIReferenceExamplesRun runs the examples in docs/reference/http-api.md.
func TestHTTPAPIReferenceExamplesRun(t *testing.T) {
	slow(t)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t)
	examples := readExamples(t, "docs/reference/http-api.md", "api")
	var addrs []any
	for range 2 {
		port, err := rig.FreePort()
		if err != nil {
			t.Fatal(err)
		}
		addrs = append(addrs, fmt.Sprintf("127.0.0.1:%d", port))
	}
	dev := "/llmos dev --gateway none --listen %s --agent-listen %s"
	if os.Geteuid() == 0 { // a member's tasks cannot run as root
		dev += " --user nobody"
		if err := os.Chmod(filepath.Dir(strings.TrimPrefix(s.env[0], "HOME=")), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	s.background(bin+fmt.Sprintf(dev, addrs...), "dev")
	s.until(bin+"/llmos nodes", "ready")
	s.root, s.env = t.TempDir(), append(s.env, "PATH="+bin+":"+os.Getenv("PATH"), "SERVER="+addrs[0].(string))
	output := ""
	for _, example := range examples {
		if err := os.WriteFile(filepath.Join(s.root, "script"), []byte("set -e\n"+example.Text), 0o600); err != nil {
			t.Fatal(err)
		}
		output += s.run("sh script")
	}
	if len(examples) != 7 {
		t.Errorf("the page has %d examples, want 7", len(examples))
	}
	if strings.Contains(output, `{"error"`) {
		t.Error("a request in the examples returned an error")
	}
	for _, want := range []string{`"nodes_ready":1`, `"devices":[`, `"starts_now":true`, `"job_id":"hello-1"`, `"state":"JOB_STATE_SUCCEEDED"`, "step 1\nstep 2\nstep 3\n@llmos step=3 loss=0.25\nstep 2\n", `"name":"loss"`, `"value":[0.25]`, `"queues":true`, "submitted by ci with 1 task", `"job_id":"nap-1"`} {
		if !strings.Contains(output, want) {
			t.Errorf("the output of the examples does not contain %q", want)
		}
	}
}

// website is a client for the HTTP API of one server, with administrator credentials.
type website struct {
	t      *testing.T
	addr   string
	client *http.Client
}

func newWebsite(t *testing.T, c *rig.Cluster, addr string) *website {
	t.Helper()
	dir := filepath.Join(c.ClientDir(), "tls")
	cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key"))
	if err != nil {
		t.Fatal(err)
	}
	ca, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &website{t: t, addr: addr, client: &http.Client{Timeout: patience,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{cert}}, ForceAttemptHTTP2: true}}}
}

func (w *website) do(method, path, body string) (int, []byte) {
	w.t.Helper()
	req, err := http.NewRequest(method, "https://"+w.addr+path, strings.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	resp, err := w.client.Do(req)
	if err != nil {
		w.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		w.t.Fatal(err)
	}
	return resp.StatusCode, text
}

// first returns the status code and the first line of an endless streaming response.
func (w *website) first(path string) (int, []byte) {
	w.t.Helper()
	resp, err := w.client.Get("https://" + w.addr + path)
	if err != nil {
		w.t.Fatal(err)
	}
	defer resp.Body.Close()
	line, err := bufio.NewReader(resp.Body).ReadBytes('\n')
	if err != nil {
		w.t.Fatal(err)
	}
	return resp.StatusCode, line
}

// description is the part of the OpenAPI document that these tests read.
type description struct {
	OpenAPI string `json:"openapi"`
	Paths   map[string]map[string]struct {
		OperationID string `json:"operationId"`
	} `json:"paths"`
	Components struct {
		Schemas map[string]map[string]any `json:"schemas"`
	} `json:"components"`
}

// request describes one call of an API operation: the path parameter, the query string, the body
// and the expected status code.
type request struct {
	at, query, body string
	status          int
}

// agreeMost is the maximum number of retries when the HTTP and gRPC responses differ.
const agreeMost = 100

// requests lists the calls for every operation. The order matters, because later calls depend on
// earlier ones.
var requests = []struct {
	operation string
	request
}{
	{"SubmitJob", request{"", "", `{"request_id": "seen", "spec": {"name": "seen", "roles": [{"name": "worker", "count": 2, "command": ["sh", "-c", "echo \"<b>$RANK</b>\"; echo @llmos step=1 loss=2.5"], "env": {"A": "\u202eb"}}]}}`, 200}},
	{"SubmitJobs", request{"", "", `{"jobs": [{"request_id": "pair", "spec": {"name": "pair", "roles": [{"name": "worker", "count": 1, "command": ["true"]}]}}, {"request_id": "second", "spec": {"name": "second", "after": [{"job": "pair"}], "roles": [{"name": "worker", "count": 1, "command": ["true"]}]}}]}`, 200}},
	{"WatchJob", request{"seen-1", "", "", 200}},
	{"GetJob", request{"seen-1", "", "", 200}},
	{"ReadLogs", request{"seen-1", "", "", 200}},
	{"ListJobs", request{"", "?all", "", 200}},
	{"ExplainJob", request{"seen-1", "", "", 200}},
	{"GetForecast", request{"seen-1", "", "", 200}},
	{"ListCheckpoints", request{"seen-1", "", "", 200}},
	{"GetSeries", request{"seen-1", "", "", 200}},
	{"GetReport", request{"seen-1", "", "", 200}},
	{"WatchChanges", request{"", "", "", 200}},
	{"UpdateJobs", request{"", "", `{"job_ids": ["seen-1"], "change": {"priority": 60}}`, 409}},
	{"SignalJob", request{"seen-1", "", `{"signal": "USR1"}`, 409}},
	{"StopJob", request{"seen-1", "", `{"reason": "it has ended"}`, 200}},
	{"PlanJob", request{"", "", `{"spec": {"roles": [{"name": "worker", "count": 1, "command": ["true"], "resources": {"gpus": 64}}], "name": "large"}}`, 200}},
	{"ScaleService", request{"seen-1", "", `{"replicas_min": 1, "replicas_max": 2}`, 400}},
	{"SetQueues", request{"", "", `{"queues": [{"name": "vision", "weight": 1}]}`, 200}},
	{"ListQueues", request{"", "", "", 200}},
	{"ListUsage", request{"", "", "", 200}},
	{"CreateReservation", request{"", "", `{"reservation": {"name": "r"}}`, 400}},
	{"ListReservations", request{"", "", "", 200}},
	{"RemoveReservation", request{"r", "", "", 404}},
	{"GetSchedulerConfig", request{"", "", "", 200}},
	{"SetSchedulerConfig", request{"", "", `{}`, 400}},
	{"GetStatus", request{"", "?events", "", 200}},
	{"ListNodes", request{"", "?detail", "", 200}},
	{"DrainNode", request{"nowhere", "", `{}`, 404}},
	{"RepairNode", request{"nowhere", "", `{}`, 404}},
	{"TestNode", request{"nowhere", "", `{}`, 404}},
	{"DivideGPU", request{"nowhere", "", `{}`, 404}},
	{"RemoveNode", request{"nowhere", "", "", 404}},
	{"CreateJoinToken", request{"", "", `{"role": "MEMBER_ROLE_USER"}`, 200}},
	{"CreateAccessKey", request{"", "", `{"queue": "vision"}`, 200}},
	{"ListAccessKeys", request{"", "", "", 200}},
	{"RemoveAccessKey", request{"nothing", "", "", 404}},
	{"ResolveInput", request{"", "", `{"artifact": {"name": "train", "version": 2}}`, 200}},
	{"InspectWorkdir", request{"", "", `{"probe": {"path": "/nowhere"}}`, 200}},
	{"CollectFiles", request{"nothing", "", `{}`, 404}},
	{"PreparePush", request{"", "", `{"name": "weights"}`, 400}},
	{"PublishArtifact", request{"", "", `{"name": "weights"}`, 404}},
	{"ChangeArtifact", request{"", "", `{}`, 400}},
	{"RemoveArtifact", request{"", "", `{"artifact": {"name": "weights"}}`, 404}},
	{"ListArtifacts", request{"", "", "", 200}},
	{"FetchContent", request{"", "", `{}`, 404}},
	{"ListTransfers", request{"", "", "", 200}},
	{"CheckSecurity", request{"", "", "", 200}},
	{"HoldUpgrade", request{"", "", `{"release": true}`, 200}},
	{"FinishUpgrade", request{"", "", `{}`, 200}},
	{"RemoveServer", request{"nowhere", "", `{}`, 404}},
}

// TestHTTPAPIMatchesOpenAPIAndGRPC calls every operation in the OpenAPI document on a server that
// may have to forward to the leader. Each response must match its schema, contain no undocumented
// field, and equal the gRPC response.
func TestHTTPAPIMatchesOpenAPIAndGRPC(t *testing.T) {
	ctx, c := start(t, 2, 1, "2xA100-40GB")
	direct, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer direct.Close()
	w := newWebsite(t, c, c.Servers[1].Addr)
	status, raw := w.do("GET", "/api/openapi.json", "")
	var doc description
	if err := json.Unmarshal(raw, &doc); err != nil || status != 200 || doc.OpenAPI != "3.1.0" {
		t.Fatalf("%d %v: %.200s", status, err, raw)
	}
	schemas := newSchemas(t, doc)
	where := map[string][2]string{} // method and path of each operation
	for path, methods := range doc.Paths {
		for method, o := range methods {
			where[o.OperationID] = [2]string{strings.ToUpper(method), path}
		}
	}
	for _, r := range requests {
		to, known := where[r.operation]
		if !known {
			t.Errorf("%s is not described", r.operation)
			continue
		}
		delete(where, r.operation)
		path := to[1]
		if open := strings.IndexByte(path, '{'); open >= 0 {
			path = path[:open] + r.at + path[strings.IndexByte(path, '}')+1:]
		}
		ask := func() (int, []byte) { return w.do(to[0], path+r.query, r.body) }
		if r.operation == "WatchChanges" {
			ask = func() (int, []byte) { return w.first(path) }
		}
		status, body := ask()
		t.Logf("%s %s%s: %d %.300s", to[0], path, r.query, status, body)
		if status != r.status {
			t.Errorf("%s: %d, want %d: %s", r.operation, status, r.status, body)
			continue
		}
		method := methodOf(t, r.operation)
		schema := string(method.Output().Name())
		if status != 200 {
			schema = "Error"
		}
		said := askGRPC(ctx, t, direct, method, r.request)
		if r.operation == "ReadLogs" {
			for _, rank := range []string{"0", "1"} {
				if text := "<b>" + rank + "</b>\n"; !strings.Contains(string(body), "["+rank+"] "+text) || !strings.Contains(said, base64.StdEncoding.EncodeToString([]byte(text))[:8]) {
					t.Errorf("by HTTP the log is %q, by gRPC %s", body, said)
				}
			}
			continue
		}
		for again := agreeMost; ; again-- {
			last := ""
			for line := range bytes.Lines(body) {
				schemas.hold(schema, line)
				last = string(line)
			}
			a, b := still(t, last), still(t, said)
			if reflect.DeepEqual(a, b) {
				break
			}
			// PlanJob changes nothing, and omits suggestions when its search runs out of time.
			if readOnly := to[0] == "GET" || r.operation == "PlanJob"; !readOnly || again == 0 {
				t.Errorf("%s: by HTTP\n%v\nby gRPC\n%v", r.operation, a, b)
				break
			}
			_, body = ask() // the jobs may have progressed between the two calls
			said = askGRPC(ctx, t, direct, method, r.request)
		}
	}
	for operation := range where {
		t.Errorf("%s is described, and nobody calls it here", operation)
	}
}

func methodOf(t *testing.T, name string) protoreflect.MethodDescriptor {
	t.Helper()
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("llmos.v1.ClusterService." + name))
	if err != nil {
		t.Fatal(err)
	}
	return d.(protoreflect.MethodDescriptor)
}

// schemas validates responses against strict versions of the OpenAPI schemas, which reject
// undocumented fields.
type schemas struct {
	t        *testing.T
	compiler *jsonschema.Compiler
}

func newSchemas(t *testing.T, doc description) *schemas {
	t.Helper()
	for _, s := range doc.Components.Schemas {
		if s["properties"] != nil {
			s["additionalProperties"] = false
		}
	}
	raw, err := json.Marshal(map[string]any{"components": doc.Components})
	if err != nil {
		t.Fatal(err)
	}
	parsed, err := jsonschema.UnmarshalJSON(bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	c := jsonschema.NewCompiler()
	if err := c.AddResource("openapi.json", parsed); err != nil {
		t.Fatal(err)
	}
	return &schemas{t, c}
}

func (s *schemas) hold(name string, body []byte) {
	s.t.Helper()
	schema, err := s.compiler.Compile("openapi.json#/components/schemas/" + name)
	if err != nil {
		s.t.Fatal(err)
	}
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(body))
	if err == nil {
		err = schema.Validate(value)
	}
	if err != nil {
		s.t.Errorf("this is no %s: %v\n%.500s", name, err, body)
	}
}

// moving lists the response fields whose values change between calls. Comparisons ignore them.
var moving = map[string]bool{"index": true, "clock_ms": true, "clock_ahead_ms": true, "commit_index": true, "applied_index": true, "state_hash": true, "state_index": true,
	"last_log_index": true, "state_version_known_for_ms": true, "sample": true, "raise_in_ms": true, "server_id": true, "server_name": true, "last_seen_ms": true, "upgrade": true,
	"past_usage": true, "modify_index": true, "days": true, "events": true,
	"repeated_request": true, "token": true, "expires_ms": true, "key": true, "created_ms": true} // The fields on this line differ when a write is repeated.

// askGRPC sends request r over gRPC. It returns the last response as JSON, or the error in the
// format of the HTTP API.
func askGRPC(ctx context.Context, t *testing.T, c *client.Client, m protoreflect.MethodDescriptor, r request) string {
	t.Helper()
	in, errIn := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
	out, errOut := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	if err := errors.Join(errIn, errOut); err != nil {
		t.Fatal(err)
	}
	req, resp := in.New(), out.New()
	if err := protojson.Unmarshal([]byte(cmp.Or(r.body, "{}")), req.Interface()); err != nil {
		t.Fatal(err)
	}
	if flag := strings.TrimPrefix(r.query, "?"); flag != "" {
		req.Set(m.Input().Fields().ByName(protoreflect.Name(flag)), protoreflect.ValueOfBool(true))
	}
	if m.Name() == "ReadLogs" {
		req.Set(m.Input().Fields().ByName("rank"), protoreflect.ValueOfInt32(-1))
	}
	if r.at != "" { // the path parameter is the request's first field
		req.Set(m.Input().Fields().ByNumber(1), protoreflect.ValueOfString(r.at))
	}
	name, said := fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()), ""
	show := func() {
		text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(resp.Interface())
		if err != nil {
			t.Fatal(err)
		}
		if m.Name() != "ReadLogs" {
			said = ""
		}
		said += string(text)
	}
	if !m.IsStreamingServer() {
		err := c.Invoke(ctx, name, req.Interface(), resp.Interface())
		if show(); err != nil {
			return faultText(t, err)
		}
		return said
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, name)
	if err == nil {
		err = errors.Join(stream.SendMsg(req.Interface()), stream.CloseSend())
	}
	for err == nil {
		if err = stream.RecvMsg(resp.Interface()); err == nil {
			if show(); m.Name() == "WatchChanges" { // this stream never ends
				return said
			}
		}
	}
	if !errors.Is(err, io.EOF) {
		return faultText(t, err)
	}
	return said
}

func faultText(t *testing.T, err error) string {
	t.Helper()
	text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(fault.From(err).Fault)
	if err != nil {
		t.Fatal(err)
	}
	return `{"error":` + string(text) + "}"
}

// still parses a JSON response and removes the fields listed in moving.
func still(t *testing.T, body string) any {
	t.Helper()
	var v any
	if err := json.Unmarshal([]byte(body), &v); err != nil {
		t.Fatalf("%v: %.200s", err, body)
	}
	var strip func(v any)
	strip = func(v any) {
		switch v := v.(type) {
		case map[string]any:
			for key, of := range v {
				if moving[key] || key == "id" && v["secret_sha256"] != nil { // each call creates an API key with a new ID
					delete(v, key)
				}
				strip(of)
			}
		case []any:
			for _, of := range v {
				strip(of)
			}
		}
	}
	strip(v)
	return v
}

// TestWatchOverHTTPSurvivesLeaderFailover watches a job through a follower's HTTP API while the
// leader is killed.
func TestWatchOverHTTPSurvivesLeaderFailover(t *testing.T) {
	ctx, c := start(t, 3, 1, "none")
	leader, err := c.Leader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	other := c.Servers[0]
	if other == leader {
		other = c.Servers[1]
	}
	w := newWebsite(t, c, other.Addr)
	stop := filepath.Join(t.TempDir(), "stop")
	if status, body := w.do("POST", "/api/v1/jobs", fmt.Sprintf(`{"spec": {"name": "long", "roles": [{"name": "worker", "count": 1, "command": ["sh", "-c", "until [ -e %s ]; do sleep 0.1; done"]}]}}`, stop)); status != 200 {
		t.Fatalf("%d %s", status, body)
	}
	req, err := http.NewRequestWithContext(ctx, "GET", "https://"+w.addr+"/api/v1/jobs/long:watch", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := w.client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(nil, 1<<20)
	last := ""
	for lines.Scan() {
		if last = lines.Text(); leader != nil && strings.Contains(last, `"state":"TASK_STATE_RUNNING"`) {
			leader.Kill()
			leader = nil
			if err := os.WriteFile(stop, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := lines.Err(); err != nil || !strings.Contains(last, `"state":"JOB_STATE_SUCCEEDED"`) {
		t.Errorf("%v; the watch ended with %.300s", err, last)
	}
}
