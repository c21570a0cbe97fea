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
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestHTTPAPIReferenceExamplesRun runs the examples in docs/reference/http-api.md.
func TestHTTPAPIReferenceExamplesRun(t *testing.T) {
	skipIfShort(t)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t)
	examples := readExamples(t, "docs/reference/http-api.md", "api")
	addrs := []any{fixture.FreeAddr(t), fixture.FreeAddr(t)}
	dev := "/llmos dev --gateway none --listen %s --agent-listen %s"
	if os.Geteuid() == 0 { // a member's tasks cannot run as root
		dev += " --user nobody"
		if err := os.Chmod(filepath.Dir(strings.TrimPrefix(s.env[0], "HOME=")), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	s.startBackground(bin+fmt.Sprintf(dev, addrs...), "dev")
	s.waitForOutput(bin+"/llmos nodes", "ready")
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
		t.Errorf("the examples printed an API error, want none:\n%s", output)
	}
	for _, want := range []string{`"nodes_ready":1`, `"devices":[`, `"starts_now":true`, `"job_id":"hello-1"`, `"state":"JOB_STATE_SUCCEEDED"`, "step 1\nstep 2\nstep 3\n@llmos step=3 loss=0.25\nstep 2\n", `"name":"loss"`, `"value":[0.25]`, `"queues":true`, "submitted by ci with 1 task", `"job_id":"nap-1"`} {
		if !strings.Contains(output, want) {
			t.Errorf("the examples printed %q, want text that contains %q", output, want)
		}
	}
}

// httpAPIClient is a client for the HTTP API of one server, with administrator credentials.
type httpAPIClient struct {
	t      *testing.T
	addr   string
	client *http.Client
}

func newHTTPAPIClient(t *testing.T, c *testCluster, addr string) *httpAPIClient {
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
	return &httpAPIClient{t: t, addr: addr, client: &http.Client{Timeout: wait.Timeout,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{cert}}, ForceAttemptHTTP2: true}}}
}

func (w *httpAPIClient) do(method, path, body string) (statusCode int, responseBody []byte) {
	w.t.Helper()
	return w.doWithHeader(method, path, body, http.Header{})
}

