package serve

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
)

const (
	chatBody    = `"messages":[{"role":"user","content":"Hi"}],"max_tokens":3,"temperature":0`
	scoreBody   = `"query":"Hi","items":["a"],"label_token_ids":[5,6]`
	sglangInput = `"sampling_params":{"max_new_tokens":3,"temperature":0}`
	ollamaInput = `"stream":false,"options":{"num_predict":3,"temperature":0}`
	adminKey    = "admin-key"
)

// generationRequest is a request that the engine answers with the model's weights.
type generationRequest struct {
	path, members string
	reference     string // key in reference.json; empty if the answers of the base model and the adapter must only differ
	noAdapter     bool   // a request for the adapter must be rejected
}

var commonGenerations = []generationRequest{
	{path: "/v1/completions", members: `"prompt":"Hi","max_tokens":3,"temperature":0`, reference: "text"},
	{path: "/v1/chat/completions", members: chatBody, reference: "chat"},
	{path: "/v1/chat/completions", members: chatBody + `,"stream":true,"stream_options":{"include_usage":true}`},
	{path: "/v1/messages", members: chatBody, reference: "chat"},
}

// realEngine is a service named m with two replicas of an engine and the adapter "tuned".
type realEngine struct {
	*servingCluster
	name, dir  string
	controlKey string
	sent       int64 // number of requests
}

// Settings with which the engines run on CPUs.
var (
	commonEngineEnv = []string{"DO_NOT_TRACK=1", "HF_HUB_OFFLINE=1", "GLOO_SOCKET_IFNAME=lo", "OMP_NUM_THREADS=1"}
	vllmArgs        = []string{"--enforce-eager", "--max-model-len=1024", "--max-num-batched-tokens=64", "--kv-cache-memory-bytes=200000000"}
	sglangArgs      = []string{"--device=cpu", "--attention-backend=torch_native", "--max-total-tokens=4096", "--context-length=1024", "--mem-fraction-static=0.9",
		"--disable-overlap-schedule", "--disable-decode-cuda-graph", "--disable-prefill-cuda-graph", "--sleep-on-idle", "--admin-api-key", adminKey}
)

func (e *realEngine) vllmEnv() []string {
	return []string{"VLLM_CPU_OMP_THREADS_BIND=nobind", "VLLM_ENABLE_V1_MULTIPROCESSING=0", "VLLM_CACHE_ROOT=" + e.dir + "/cache", "VLLM_NO_USAGE_STATS=1", "VLLM_HOST_IP=127.0.0.1"}
}

func (e *realEngine) sglangEnv() []string {
	return []string{"SGLANG_USE_CPU_ENGINE=1", "SGLANG_HOST_IP=127.0.0.1", "SGLANG_DISABLED_MODEL_ARCHS=" + strings.TrimSpace(string(e.readFile("skip-archs")))}
}

func TestRealVLLM(t *testing.T) {
	e := newRealEngine(t, "vllm", "LLMOS_TEST_VLLM")
	e.deployEngine(append(e.vllmEnv(), "VLLM_SERVER_DEV_MODE=1", "VLLM_ALLOW_RUNTIME_LORA_UPDATING=1"),
		slices.Concat([]string{e.dir + "/model"}, vllmArgs, []string{"--enable-tokenizer-info-endpoint", "--enable-scale-out", "--enable-lora", "--lora-modules", "tuned=" + e.dir + "/adapter"})...)
	routes := e.documentedRoutes()
	for _, m := range regexp.MustCompile(`Route: (/\S*), Methods: ([A-Z, ]+)`).FindAllStringSubmatch(e.mustRunCLI("logs", e.readyReplica("m").GetJob().GetId()), -1) {
		for method := range strings.SplitSeq(m[2], ", ") {
			routes = append(routes, method+" "+m[1])
		}
	}
	if !slices.Contains(routes, "GET /openapi.json") {
		t.Errorf("the routes in the engine's log lack GET /openapi.json, want the routes that the OpenAPI document omits")
	}
	e.checkRouteAccessWithOrdinaryKey(routes, append([]generationRequest{
		{path: "/v1/responses", members: `"input":"Hi","max_output_tokens":3,"temperature":0`, reference: "chat"},
		{path: "/v1/chat/completions/batch", members: `"messages":[[{"role":"user","content":"Hi"}]],"max_tokens":3,"temperature":0`, reference: "chat"},
		{path: "/inference/v1/generate", members: `"token_ids":[26843],"sampling_params":{"max_tokens":3,"temperature":0}`, reference: "text IDs"},
		{path: "/generative_scoring", members: scoreBody},
		{path: "/invocations", members: chatBody, reference: "chat", noAdapter: true},
	}, commonGenerations...))
	e.checkAdapterLoadPauseAndResume("/v1/load_lora_adapter", "/pause", "/resume")
}

