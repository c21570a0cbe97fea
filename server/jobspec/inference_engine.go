package jobspec

import (
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// engineAliases maps common alternative names to engines, for suggestions in errors.
var engineAliases = map[string]string{"llamacpp": "llama.cpp", "llama-cpp": "llama.cpp", "llama_cpp": "llama.cpp", "llama-server": "llama.cpp",
	"gguf": "llama.cpp", "sgl": "sglang", "text-generation-inference": "tgi", "huggingface": "tgi", "tritonserver": "triton", "nvidia": "triton"}

func engineNames() []string {
	names := make([]string, 0, len(inference.Engines)+1)
	for _, e := range inference.Engines {
		names = append(names, e.Name)
	}
	return append(names, inference.None)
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
// starts.
func detectEngine(v *pb.ServiceSpec, command []string) *inference.Engine {
	if v.GetEngine() != "" {
		return inference.ByName(v.Engine)
	}
	return inference.Detect(command)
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
	if e := detectEngine(v, role.Command); e.IsKnown() {
		applyEngineDefaults(e, spec)
	}
}

// defaultServicePort is the name of the port that receives requests, unless the service sets
// another.
const defaultServicePort = "http"

func applyEngineDefaults(e *inference.Engine, spec *pb.JobSpec) {
	v, role := spec.Service, spec.Roles[0]
	v.Engine = e.Name
	if v.Readiness == nil {
		v.Readiness = &pb.Probe{HttpPath: e.HealthPath}
	}
	command := e.ParseCommand(role)
	if v.GetTraffic().GetConcurrency() == 0 && e.DefaultConcurrency > 0 {
		if v.Traffic == nil {
			v.Traffic = &pb.TrafficSpec{}
		}
		v.Traffic.Concurrency = engineConcurrency(e, command, role)
	}
	plain := e.StartsEngine(role.Command) // flags can be appended only to an argument list, not to a shell string
	addFlag := func(flag string, values ...string) {
		if plain && flag != "" && !command.Has(flag) {
			role.Command = slices.Concat(role.Command, []string{flag}, values)
		}
	}
	addFlag(e.PortFlag, "${"+taskconventions.PortEnvName(v.Port)+"}")
	addFlag(e.HostFlag, "${"+taskconventions.EnvHost+"}")
	if command.Has(e.NeedsRendezvous...) {
		addFlag(e.RendezvousFlag, "${MASTER_ADDR}:${MASTER_PORT}")
	}
	addFlag(e.MetricsFlag)
	if e.ServedNameFlag != "" {
		syncServedModelNames(e, spec, command, plain)
	}
}

// engineConcurrency returns how many requests all data-parallel ranks of a replica process at once.
// A result that is too high does no harm, because an engine queues the excess.
func engineConcurrency(e *inference.Engine, command inference.Command, role *pb.RoleSpec) int32 {
	number := func(flags []string, fallback int64) int64 {
		if n, err := strconv.ParseInt(command.Value(flags...), 10, 32); err == nil && n > 0 {
			return n
		}
		return fallback
	}
	ranks := int64(1)
	if command.Has(e.DataParallelFlags...) { // if the value is a variable, assume one rank per GPU
		gpus := int64(max(role.Count, 1)) * int64(max(role.GetResources().GetGpus(), 1))
		ranks = min(number(e.DataParallelFlags, gpus), maxConcurrency)
	}
	return int32(min(ranks*number(e.ConcurrencyFlags, int64(e.DefaultConcurrency)), maxConcurrency))
}

// syncServedModelNames makes the service's model names match the names that the engine accepts.
// plain is true if flags can be appended to the command.
func syncServedModelNames(e *inference.Engine, spec *pb.JobSpec, command inference.Command, plain bool) {
	v, role := spec.Service, spec.Roles[0]
	if served := command.Values(e.ServedNameFlag); len(served) > 0 {
		if len(v.Models) == 0 {
			v.Models = served
		}
		if missing := unservedModelNames(v, command, served); plain && len(missing) > 0 {
			from, to := e.FindFlag(role.Command, e.ServedNameFlag)
			role.Command = slices.Concat(role.Command[:from], []string{e.ServedNameFlag}, served, missing, role.Command[to:])
		}
		return
	}
	model := command.Model()
	switch {
	case len(v.Models) == 0 && isValidModelName(model): // a model hub ID, which the engine uses as the model name
		v.Models = []string{model}
	case plain && model != "":
		if len(v.Models) == 0 {
			v.Models = []string{spec.Name}
		}
		if len(unservedModelNames(v, command, []string{model})) > 0 {
			role.Command = slices.Concat(role.Command, []string{e.ServedNameFlag}, unservedModelNames(v, command, nil))
		}
	}
}

// unservedModelNames returns the service's model names that are neither in served nor adapters. The
// name of an adapter must not become a name of the base model.
func unservedModelNames(v *pb.ServiceSpec, command inference.Command, served []string) []string {
	adapters := command.Adapters()
	return slices.DeleteFunc(slices.Clone(v.Models), func(name string) bool { return slices.Contains(served, name) || slices.Contains(adapters, name) })
}

// ServiceNameFromCommand generates a name for an unnamed service. The name is derived from the
// model if the command selects one, and otherwise from the program.
func ServiceNameFromCommand(command []string) string {
	if e := inference.Detect(command); e.IsKnown() {
		if model := e.ParseCommand(&pb.RoleSpec{Command: command}).Model(); model != "" {
			return sanitizeName(strings.TrimSuffix(path.Base(model), ".gguf"))
		}
	}
	return NameFromCommand(command)
}

// checkEngineCommand rejects a command with which the engine would not answer the gateway.
func (vl *validator) checkEngineCommand(e *inference.Engine, spec *pb.JobSpec) {
	v, role := spec.Service, spec.Roles[0]
	command := e.ParseCommand(role)
	if _, err := command.APIKey(); err != nil {
		vl.addErrorf("roles[0].command", "the gateway cannot send %s its API key, because %v", e.Name, err).
			Hint("write the key into the command or into env, or remove the key; the gateway checks its own keys from llmos key create")
	}
	if !e.StartsEngine(taskconventions.ProgramArgs(role.Command)) {
		return // a script may choose the flags and the port for each rank
	}
	for _, u := range e.Unsupported {
		if command.Has(u.Flag) {
			vl.addErrorf("roles[0].command", "llmos cannot use %s with %s, because %s", e.Name, u.Flag, u.Reason).Hint("%s", u.Fix)
		}
	}
	if metric := v.GetScale().GetMetric(); e.OwnsMetric(metric) && command.ExportsNoMetrics() {
		vl.addErrorf("service.scale.metric", "%s exports the metric %s only with the flag %s", e.Name, metric, e.MetricsFlag).Hint("add %s to the command", e.MetricsFlag)
	}
	vl.checkEnginePort(e, v, role, command)
}

// checkEnginePort checks that the engine's command uses the port that llmos allocates.
func (vl *validator) checkEnginePort(e *inference.Engine, v *pb.ServiceSpec, role *pb.RoleSpec, command inference.Command) {
	name := taskconventions.PortEnvName(v.Port)
	refers := func(text string) bool { return strings.Contains(text, name) }
	if e.PortFlag == "" || slices.ContainsFunc(role.Command, refers) || slices.ContainsFunc(slices.Collect(maps.Values(role.Env)), refers) {
		return
	}
	switch port := command.Value(e.PortFlag); {
	case port == "":
		vl.addErrorf("roles[0].command", "the %s command does not set a port to listen on", e.Name).Hint("add %s $%s", e.PortFlag, name)
	case taskconventions.IsShellCommand(role.Command):
		vl.addErrorf("roles[0].command", "the %s command sets the fixed port %s, but llmos assigns the port", e.Name, port).Hint("use %s $%s", e.PortFlag, name)
	default:
		vl.addErrorf("roles[0].command", "the %s command sets the fixed port %s, but llmos assigns the port", e.Name, port).Hint("omit %s; llmos adds the flag automatically", e.PortFlag)
	}
}
