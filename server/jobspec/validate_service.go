package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// Limits for a service.
const (
	maxConcurrency    = 1_000_000
	maxQueuedRequests = 1_000_000 // queue length per gateway
	maxBodyBytes      = 64 << 30
)

// modelPattern matches model names as used by model hubs and clients, such as Qwen/Qwen3-0.6B or
// llama3:8b.
var modelPattern = lazyregexp.New(`^[A-Za-z0-9][A-Za-z0-9._:@+-]*(/[A-Za-z0-9][A-Za-z0-9._:@+-]*)*$`)

func isValidModelName(name string) bool {
	return len(name) <= limits.IDBytes && modelPattern().MatchString(name)
}

// checkService validates the service section, and checks that a service uses no batch-only fields.
func (vl *validator) checkService(s *pb.JobSpec) {
	v := s.Service
	if s.Kind != pb.JobKind_JOB_KIND_SERVICE {
		if v != nil {
			vl.addErrorf("kind", "a batch job cannot have a service section").Hint("set kind: service, or omit kind")
		}
		return
	}
	vl.rejectBatchOnlyFields(s)
	if v == nil {
		vl.addErrorf("service", "kind: service requires a service section").Hint("add service: {replicas: 1}")
		return
	}
	switch {
	case v.ReplicasMin < 0 || v.ReplicasMax < 1 || v.ReplicasMin > v.ReplicasMax || v.ReplicasMax > limits.Replicas:
		vl.addErrorf("service.replicas", "invalid replica range %d..%d", v.ReplicasMin, v.ReplicasMax).Hint("use a number such as 2, or a range such as 1..8; the limit is %d", limits.Replicas)
	case len(s.Roles) > 0 && s.Roles[0] != nil && !slices.Contains(s.Roles[0].Ports, servicePortName(v)):
		vl.addErrorf("service.port", "the first role has no port named %s", quoteInput(servicePortName(v))).Hint("add the name to the role's ports field")
	}
	vl.checkModelNames(v.Models)
	if !slices.Contains(engineNames(), v.Engine) && v.Engine != "" {
		vl.addErrorf("service.engine", "unknown inference engine %s", quoteInput(v.Engine)).Hint("use one of %s", strings.Join(engineNames(), ", "))
	}
	vl.checkProbe("service.health.startup", v.Startup, s)
	vl.checkProbe("service.health.ready", v.Readiness, s)
	vl.checkProbe("service.health.live", v.Liveness, s)
	vl.checkRollout(v)
	vl.checkAutoscaling(v)
	vl.checkTraffic(v.Traffic)
	vl.checkOptionalDuration("service.drain", v.DrainMs)
	if len(s.Roles) > 0 && s.Roles[0] != nil {
		e := detectEngine(v, s.Roles[0].Command)
		if e.IsKnown() {
			vl.checkEngineCommand(e, s)
		}
		vl.checkWeights(s, e)
	}
}

func servicePortName(v *pb.ServiceSpec) string {
	if v.Port == "" {
		return defaultServicePort
	}
	return v.Port
}

// rejectBatchOnlyFields reports the fields that apply only to jobs that run to completion.
func (vl *validator) rejectBatchOnlyFields(s *pb.JobSpec) {
	for _, f := range []struct {
		field string
		given bool
		hint  string
	}{
		{"array", s.Array != nil, "to run several replicas, use service: {replicas: 4}"},
		{"cron", s.Cron != nil, "omit cron; to scale to zero when idle, use service: {replicas: 0..4}"},
		{"after", len(s.After) > 0, "submit the service after the other jobs have finished"},
		{"time_limit", s.TimeLimitMs != 0, "omit time_limit; to limit the duration of a request, use service: {traffic: {request_time: 10m}}"},
		{"expected", s.ExpectedMs != 0, "omit expected"},
		{"deadline", s.DeadlineMs != 0, "omit deadline"},
		{"checkpoint", s.Checkpoint != nil || s.CheckpointEveryMs != 0 || s.RestartMs != 0, "omit checkpoint; to set the startup time of a replica, use service: {scale: {ahead: 2m}}"},
		{"act_on_auto_metrics", s.ActOnAutoMetrics, "omit act_on_auto_metrics; a service does not train"},
		{"stop_on_divergence", s.StopOnDivergence, "omit stop_on_divergence; a service does not train"},
		{"on_failure", s.OnFailure != 0, "omit on_failure; llmos restarts a failed replica automatically"},
		{"resume", s.Resume != nil || s.StoreResume != nil, "load the model with the inputs field instead"},
		{"store", s.Store != "", "omit store; a service has no checkpoints or outputs"},
	} {
		if f.given {
			vl.addErrorf(f.field, "%s applies only to batch jobs, not to services", f.field).Hint("%s", f.hint)
		}
	}
	for i, r := range s.Roles {
		field := fmt.Sprintf("roles[%d]", i)
		if r.GetCountMin() > 0 {
			vl.addErrorf(field+".count", "a service replica must have a fixed number of tasks, not %d..%d", r.CountMin, r.Count).
				Hint("to autoscale, use replicas: %d..%d; count is the number of tasks in each replica", r.CountMin, r.Count)
		}
		if len(r.GetOutputs()) > 0 {
			vl.addErrorf(field+".outputs", "outputs applies only to batch jobs, not to services").Hint("omit outputs")
		}
		if r.GetIdleAfterMs() > 0 {
			vl.addErrorf(field+".idle_after", "idle_after applies only to batch jobs, not to services").Hint("to stop idle replicas, use service: {replicas: 0..4, scale: {sleep_after: 15m}}")
		}
	}
}