func TestRealSGLang(t *testing.T) {
	e := newRealEngine(t, "sglang", "LLMOS_TEST_SGLANG")
	e.deployEngine(e.sglangEnv(), slices.Concat([]string{"--model-path", e.dir + "/model"}, sglangArgs,
		[]string{"--enable-lora", "--lora-backend=torch_native", "--max-loras-per-batch=3", "--lora-paths", "tuned=" + e.dir + "/adapter"})...)
	var declared map[string]string // includes the routes of SGLang's other servers, but has no methods
	e.decodeJSON(e.readFile("auth_levels.json"), &declared)
	for path := range declared {
		isClassified := func(method string) bool { return e.classifyRoute(method+" "+path) != inference.Unclassified }
		if !slices.ContainsFunc([]string{"GET", "POST", "PUT", "DELETE"}, isClassified) && !strings.HasPrefix(path, "/metrics/") {
			if status, _ := e.sendRequest(e.controlKey, "GET", "/services/m"+path, ""); status != http.StatusNotFound {
				t.Errorf("the engine's route %s is unclassified, want a class in proto/inference", path)
			}
		}
	}
	e.checkRouteAccessWithOrdinaryKey(e.documentedRoutes(), append([]generationRequest{
		{path: "/v1/responses", members: `"input":"Hi","max_output_tokens":3,"temperature":0`, reference: "chat", noAdapter: true},
		{path: "/generate", members: `"text":"Hi",` + sglangInput, reference: "text"},
		{path: "/vertex_generate", members: `"instances":[{"text":"Hi"}],"parameters":{` + sglangInput + `}`, reference: "text", noAdapter: true},
		{path: "/api/generate", members: `"prompt":"Hi",` + ollamaInput, reference: "text", noAdapter: true},
		{path: "/api/chat", members: `"messages":[{"role":"user","content":"Hi"}],` + ollamaInput, reference: "chat", noAdapter: true},
		{path: "/invocations", members: chatBody, reference: "chat"},
		{path: "/v1/score", members: scoreBody},
		{path: "/v1/decisions", members: `"input":"It rains.","questions":[{"id":"q","type":"yes_no","question":"Is it wet?"}]`, noAdapter: true},
		{path: "/v1/systemone", members: `"state":"It rains.","questions":{"q":{"type":"noul","instructions":"Is it wet?"}}`, noAdapter: true},
	}, commonGenerations...))
	if _, metrics := e.sendRequest(e.key, "GET", "/services/m/metrics", ""); !strings.Contains(metrics, "\nsglang:num_queue_reqs") {
		t.Errorf("the engine's /metrics lacks sglang:num_queue_reqs, want it exported")
	}
	e.checkAdapterLoadPauseAndResume("/load_lora_adapter", "/pause_generation", "/continue_generation")
}

// newRealEngine starts a cluster. variable names the directory that engines/install.sh has filled.
func newRealEngine(t *testing.T, name, variable string) *realEngine {
	dir := os.Getenv(variable)
	if dir == "" {
		t.Skipf("make e2e-%s installs the engine and runs this test", name)
	}
	requireEngines(t)
	s := startClusterWithTimeout(t, 2*fixture.DefaultTimeout)
	return &realEngine{servingCluster: s, name: name, dir: dir, controlKey: strings.TrimSpace(s.mustRunCLI("key", "create", "--name", "trainer", "--control"))}
}

func (e *realEngine) deployEngine(env []string, engineArgs ...string) {
	args := []string{"serve", "--name", "m", "--replicas", "2", "--gpus", "1", "--cpu", "500m", "--workdir", e.T.TempDir()}
	for _, v := range slices.Concat(env, commonEngineEnv) {
		args = append(args, "-e", v)
	}
	e.mustRunCLI(slices.Concat(args, []string{"--", filepath.Join(e.dir, "bin", e.name), "serve"}, engineArgs, []string{"--dtype=float32"})...)
	e.WaitForJob("m", "two replicas", hasReadyReplicas(2))
}

func (e *realEngine) readFile(name string) []byte {
	text, err := os.ReadFile(filepath.Join(e.dir, name))
	if err != nil {
		e.T.Fatal(err)
	}
	return text
}