func (w *httpAPIClient) doWithHeader(method, path, body string, header http.Header) (statusCode int, responseBody []byte) {
	w.t.Helper()
	req, err := http.NewRequest(method, "https://"+w.addr+path, strings.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	req.Header = header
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

// getFirstLine returns the status code and the first line of an endless streaming response.
func (w *httpAPIClient) getFirstLine(path string) (statusCode int, firstLine []byte) {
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

// openAPIDocument is the part of the OpenAPI document that these tests read.
type openAPIDocument struct {
	OpenAPI string `json:"openapi"`
	Paths   map[string]map[string]struct {
		OperationID string `json:"operationId"`
	} `json:"paths"`
	Components struct {
		Schemas map[string]map[string]any `json:"schemas"`
	} `json:"components"`
}

// apiRequest describes one call of an API operation: the path parameter, the query string, the body
// and the expected status code.
type apiRequest struct {
	pathParam, query, body string
	status                 int
}

// maxCompareRetries is the maximum number of retries when the HTTP and gRPC responses differ.
const maxCompareRetries = 100

// apiRequests lists the calls for every operation. The order matters, because later calls depend on
// earlier ones.
var apiRequests = []struct {
	operation string
	apiRequest
}{
	{"SubmitJob", apiRequest{"", "", `{"request_id": "seen", "spec": {"name": "seen", "roles": [{"name": "worker", "count": 2, "command": ["sh", "-c", "echo \"<b>$RANK</b>\"; echo @llmos step=1 loss=2.5"], "env": {"A": "\u202eb"}}]}}`, 200}},
	{"SubmitJobs", apiRequest{"", "", `{"jobs": [{"request_id": "pair", "spec": {"name": "pair", "roles": [{"name": "worker", "count": 1, "command": ["true"]}]}}, {"request_id": "second", "spec": {"name": "second", "after": [{"job": "pair"}], "roles": [{"name": "worker", "count": 1, "command": ["true"]}]}}]}`, 200}},
	{"WatchJob", apiRequest{"seen-1", "", "", 200}},
	{"GetJob", apiRequest{"seen-1", "", "", 200}},
	{"ReadLogs", apiRequest{"seen-1", "", "", 200}},
	{"ListJobs", apiRequest{"", "?all", "", 200}},
	{"ExplainJob", apiRequest{"seen-1", "", "", 200}},
	{"GetForecast", apiRequest{"seen-1", "", "", 200}},
	{"ListCheckpoints", apiRequest{"seen-1", "", "", 200}},
	{"GetSeries", apiRequest{"seen-1", "", "", 200}},
	{"ListRuns", apiRequest{"", "?job_ids=seen-1", "", 200}},
	{"GetReport", apiRequest{"seen-1", "", "", 200}},
	{"WatchChanges", apiRequest{"", "", "", 200}},
	{"UpdateJobs", apiRequest{"", "", `{"job_ids": ["seen-1"], "change": {"priority": 60}}`, 409}},
	{"SignalJob", apiRequest{"seen-1", "", `{"signal": "USR1"}`, 409}},
	{"DeleteJobs", apiRequest{"", "", `{"job_ids": ["seen-1"], "dry_run": true}`, 200}},
	{"StopJobs", apiRequest{"", "", `{"job_ids": ["seen-1"], "dry_run": true}`, 200}},
	{"StopJob", apiRequest{"seen-1", "", `{"reason": "it has ended"}`, 200}},
	{"PlanJob", apiRequest{"", "", `{"spec": {"roles": [{"name": "worker", "count": 1, "command": ["true"], "resources": {"gpus": 64}}], "name": "large"}}`, 200}},
	{"ScaleService", apiRequest{"seen-1", "", `{"replicas_min": 1, "replicas_max": 2}`, 400}},
	{"SetQueues", apiRequest{"", "", `{"queues": [{"name": "vision", "weight": 1}]}`, 200}},
	{"ListQueues", apiRequest{"", "", "", 200}},
	{"ListUsage", apiRequest{"", "", "", 200}},
	{"CreateReservation", apiRequest{"", "", `{"reservation": {"name": "r"}}`, 400}},
	{"SetPool", apiRequest{"", "", `{"pool": {"name": "p"}}`, 400}},
	{"ListPools", apiRequest{"", "", "", 200}},
	{"RemovePool", apiRequest{"p", "", "", 404}},
	{"ListReservations", apiRequest{"", "", "", 200}},
	{"RemoveReservation", apiRequest{"r", "", "", 404}},
	{"GetSchedulerConfig", apiRequest{"", "", "", 200}},
	{"SetSchedulerConfig", apiRequest{"", "", `{}`, 400}},
	{"GetStatus", apiRequest{"", "?events", "", 200}},
	{"ListNodes", apiRequest{"", "?detail", "", 200}},
	{"DrainNode", apiRequest{"nowhere", "", `{}`, 404}},
	{"RepairNode", apiRequest{"nowhere", "", `{}`, 404}},
	{"RunNodeHook", apiRequest{"nowhere", "", `{}`, 404}},
	{"TestNode", apiRequest{"nowhere", "", `{}`, 404}},
	{"DivideGPU", apiRequest{"nowhere", "", `{}`, 404}},
	{"RemoveNode", apiRequest{"nowhere", "", "", 404}},
	{"CreateJoinToken", apiRequest{"", "", `{"role": "MEMBER_ROLE_AGENT"}`, 200}},
	{"CreateAccessKey", apiRequest{"", "", `{"queue": "vision"}`, 200}},
	{"ListAccessKeys", apiRequest{"", "", "", 200}},
	{"RemoveAccessKey", apiRequest{"nothing", "", "", 404}},
	{"ResolveInput", apiRequest{"", "", `{"artifact": {"name": "train", "version": 2}}`, 200}},
	{"InspectWorkdir", apiRequest{"", "", `{"probe": {"path": "/nowhere"}}`, 200}},
	{"CollectFiles", apiRequest{"nothing", "", `{}`, 404}},
	{"PreparePush", apiRequest{"", "", `{"name": "weights"}`, 400}},
	{"PublishArtifact", apiRequest{"", "", `{"name": "weights"}`, 404}},
	{"ChangeArtifact", apiRequest{"", "", `{}`, 400}},
	{"RemoveArtifact", apiRequest{"", "", `{"artifact": {"name": "weights"}}`, 404}},
	{"ListArtifacts", apiRequest{"", "", "", 200}},
	{"FetchContent", apiRequest{"", "", `{}`, 404}},
	{"CreateVolume", apiRequest{"", "", `{"name": "notes", "queue": "nowhere"}`, 404}},
	{"ListVolumes", apiRequest{"", "", "", 200}},
	{"ResizeVolume", apiRequest{"notes", "", `{"limit_bytes": "1073741824"}`, 404}},
	{"SaveVolume", apiRequest{"notes", "", `{}`, 404}},
	{"RecoverVolume", apiRequest{"notes", "", `{}`, 404}},
	{"RemoveVolume", apiRequest{"notes", "", "", 404}},
	{"ListTransfers", apiRequest{"", "", "", 200}},
	{"CheckSecurity", apiRequest{"", "", "", 200}},
	{"RollbackService", apiRequest{"seen-1", "", `{}`, 400}},
	{"PlanReservation", apiRequest{"", "", `{"reservation": {"name": "r"}}`, 400}},
	{"ListPeople", apiRequest{"", "", "", 200}},
	{"GetAccess", apiRequest{"", "", "", 200}},
	{"SetAccess", apiRequest{"", "", `{"dry_run": true}`, 400}},
	{"SetRole", apiRequest{"", "", `{"change": {"person": "nobody", "queue": "vision"}}`, 404}},
	{"RevokeAccess", apiRequest{"nobody", "", `{}`, 404}},
	{"ListCredentials", apiRequest{"", "", "", 200}},
	{"RevokeCredential", apiRequest{"nothing", "", "", 404}},
	{"CloseAccess", apiRequest{"", "", `{"dry_run": true}`, 200}},
	{"GiveJob", apiRequest{"nothing", "", `{"person": "nobody"}`, 404}},
	{"SetSecret", apiRequest{"token", "", `{"queue": "nowhere", "value": "dmFsdWU="}`, 404}},
	{"ListSecrets", apiRequest{"", "", "", 200}},
	{"RemoveSecret", apiRequest{"token", "", "", 404}},
	{"SetNotifySettings", apiRequest{"", "", `{"remove_smtp": true}`, 200}},
	{"AddDestination", apiRequest{"", "", `{}`, 400}},
	{"ListDestinations", apiRequest{"", "", "", 200}},
	{"TestDestination", apiRequest{"nothing", "", `{}`, 404}},
	{"RemoveDestination", apiRequest{"nothing", "", "", 404}},
	{"ListAudit", apiRequest{"", "", "", 200}},
	{"HoldUpgrade", apiRequest{"", "", `{"release": true}`, 200}},
	{"FinishUpgrade", apiRequest{"", "", `{}`, 200}},
	{"RemoveServer", apiRequest{"nowhere", "", `{}`, 404}},
}

// TestHTTPAPIMatchesOpenAPIAndGRPC calls every operation in the OpenAPI document on a server that
// may have to forward to the leader. Each response must match its schema, contain no undocumented
// field, and equal the gRPC response.
func TestHTTPAPIMatchesOpenAPIAndGRPC(t *testing.T) {
	c := startCluster(t, 2, 1, "2xA100-40GB")
	direct, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer direct.Close()
	w := newHTTPAPIClient(t, c, c.Servers[1].Addr)
	status, raw := w.do("GET", "/api/openapi.json", "")
	var doc openAPIDocument
	if err := json.Unmarshal(raw, &doc); err != nil || status != 200 || doc.OpenAPI != "3.1.0" {
		t.Fatalf("GET /api/openapi.json returned status %d (decoding error: %v), want 200 and an OpenAPI 3.1.0 document: %.200s", status, err, raw)
	}
	schemas := newSchemaValidator(t, doc)
	where := map[string][2]string{} // method and path of each operation
	for path, methods := range doc.Paths {
		for method, o := range methods {
			where[o.OperationID] = [2]string{strings.ToUpper(method), path}
		}
	}
	for _, r := range apiRequests {
		to, known := where[r.operation]
		if !known {
			t.Errorf("the OpenAPI document lacks the operation %s", r.operation)
			continue
		}
		delete(where, r.operation)
		path := to[1]
		if open := strings.IndexByte(path, '{'); open >= 0 {
			path = path[:open] + r.pathParam + path[strings.IndexByte(path, '}')+1:]
		}
		send := func() (int, []byte) { return w.do(to[0], path+r.query, r.body) }
		if r.operation == "WatchChanges" {
			send = func() (int, []byte) { return w.getFirstLine(path) }
		}
		status, body := send()
		t.Logf("%s %s%s: %d %.300s", to[0], path, r.query, status, body)
		if status != r.status {
			t.Errorf("%s returned HTTP status %d, want %d: %s", r.operation, status, r.status, body)
			continue
		}
		method := findMethod(t, r.operation)
		schema := string(method.Output().Name())
		if status != 200 {
			schema = "Error"
		}
		output := callGRPC(c.Ctx, t, direct, method, r.apiRequest)
		if r.operation == "ReadLogs" {
			for _, rank := range []string{"0", "1"} {
				if text := "<b>" + rank + "</b>\n"; !strings.Contains(string(body), "["+rank+"] "+text) || !strings.Contains(output, base64.StdEncoding.EncodeToString([]byte(text))[:8]) {
					t.Errorf("ReadLogs returned %q over HTTP and %s over gRPC, want the output of both ranks in each", body, output)
				}
			}
			continue
		}
		if r.operation == "ListAudit" { // the order of the servers depends on the server that responds
			for line := range bytes.Lines(body) {
				schemas.validate(schema, line)
			}
			continue
		}
		for again := maxCompareRetries; ; again-- {
			last := ""
			for line := range bytes.Lines(body) {
				schemas.validate(schema, line)
				last = string(line)
			}
			a, b := stripVolatileFields(t, last), stripVolatileFields(t, output)
			if reflect.DeepEqual(a, b) {
				break
			}
			// PlanJob changes nothing, and omits suggestions when its search runs out of time.
			if readOnly := to[0] == "GET" || r.operation == "PlanJob"; !readOnly || again == 0 {
				t.Errorf("%s returned different responses, want equal ones\nHTTP: %v\ngRPC: %v", r.operation, a, b)
				break
			}
			_, body = send() // the jobs may have progressed between the two calls
			output = callGRPC(c.Ctx, t, direct, method, r.apiRequest)
		}
	}
	for operation := range where {
		t.Errorf("the OpenAPI operation %s has no entry in apiRequests, want one", operation)
	}
}

func findMethod(t *testing.T, name string) protoreflect.MethodDescriptor {
	t.Helper()
	for _, service := range []string{"Cluster", "Access", "Audit", "Notify", "Secret"} {
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("llmos.v1." + service + "Service." + name))
		if err == nil {
			return d.(protoreflect.MethodDescriptor)
		}
	}
	t.Fatalf("no service has the method %s", name)
	return nil
}

// schemaValidator validates responses against strict versions of the OpenAPI schemas, which reject
// undocumented fields.
type schemaValidator struct {
	t        *testing.T
	compiler *jsonschema.Compiler
}

func newSchemaValidator(t *testing.T, doc openAPIDocument) *schemaValidator {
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
	return &schemaValidator{t, c}
}

func (s *schemaValidator) validate(name string, body []byte) {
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
		s.t.Errorf("the response does not match the OpenAPI schema %s: %v\n%.500s", name, err, body)
	}
}

// volatileFields lists the response fields whose values change between calls. Comparisons ignore
// them.
var volatileFields = map[string]bool{"index": true, "clock_ms": true, "clock_ahead_ms": true, "commit_index": true, "applied_index": true, "state_hash": true, "state_index": true,
	"last_log_index": true, "state_version_known_for_ms": true, "sample": true, "raise_in_ms": true, "server_id": true, "server_name": true, "last_seen_ms": true, "upgrade": true,
	"past_usage": true, "modify_index": true, "days": true, "events": true,
	"repeated_request": true, "token": true, "expires_ms": true, "key": true, "created_ms": true} // The fields on this line differ when a write is repeated.

// callGRPC sends request r over gRPC. It returns the last response as JSON, or the error in the
// format of the HTTP API.
func callGRPC(ctx context.Context, t *testing.T, c *client.Client, m protoreflect.MethodDescriptor, r apiRequest) (responseText string) {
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
	if flag, item, isList := strings.Cut(strings.TrimPrefix(r.query, "?"), "="); isList {
		req.Mutable(m.Input().Fields().ByName(protoreflect.Name(flag))).List().Append(protoreflect.ValueOfString(item))
	} else if flag != "" {
		req.Set(m.Input().Fields().ByName(protoreflect.Name(flag)), protoreflect.ValueOfBool(true))
	}
	if m.Name() == "ReadLogs" {
		req.Set(m.Input().Fields().ByName("rank"), protoreflect.ValueOfInt32(-1))
	}
	if r.pathParam != "" { // the path parameter is the request's name or first field
		req.Set(cmp.Or(m.Input().Fields().ByName("name"), m.Input().Fields().ByNumber(1), m.Input().Fields().Get(0)), protoreflect.ValueOfString(r.pathParam))
	}
	name, output := fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()), ""
	show := func() {
		text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(resp.Interface())
		if err != nil {
			t.Fatal(err)
		}
		if m.Name() != "ReadLogs" {
			output = ""
		}
		output += string(text)
	}
	if !m.IsStreamingServer() {
		err := c.Invoke(ctx, name, req.Interface(), resp.Interface())
		if show(); err != nil {
			return formatHTTPError(t, err)
		}
		return output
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
				return output
			}
		}
	}
	if !errors.Is(err, io.EOF) {
		return formatHTTPError(t, err)
	}
	return output
}

