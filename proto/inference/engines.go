// Package inference holds what llmos knows about inference engines: their commands, flags,
// endpoints and metrics. The CLI, the servers, the gateways and the agents all read this one table.
// The package is pure.
package inference

import (
	"slices"
	"strings"
	"time"
)

// None is the value of ServiceSpec.engine that disables engine detection.
const None = "none"

// Engine describes one inference engine. In each list of flags, the entries are names of the same
// flag, unless the comment says otherwise.
type Engine struct {
	Name             string // value of ServiceSpec.engine
	CheckedAgainst   string // the source of the facts in this entry
	OpenAICompatible bool

	Programs    []string    // executables that start the engine
	Subcommands [][2]string // pairs of executable and first argument that start the engine
	Modules     []string    // modules that start the engine with python -m
	FindCommand string      // shell command that succeeds if the engine is installed

	UnderscoreFlags    bool   // a flag may be spelled with _ instead of -
	PortFlag           string // empty if the engine has several ports, which the command must set
	HostFlag           string // sets the address on which the engine listens
	ModelFlags         []string
	ServedNameFlag     string   // sets the model names, if the engine rejects other names
	ConcurrencyFlags   []string // sets the number of concurrent requests of one data-parallel rank
	DefaultConcurrency int32    // the engine's default on its largest GPUs
	DataParallelFlags  []string
	AdapterFlag        string // lists LoRA adapters as NAME=PATH, as JSON or as PATH
	KeyFlag, KeyEnv    string // set the engine's own API key
	KeyIsList          bool   // the value is a comma-separated list of keys
	// RendezvousFlag sets the address after whose port the engine opens more ports. With any of
	// NeedsRendezvous and without RendezvousFlag, the engine opens ports that llmos has not reserved.
	RendezvousFlag  string
	NeedsRendezvous []string
	// Unsupported lists the flags with which the gateway cannot use the engine.
	Unsupported []UnsupportedFlag

	HealthPath    string        // for the readiness probe
	HealthTimeout time.Duration // how long the engine may take to answer HealthPath; 0 if it answers at once
	// ProgressPath returns status 200 only while the engine's generation loop runs, even if every
	// slot is busy.
	ProgressPath string
	PausePath    string // returns status 503 at once while the engine is paused; older versions lack the path
	KeyCheckPath string // returns status 401 to a GET request without the engine's API key
	// QualifiedAdapters means that a request selects an adapter as BASE:ADAPTER. The engine answers
	// any other model name with the base model.
	QualifiedAdapters bool
	Realtime          bool // the engine serves the WebSocket /v1/realtime
	// HasOneModelName means that some routes of the engine reject every name but the one in its model list.
	HasOneModelName bool
	// ErrorsShowSourcePaths means that the answer to an invalid request has the path of a Python file on the node.
	ErrorsShowSourcePaths bool
	// HasUnlistedModels means that the engine's model list lacks some names that select a model.
	HasUnlistedModels bool

	Reload *Reload // nil if the engine cannot load other weights while it runs

	routes func() *routeIndex // see FindRoute

	Metrics     Metrics
	MetricsFlag string // flag that llmos adds so that the engine exports metrics
}

// UnsupportedFlag is a flag with which the gateway cannot use an engine.
type UnsupportedFlag struct {
	Flag   string
	Reason string // completes the sentence "llmos cannot use FLAG, because"
	Fix    string
}

// Metrics holds the names of an engine's Prometheus metrics for its load.
type Metrics struct {
	Running, Waiting string
}

// ProgressPathOfMostEngines is the path that the gateway tries for a service without a known engine,
// which is often vLLM or SGLang behind a script.
const ProgressPathOfMostEngines = "/health_generate"

func tlsFlag(flag string) UnsupportedFlag {
	return UnsupportedFlag{flag, "the gateway connects to replicas with plain HTTP", "remove the flag; to encrypt the clients' connections, start the servers with --gateway-cert"}
}

func noHTTPFlag(flag string) UnsupportedFlag {
	return UnsupportedFlag{flag, "the engine then serves no HTTP requests on the port that llmos assigns", "remove the flag"}
}