func (e *realEngine) decodeJSON(text []byte, into any) {
	if err := json.Unmarshal(text, into); err != nil {
		e.T.Fatalf("cannot decode the engine's JSON: %v: %.300s", err, text)
	}
}

// sendRequest sends a request through the first gateway.
func (e *realEngine) sendRequest(key, method, path, body string) (statusCode int, responseBody string) {
	req, err := http.NewRequestWithContext(e.Ctx, method, e.gateways[0]+path, strings.NewReader(body))
	if err != nil {
		e.T.Fatal(err)
	}
	e.sent++
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-API-Key", key)
	if key == e.controlKey {
		req.Header.Set("Authorization", "Bearer "+adminKey)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		e.T.Fatal(err)
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		e.T.Fatal(err)
	}
	if key == e.key && strings.Contains(string(answer), e.dir) {
		e.T.Errorf("the response to %s %s contains a node path, want none for an ordinary key: %.500s", method, path, answer)
	}
	return resp.StatusCode, string(answer)
}

// documentedRoutes returns the routes in the engine's OpenAPI document, as "METHOD PATH".
func (e *realEngine) documentedRoutes() (routes []string) {
	var document struct{ Paths map[string]map[string]any }
	_, text := e.sendRequest(e.key, "GET", "/services/m/openapi.json", "")
	e.decodeJSON([]byte(text), &document)
	for path, methods := range document.Paths {
		for method := range methods {
			routes = append(routes, strings.ToUpper(method)+" "+path)
		}
	}
	return routes
}

func (e *realEngine) classifyRoute(route string) inference.RouteClass {
	method, path, _ := strings.Cut(route, " ")
	r, _ := inference.ByName(e.name).FindRoute(method, path)
	return r.Class
}

// checkRouteAccessWithOrdinaryKey sends a request with an ordinary key to each of the engine's routes.
func (e *realEngine) checkRouteAccessWithOrdinaryKey(routes []string, generations []generationRequest) {
	e.checkAnswersAndUsageMatchEngine(generations)
	usesOnlyTokenizer := regexp.MustCompile(`(tokenize|render|count_tokens)$`)
	slices.Sort(routes)
	routes = slices.Compact(routes)
	for _, route := range routes {
		method, path, _ := strings.Cut(route, " ")
		url := "/services/m" + strings.NewReplacer("{", "", "}", "").Replace(path)
		switch e.classifyRoute(route) {
		case inference.Unclassified:
			e.T.Errorf("the engine's route %s is unclassified, want a class in proto/inference", route)
		case inference.Control:
			if status, answer := e.sendRequest(e.key, method, url, "{}"); status != http.StatusForbidden {
				e.T.Errorf("the control route %s returned %d %s for an ordinary key, want 403", route, status, answer)
			}
		case inference.Harmless:
			if status, answer := e.sendRequest(e.key, method, url, ""); status == http.StatusForbidden || status >= 500 {
				e.T.Errorf("the harmless route %s returned %d %s, want neither 403 nor a server error", route, status, answer)
			}
		case inference.Inference:
			if status, answer := e.sendRequest(e.key, method, url, `{"model":"typo"}`); status != http.StatusNotFound {
				e.T.Errorf("the route %s returned %d %s for an unknown model, want 404", route, status, answer)
			}
			if usesOnlyTokenizer.MatchString(path) || slices.ContainsFunc(generations, func(g generationRequest) bool { return g.path == path }) {
				continue
			}
			for _, model := range []string{"m", "tuned"} { // the route needs another kind of model
				if status, answer := e.sendRequest(e.key, method, url, `{"model":"`+model+`","input":"Hi","text":"Hi","texts":["Hi"],"query":"Hi","documents":["a"]}`); status < 400 {
					e.T.Errorf("the route %s succeeded for the model %s, want an error or an entry in the test's generations: %.300s", route, model, answer)
				}
			}
		}
	}
	e.T.Logf("checked %d routes", len(routes))
}