func formatHTTPError(t *testing.T, err error) string {
	t.Helper()
	text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(fault.From(err).Fault)
	if err != nil {
		t.Fatal(err)
	}
	return `{"error":` + string(text) + "}"
}

// stripVolatileFields parses a JSON response and removes the fields listed in volatileFields.
func stripVolatileFields(t *testing.T, body string) any {
	t.Helper()
	var v any
	if err := json.Unmarshal([]byte(body), &v); err != nil {
		t.Fatalf("cannot decode the response as JSON: %v: %.200s", err, body)
	}
	var strip func(v any)
	strip = func(v any) {
		switch v := v.(type) {
		case map[string]any:
			for key, of := range v {
				if volatileFields[key] || key == "id" && v["secret_sha256"] != nil { // each call creates an API key with a new ID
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
	c := startCluster(t, 3, 1, "none")
	leader, err := c.Leader(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	other := c.Servers[0]
	if other == leader {
		other = c.Servers[1]
	}
	w := newHTTPAPIClient(t, c, other.Addr)
	stop := filepath.Join(t.TempDir(), "stop")
	if status, body := w.do("POST", "/api/v1/jobs", fmt.Sprintf(`{"spec": {"name": "long", "roles": [{"name": "worker", "count": 1, "command": ["sh", "-c", "until [ -e %s ]; do sleep 0.1; done"]}]}}`, stop)); status != 200 {
		t.Fatalf("POST /api/v1/jobs returned %d %s, want 200", status, body)
	}
	req, err := http.NewRequestWithContext(c.Ctx, "GET", "https://"+w.addr+"/api/v1/jobs/long:watch", nil)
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
		t.Errorf("the watch ended with error %v and the line %.300s, want no error and the state JOB_STATE_SUCCEEDED", err, last)
	}
}