// Engines lists the known engines. Callers must not modify the entries.
var Engines = []*Engine{
	{
		Name: "vllm", CheckedAgainst: "running version 0.36.0", OpenAICompatible: true, routes: indexRoutes(vllmRoutes), Reload: vllmReload,
		Subcommands: [][2]string{{"vllm", "serve"}}, Modules: []string{"vllm.entrypoints.openai.api_server"}, FindCommand: "command -v vllm",
		UnderscoreFlags: true, PortFlag: "--port", HostFlag: "--host",
		ModelFlags: []string{"--model"}, ServedNameFlag: "--served-model-name",
		ConcurrencyFlags: []string{"--max-num-seqs"}, DefaultConcurrency: 1024, DataParallelFlags: []string{"--data-parallel-size", "-dp"},
		AdapterFlag: "--lora-modules", KeyFlag: "--api-key", KeyEnv: "VLLM_API_KEY",
		Unsupported: []UnsupportedFlag{tlsFlag("--ssl-certfile"), noHTTPFlag("--uds"), noHTTPFlag("--headless"), noHTTPFlag("--grpc")},
		HealthPath:  "/health", ProgressPath: "/health_generate", PausePath: "/health_generate", KeyCheckPath: "/v1/models", Realtime: true,
		Metrics: Metrics{"vllm:num_requests_running", "vllm:num_requests_waiting"},
	},
	{
		Name: "sglang", CheckedAgainst: "running version 1.0.1", OpenAICompatible: true, routes: indexRoutes(sglangRoutes), Reload: sglangReload, HasOneModelName: true, ErrorsShowSourcePaths: true,
		Subcommands: [][2]string{{"sglang", "serve"}}, Modules: []string{"sglang.launch_server"},
		FindCommand: `python3 -c 'import importlib.util, sys; sys.exit(not importlib.util.find_spec("sglang"))'`,
		PortFlag:    "--port", HostFlag: "--host", ModelFlags: []string{"--model-path", "--model"},
		ConcurrencyFlags: []string{"--max-running-requests"}, DefaultConcurrency: 4096, DataParallelFlags: []string{"--dp-size", "--data-parallel-size", "--dp"},
		AdapterFlag: "--lora-paths", KeyFlag: "--api-key",
		RendezvousFlag: "--dist-init-addr", NeedsRendezvous: []string{"--enable-dp-attention", "--attn-dp-size"},
		Unsupported: []UnsupportedFlag{tlsFlag("--ssl-certfile"), noHTTPFlag("--grpc-mode")},
		// /health generates a token, and gives up after 20 s.
		HealthPath: "/health", HealthTimeout: 20 * time.Second, ProgressPath: "/health_generate", PausePath: "/ready", KeyCheckPath: "/v1/models", QualifiedAdapters: true, Realtime: true,
		Metrics: Metrics{"sglang:num_running_reqs", "sglang:num_queue_reqs"}, MetricsFlag: "--enable-metrics",
	},
	{
		Name: "llama.cpp", CheckedAgainst: "running version 9222", OpenAICompatible: true, routes: indexRoutes(llamaRoutes),
		Programs: []string{"llama-server"}, FindCommand: "command -v llama-server",
		UnderscoreFlags: true, PortFlag: "--port", HostFlag: "--host", ModelFlags: []string{"--model", "-m", "--hf-repo", "-hf"},
		ConcurrencyFlags: []string{"--parallel", "-np"}, DefaultConcurrency: 4, KeyFlag: "--api-key", KeyEnv: "LLAMA_API_KEY", KeyIsList: true,
		Unsupported: []UnsupportedFlag{tlsFlag("--ssl-cert-file"), {"--api-key-file", "the gateway cannot read the key from a file on the node", "use --api-key, or remove the flag"}},
		HealthPath:  "/health", ProgressPath: "/slots", KeyCheckPath: "/props",
		Metrics: Metrics{"llamacpp:requests_processing", "llamacpp:requests_deferred"},
	},
	{
		Name: "tgi", CheckedAgainst: "documentation of 2026", OpenAICompatible: true, routes: indexRoutes(tgiRoutes), HasUnlistedModels: true,
		Programs: []string{"text-generation-launcher"},
		PortFlag: "--port", HostFlag: "--hostname",
		ModelFlags: []string{"--model-id"}, ConcurrencyFlags: []string{"--max-concurrent-requests"}, DefaultConcurrency: 128,
		KeyFlag:    "--api-key",
		HealthPath: "/health",
		Metrics:    Metrics{Running: "tgi_batch_current_size", Waiting: "tgi_queue_size"},
	},
	{
		Name: "triton", CheckedAgainst: "documentation of 2026", routes: indexRoutes(tritonRoutes),
		Programs:   []string{"tritonserver"},
		HealthPath: "/v2/health/ready",
		Metrics:    Metrics{Waiting: "nv_inference_pending_request_count"},
	},
}

// unknown is the entry for every service without a known engine.
var unknown = &Engine{}

// ByName returns the named engine. For any other name, the result is an engine whose fields are all
// empty.
func ByName(name string) *Engine {
	for _, e := range Engines {
		if e.Name == name {
			return e
		}
	}
	return unknown
}

// IsKnown reports whether e is an entry of Engines.
func (e *Engine) IsKnown() bool { return e.Name != "" }

// IsQueueMetric reports whether name is the metric in which a known engine counts its waiting requests.
func IsQueueMetric(name string) bool {
	return name != "" && slices.ContainsFunc(Engines, func(e *Engine) bool { return e.Metrics.Waiting == name })
}

// OwnsMetric reports whether a metric's name has the engine's prefix, such as "sglang:".
func (e *Engine) OwnsMetric(name string) bool {
	prefix, _, found := strings.Cut(e.Metrics.Waiting, ":")
	return found && strings.HasPrefix(name, prefix+":")
}