func (vl *validator) checkModelNames(models []string) {
	if len(models) > limits.ServedModels {
		vl.addErrorf("service.models", "the service lists %d model names; the limit is %d", len(models), limits.ServedModels)
		return
	}
	for i, name := range models {
		field := fmt.Sprintf("service.models[%d]", i)
		switch {
		case !isValidModelName(name):
			vl.addErrorf(field, "invalid model name %s", quoteInput(name)).Hint("use letters, digits and . _ : @ + -, with / between path segments, such as smollm2 or Qwen/Qwen3-0.6B")
		case slices.Contains(models[:i], name):
			vl.addErrorf(field, "model name %s is listed twice", quoteInput(name)).Hint("remove the duplicate")
		}
	}
}

func (vl *validator) checkProbe(field string, p *pb.Probe, s *pb.JobSpec) {
	if p == nil {
		return
	}
	ways := 0
	for _, present := range []bool{p.HttpPath != "", p.Tcp, len(p.Command) > 0} {
		if present {
			ways++
		}
	}
	switch {
	case ways != 1:
		vl.addErrorf(field, "a probe must set exactly one of http, tcp and command, but this probe sets %d", ways).Hint("use http: /health, tcp: true, or command: [./healthy.sh]")
	case p.HttpPath != "" && (p.HttpPath[0] != '/' || len(p.HttpPath) > limits.TextBytes || strings.ContainsFunc(p.HttpPath, func(r rune) bool { return r <= ' ' || r > '~' || r == '#' })):
		vl.addErrorf(field+".http", "invalid HTTP path %s", quoteInput(p.HttpPath)).Hint("use a path such as /health; to select a port, set the probe's port field to the port name")
	case len(p.Command) > limits.ProbeArgs:
		vl.addErrorf(field+".command", "the command has %d arguments; the limit is %d", len(p.Command), limits.ProbeArgs)
	}
	for i, arg := range p.Command {
		vl.checkString(fmt.Sprintf("%s.command[%d]", field, i), arg, maxArgBytes)
	}
	if p.Port != "" && !slices.ContainsFunc(s.Roles, func(r *pb.RoleSpec) bool { return slices.Contains(r.GetPorts(), p.Port) }) {
		vl.addErrorf(field+".port", "the service has no port named %s", quoteInput(p.Port)).Hint("omit port to probe the serving port, or add the name to ports")
	}
	for _, d := range []struct {
		field string
		ms    int64
	}{{".every", p.PeriodMs}, {".timeout", p.TimeoutMs}} {
		if d.ms != 0 {
			vl.checkDurationRange(field+d.field, d.ms, minProbeIntervalMS, maxDurationMS)
		}
	}
	vl.checkIntRange(field+".failures", int64(p.Failures), 0, limits.ProbeThreshold)
	vl.checkIntRange(field+".successes", int64(p.Successes), 0, limits.ProbeThreshold)
}

// minProbeIntervalMS is the minimum for both the period and the timeout of a probe.
const minProbeIntervalMS = 100

func (vl *validator) checkRollout(v *pb.ServiceSpec) {
	r := v.Rollout
	if r == nil {
		return
	}
	vl.checkIntRange("service.rollout.surge", int64(r.Surge), 0, limits.Replicas)
	vl.checkIntRange("service.rollout.canary", int64(r.Canary), 0, limits.Replicas)
	vl.checkOptionalDuration("service.rollout.canary_time", r.CanaryMs)
	vl.checkOptionalDuration("service.rollout.progress", r.ProgressMs)
	switch {
	case r.Canary > 0 && r.Canary >= max(v.ReplicasMax, 2):
		vl.addErrorf("service.rollout.canary", "a canary count of %d is too high for a service whose maximum replica count is %d", r.Canary, v.ReplicasMax).Hint("use fewer canaries than replicas, such as 1")
	case r.Canary == 0 && (r.CanaryMs > 0 || r.ErrorsMax > 0):
		vl.addErrorf("service.rollout.canary", "canary_time and errors require at least one canary").Hint("add canary: 1")
	case !(r.ErrorsMax >= 0 && r.ErrorsMax <= 1):
		vl.addErrorf("service.rollout.errors", "invalid error rate %v: must be from 0 to 1", r.ErrorsMax).Hint("use a value such as 5%% or 0.05")
	}
}

