package jobspec

import (
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// engineNone is the engine value that disables engine detection for a service.
const engineNone = "none"

// inferenceEngine describes the command line and defaults of a model server. The values come from
// each engine's documentation as of 2026.
type inferenceEngine struct {
	name               string     // value of ServiceSpec.engine
	programs           []string   // executable names that start the engine
	subcommands        [][]string // pairs of executable and first argument that start the engine
	modules            []string   // modules that start the engine with python -m
	healthPath         string     // HTTP path for the readiness probe
	portFlag           string     // empty if the engine has several ports, which the command must set
	hostFlag           string     // empty if the engine listens on all interfaces by default
	modelFlags         []string   // flags that select the model
	servedNameFlag     string     // flag that sets the model names, if the engine rejects other names
	concurrencyFlags   []string   // flags that set the number of concurrent requests
	defaultConcurrency int32      // the engine's default on its largest GPUs; a full engine queues requests itself
}

var knownEngines = []inferenceEngine{
	{name: "vllm", subcommands: [][]string{{"vllm", "serve"}}, modules: []string{"vllm.entrypoints.openai.api_server"},
		healthPath: "/health", portFlag: "--port", modelFlags: []string{"--model"}, servedNameFlag: "--served-model-name", concurrencyFlags: []string{"--max-num-seqs"}, defaultConcurrency: 1024},
	{name: "sglang", subcommands: [][]string{{"sglang", "serve"}}, modules: []string{"sglang.launch_server"},
		healthPath: "/health", portFlag: "--port", hostFlag: "--host", modelFlags: []string{"--model-path", "--model"}, concurrencyFlags: []string{"--max-running-requests"}, defaultConcurrency: 4096},
	{name: "llama.cpp", programs: []string{"llama-server"},
		healthPath: "/health", portFlag: "--port", hostFlag: "--host", modelFlags: []string{"--model", "-m", "--hf-repo", "-hf"}, concurrencyFlags: []string{"--parallel", "-np"}, defaultConcurrency: 4},
	{name: "tgi", programs: []string{"text-generation-launcher"},
		healthPath: "/health", portFlag: "--port", modelFlags: []string{"--model-id"}, concurrencyFlags: []string{"--max-concurrent-requests"}, defaultConcurrency: 128},
	{name: "triton", programs: []string{"tritonserver"}, healthPath: "/v2/health/ready"},
}

// engineAliases maps common alternative names to engines, for suggestions in errors.
var engineAliases = map[string]string{"llamacpp": "llama.cpp", "llama-cpp": "llama.cpp", "llama_cpp": "llama.cpp", "llama-server": "llama.cpp",
	"gguf": "llama.cpp", "sgl": "sglang", "text-generation-inference": "tgi", "huggingface": "tgi", "tritonserver": "triton", "nvidia": "triton"}

func engineNames() []string {
	names := make([]string, 0, len(knownEngines)+1)
	for _, e := range knownEngines {
		names = append(names, e.name)
	}
	return append(names, engineNone)
}

func (d *decoder) decodeEngine(n *yamlNode, field string, v *pb.ServiceSpec) {
	d.stringReader(&v.Engine)(n, field)
	if n.kind != kindString || slices.Contains(engineNames(), v.Engine) {
		return
	}
	lower := strings.ToLower(strings.TrimSpace(v.Engine))
	suggestion := engineAliases[lower]
	if suggestion == "" {
		suggestion, _ = SuggestField(lower, engineNames())
	}
	if suggestion != "" {
		d.addErrorf(field, n.line, "unknown inference engine %s; did you mean %s?", quoteInput(v.Engine), suggestion)
		return
	}
	d.addErrorf(field, n.line, "unknown inference engine %s", quoteInput(v.Engine)).
		Hint("use one of %s; for any other HTTP server, omit engine", strings.Join(engineNames(), ", "))
}

// detectEngine returns the engine that the service specifies, or else the engine that command
// starts. It returns nil if there is no known engine.
func detectEngine(v *pb.ServiceSpec, command []string) *inferenceEngine {
	for i, e := range knownEngines {
		if v.GetEngine() == e.name || v.GetEngine() == "" && e.matchesCommand(taskconventions.ProgramArgs(command)) {
			return &knownEngines[i]
		}
	}
	return nil
}

func (e *inferenceEngine) matchesCommand(words []string) bool {
	if len(words) == 0 {
		return false
	}
	program := path.Base(words[0])
	if slices.Contains(e.programs, program) {
		return true
	}
	for _, subcommand := range e.subcommands {
		if len(words) > 1 && program == subcommand[0] && words[1] == subcommand[1] {
			return true
		}
	}
	module := slices.Index(words, "-m")
	return strings.HasPrefix(program, "python") && module > 0 && module+1 < len(words) && slices.Contains(e.modules, words[module+1])
}

// applyServiceDefaults fills in the values that a service spec omits. A complete spec is left
// unchanged.
func applyServiceDefaults(spec *pb.JobSpec) {
	if spec.GetKind() != pb.JobKind_JOB_KIND_SERVICE || len(spec.Roles) == 0 || spec.Roles[0] == nil {
		return
	}
	if spec.Service == nil {
		spec.Service = &pb.ServiceSpec{}
	}
	if spec.Name == "" { // clients and later revisions need a fixed name
		spec.Name, spec.GenerateName = spec.GenerateName, ""
	}
	v, role := spec.Service, spec.Roles[0]
	if v.ReplicasMin == 0 && v.ReplicasMax == 0 {
		v.ReplicasMin, v.ReplicasMax = 1, 1
	}
	if v.Port == "" {
		v.Port = defaultServicePort
	}
	if !slices.Contains(role.Ports, v.Port) {
		role.Ports = append(role.Ports, v.Port)
	}
	if e := detectEngine(v, role.Command); e != nil {
		e.applyDefaults(spec, v, role)
	}
}

// defaultServicePort is the name of the port that receives requests, unless the service sets
// another.
const defaultServicePort = "http"

func (e *inferenceEngine) applyDefaults(spec *pb.JobSpec, v *pb.ServiceSpec, role *pb.RoleSpec) {
	v.Engine = e.name
	if v.Readiness == nil {
		v.Readiness = &pb.Probe{HttpPath: e.healthPath}
	}
	words := taskconventions.ProgramArgs(role.Command)
	if v.GetTraffic().GetConcurrency() == 0 && e.defaultConcurrency > 0 {
		if v.Traffic == nil {
			v.Traffic = &pb.TrafficSpec{}
		}
		v.Traffic.Concurrency = e.defaultConcurrency
		for _, flag := range e.concurrencyFlags {
			if n, err := strconv.ParseInt(firstOrEmpty(flagValues(words, flag)), 10, 32); err == nil && n > 0 && n <= maxConcurrency {
				v.Traffic.Concurrency = int32(n)
			}
		}
	}
	plain := e.matchesCommand(role.Command) // flags can be appended only to an argument list, not to a shell string
	if plain && e.portFlag != "" && !hasFlag(words, e.portFlag) {
		role.Command = append(slices.Clone(role.Command), e.portFlag, "${"+taskconventions.PortEnvName(v.Port)+"}")
	}
	if plain && e.hostFlag != "" && !hasFlag(words, e.hostFlag) {
		role.Command = append(slices.Clone(role.Command), e.hostFlag, "${"+taskconventions.EnvHost+"}")
	}
	if e.servedNameFlag != "" {
		e.syncServedModelNames(spec, v, role, words, plain)
	}
}

// syncServedModelNames makes the service's model names match the names that the engine accepts.
// plain is true if flags can be appended to the command.
func (e *inferenceEngine) syncServedModelNames(spec *pb.JobSpec, v *pb.ServiceSpec, role *pb.RoleSpec, words []string, plain bool) {
	if named := flagValues(words, e.servedNameFlag); len(named) > 0 {
		if len(v.Models) == 0 {
			v.Models = named
		}
		return
	}
	model := e.modelFromCommand(words)
	switch {
	case len(v.Models) == 0 && isValidModelName(model): // a model hub ID, which the engine uses as the model name
		v.Models = []string{model}
	case plain && model != "" && !slices.Equal(v.Models, []string{model}):
		if len(v.Models) == 0 {
			v.Models = []string{spec.Name}
		}
		role.Command = append(append(slices.Clone(role.Command), e.servedNameFlag), v.Models...)
	}
}

// modelFromCommand returns the model that the command selects, or "".
func (e *inferenceEngine) modelFromCommand(words []string) string {
	for _, flag := range e.modelFlags {
		if model := firstOrEmpty(flagValues(words, flag)); model != "" {
			return model
		}
	}
	if at := slices.Index(words, "serve"); at > 0 && at+1 < len(words) && !strings.HasPrefix(words[at+1], "-") {
		return words[at+1]
	}
	return ""
}

// ServiceNameFromCommand generates a name for an unnamed service. The name is derived from the
// model if the command selects one, and otherwise from the program.
func ServiceNameFromCommand(command []string) string {
	if e := detectEngine(nil, command); e != nil {
		if model := e.modelFromCommand(taskconventions.ProgramArgs(command)); model != "" {
			return sanitizeName(strings.TrimSuffix(path.Base(model), ".gguf"))
		}
	}
	return NameFromCommand(command)
}

// hasFlag reports whether words contains flag, in the form "--port 1" or "--port=1".
func hasFlag(words []string, flag string) bool {
	return slices.ContainsFunc(words, func(w string) bool { return w == flag || strings.HasPrefix(w, flag+"=") })
}

// flagValues returns the values of the first occurrence of flag. For "--names a b", the result is a
// and b.
func flagValues(words []string, flag string) (values []string) {
	for i, w := range words {
		if value, joined := strings.CutPrefix(w, flag+"="); joined {
			return []string{value}
		}
		if w != flag {
			continue
		}
		for _, value := range words[i+1:] {
			if strings.HasPrefix(value, "-") {
				break
			}
			values = append(values, value)
		}
		return values
	}
	return nil
}

func firstOrEmpty(words []string) string {
	if len(words) == 0 {
		return ""
	}
	return words[0]
}

// checkEnginePort checks that the engine's command uses the port that llmos allocates.
func (vl *validator) checkEnginePort(e *inferenceEngine, v *pb.ServiceSpec, role *pb.RoleSpec) {
	if e.portFlag == "" || !e.matchesCommand(taskconventions.ProgramArgs(role.Command)) {
		return // a wrapper script is expected to read the environment variable itself
	}
	name := taskconventions.PortEnvName(v.Port)
	refers := func(text string) bool { return strings.Contains(text, name) }
	if slices.ContainsFunc(role.Command, refers) || slices.ContainsFunc(slices.Collect(maps.Values(role.Env)), refers) {
		return
	}
	port := firstOrEmpty(flagValues(taskconventions.ProgramArgs(role.Command), e.portFlag))
	switch {
	case port == "":
		vl.addErrorf("roles[0].command", "the %s command does not set a port to listen on", e.name).Hint("add %s $%s", e.portFlag, name)
	case taskconventions.IsShellCommand(role.Command):
		vl.addErrorf("roles[0].command", "the %s command sets the fixed port %s, but llmos assigns the port", e.name, port).Hint("use %s $%s", e.portFlag, name)
	default:
		vl.addErrorf("roles[0].command", "the %s command sets the fixed port %s, but llmos assigns the port", e.name, port).Hint("omit %s; llmos adds the flag automatically", e.portFlag)
	}
}