// checkAnswersAndUsageMatchEngine compares the answers with the reference, and the usage records with the engine's
// counts.
func (e *realEngine) checkAnswersAndUsageMatchEngine(generations []generationRequest) {
	var reference map[string]map[string]string
	e.decodeJSON(e.readFile("reference.json"), &reference)
	if reference["m"]["chat"] == reference["tuned"]["chat"] || reference["m"]["text"] == reference["tuned"]["text"] {
		e.T.Fatalf("reference.json has equal responses for the base model and the adapter, want different ones: %v", reference)
	}
	count := func(answer, names string) int64 {
		m := regexp.MustCompile(`"(?:` + names + `)": ?(\d+)`).FindStringSubmatch(answer)
		if m == nil {
			e.T.Fatalf("the response has none of the token counts %s, want one: %s", names, answer)
		}
		n, _ := strconv.ParseInt(m[1], 10, 64)
		return n
	}
	content := regexp.MustCompile(`"content":"[^"]*"|"scores?":[^}"]*`)
	var want pb.UsageDay
	for _, g := range generations {
		contents := map[string]string{}
		for _, model := range []string{"m", "tuned"} {
			if g.noAdapter && model == "tuned" {
				continue // checked below, because the gateway charges an estimate for an error of the engine
			}
			status, answer := e.sendRequest(e.key, "POST", "/services/m"+g.path, `{"model":"`+model+`",`+g.members+`}`)
			if status != http.StatusOK || !strings.Contains(answer, reference[model][g.reference]) {
				e.T.Fatalf("POST %s for the model %s returned %d %s, want 200 with %s", g.path, model, status, answer, reference[model][g.reference])
			}
			contents[model] = strings.Join(content.FindAllString(answer, -1), "")
			want.PromptTokens += count(answer, "prompt_tokens|input_tokens|prompt_eval_count")
			want.CompletionTokens += count(answer, "completion_tokens|output_tokens|eval_count")
		}
		if g.reference == "" && !g.noAdapter && contents["m"] == contents["tuned"] {
			e.T.Errorf("POST %s returned %s for both the base model and the adapter, want different responses", g.path, contents["m"])
		}
	}
	want.Requests = e.sent
	var got pb.UsageDay
	e.WaitForJob("m", "usage records", func(*pb.JobView) bool {
		usage, _ := e.api.ListUsage(e.Ctx, &pb.ListUsageRequest{})
		got.Reset()
		for _, day := range usage.GetDays() {
			got.Requests, got.PromptTokens, got.CompletionTokens = got.Requests+day.Requests, got.PromptTokens+day.PromptTokens, got.CompletionTokens+day.CompletionTokens
		}
		return got.Requests >= want.Requests
	})
	if got.String() != want.String() {
		e.T.Errorf("ListUsage() sums to %v, want the engine's counts %v", &got, &want)
	}
	e.T.Logf("usage: %v", &got)
	for _, g := range generations {
		if !g.noAdapter {
			continue
		}
		if status, answer := e.sendRequest(e.key, "POST", "/services/m"+g.path, `{"model":"tuned",`+g.members+`}`); status != http.StatusBadRequest {
			e.T.Errorf("POST %s for the adapter returned %d %s, want 400", g.path, status, answer)
		}
	}
}

// checkAdapterLoadPauseAndResume loads an adapter into all replicas, and pauses and resumes replicas.
func (e *realEngine) checkAdapterLoadPauseAndResume(load, pause, resume string) {
	control := func(method, path, body string) string {
		status, answer := e.sendRequest(e.controlKey, method, "/services/m"+path, body)
		if status != http.StatusOK {
			e.T.Fatalf("the control request to %s returned %d %s, want 200", path, status, answer)
		}
		return answer
	}
	control("POST", load, fmt.Sprintf(`{"lora_name":"late","lora_path":%q}`, e.dir+"/adapter"))
	for _, id := range []string{"m-1_0", "m-1_1"} {
		if list := control("GET", "/replicas/"+id+"/v1/models", ""); !strings.Contains(list, `"late"`) {
			e.T.Errorf("GET /v1/models of replica %s returned %s, want it to list the adapter late", id, list)
		}
	}
	control("POST", "/replicas/m-1_1"+pause, "{}")
	e.WaitForJob("m", "one ready replica", hasReadyReplicas(1))
	if why := e.mustRunCLI("why", "m-1_1"); !strings.Contains(why, "the engine is paused") {
		e.T.Errorf("llmos why printed %q, want it to say that the engine is paused", why)
	}
	control("POST", pause, "{}")
	e.WaitForJob("m", "no ready replica", hasReadyReplicas(0))
	control("POST", resume, "{}")
	e.WaitForJob("m", "two ready replicas", hasReadyReplicas(2))
	if status, answer := e.sendRequest(e.key, "POST", "/v1/chat/completions", `{"model":"late",`+chatBody+`}`); status != http.StatusOK {
		e.T.Errorf("the chat completion after the resume returned %d %s, want 200", status, answer)
	}
}