func (vl *validator) checkAutoscaling(v *pb.ServiceSpec) {
	s := v.Scale
	if s == nil {
		return
	}
	for _, n := range []struct {
		field string
		value float64
	}{{"outstanding", s.Outstanding}, {"tokens_per_s", s.TokensPerS}, {"target", s.MetricTarget}} {
		if !(n.value >= 0 && n.value <= maxScaleTarget) {
			vl.addErrorf("service.scale."+n.field, "%v is out of range", n.value).Hint("use a number greater than 0")
		}
	}
	if s.QueueMs != 0 {
		vl.checkDurationRange("service.scale.queue_time", s.QueueMs, 1, maxDurationMS)
	}
	vl.checkOptionalDuration("service.scale.up_every", s.UpEveryMs)
	vl.checkOptionalDuration("service.scale.down_after", s.DownAfterMs)
	vl.checkOptionalDuration("service.scale.sleep_after", s.SleepAfterMs)
	vl.checkOptionalDuration("service.scale.min_residence", s.MinResidenceMs)
	vl.checkOptionalDuration("service.scale.ahead", s.AheadMs)
	switch {
	case s.Metric != "" && !metricPattern().MatchString(s.Metric):
		vl.addErrorf("service.scale.metric", "invalid Prometheus metric name %s", quoteInput(s.Metric)).Hint("use a name without labels, such as vllm:num_requests_waiting")
	case s.Metric != "" && s.MetricTarget == 0:
		vl.addErrorf("service.scale.target", "the metric %s has no target", s.Metric).Hint("set the desired average across replicas, such as target: 4")
	case s.Metric == "" && s.MetricTarget != 0:
		vl.addErrorf("service.scale.metric", "target requires metric").Hint("set metric to one of the service's Prometheus metrics, such as vllm:num_requests_waiting")
	}
}

const maxScaleTarget = 1e12

var metricPattern = lazyregexp.New(`^[A-Za-z_:][A-Za-z0-9_:]{0,255}$`)

func (vl *validator) checkTraffic(t *pb.TrafficSpec) {
	if t == nil {
		return
	}
	vl.checkIntRange("service.traffic.concurrency", int64(t.Concurrency), 0, maxConcurrency)
	vl.checkIntRange("service.traffic.queue", int64(t.QueueMax), 0, maxQueuedRequests)
	vl.checkOptionalDuration("service.traffic.queue_time", t.QueueMs)
	vl.checkOptionalDuration("service.traffic.request_time", t.RequestMs)
	if t.BodyBytes != 0 {
		vl.checkByteRange("service.traffic.body", t.BodyBytes, 1<<10, maxBodyBytes)
	}
	if t.HedgeMs != 0 {
		vl.checkDurationRange("service.traffic.hedge", t.HedgeMs, 1, maxDurationMS)
	}
	if t.Affinity != "" && !affinityPattern().MatchString(t.Affinity) {
		vl.addErrorf("service.traffic.affinity", "invalid affinity %s: must be prefix, cookie, client, header NAME or none", quoteInput(t.Affinity)).
			Hint("to route a client to the same replica every time, use cookie, client (the IP address) or a header, such as header X-Session-Id")
	}
}

var affinityPattern = lazyregexp.New(`^(prefix|cookie|client|header [A-Za-z0-9-]{1,64}|none)$`)

// checkVariableReferences validates the ${NAME} references in a role's command and environment.
// Shell commands are skipped, because the shell expands their references.
func (vl *validator) checkVariableReferences(path string, r *pb.RoleSpec, roles []*pb.RoleSpec) {
	known := make([]string, len(r.Ports))
	for i, name := range r.Ports {
		known[i] = taskconventions.PortEnvName(name)
	}
	check := func(field, text string) {
		for _, name := range taskconventions.EnvReferences(text) {
			switch {
			case taskconventions.IsPortEnv(name) && !slices.Contains(known, name):
				e := vl.addErrorf(field, "${%s} does not match any port of the role", name)
				if len(known) == 0 {
					e.Hint("declare the port by name, such as ports: [http]")
				} else {
					e.Hint("the role's port variables are ${%s}", strings.Join(known, "}, ${"))
				}
				return
			case taskconventions.IsPeerEnv(name) && !vl.checkPeerReference(field, name, roles):
				return
			case name == taskconventions.EnvInputs && len(r.Inputs) == 0:
				vl.addErrorf(field, "${%s} refers to the inputs directory, but the role has no inputs", name).Hint("add inputs, such as inputs: [llama:v3]; to list the artifacts, run: llmos data ls")
				return
			}
		}
	}
	if !taskconventions.IsShellCommand(r.Command) {
		for i, arg := range r.Command {
			check(fmt.Sprintf("%s.command[%d]", path, i), arg)
		}
	}
	for _, name := range sortedKeys(r.Env) {
		check(path+".env."+name, r.Env[name])
	}
}
