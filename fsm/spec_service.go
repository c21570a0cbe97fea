package fsm

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits on service specs.
const (
	maxReplicas       = 10_000 // per service
	maxServedModels   = limits.ServedModels
	maxProbeArgs      = limits.ProbeArgs // arguments of a probe command
	maxProbeThreshold = limits.ProbeThreshold
)

// defaultServicePort is the name of the port on which a replica receives requests, unless the
// service names another port.
const defaultServicePort = "http"

// checkServiceSpec validates the service fields of a spec, and rejects fields that do not apply to
// a long-running service.
func checkServiceSpec(s *pb.JobSpec) *pb.Fault {
	v := s.Service
	switch {
	case s.Kind != pb.JobKind_JOB_KIND_SERVICE && v != nil:
		return withHint(invalidFieldError("service", "a batch job cannot have service settings"), "set kind: service")
	case s.Kind != pb.JobKind_JOB_KIND_SERVICE:
		return nil
	case v == nil:
		return withHint(invalidFieldError("service", "the service does not specify a number of replicas"), "set the replicas field")
	case s.Name == "":
		return withHint(invalidFieldError("name", "the service has no name"), "set the name field; llmos finds and updates a service by its name")
	}
	return checkServiceFields(s)
}

// checkServiceFields is like checkServiceSpec for a spec with a service section, and needs no fixed name.
func checkServiceFields(s *pb.JobSpec) *pb.Fault {
	v := s.Service
	if f := checkReplicaBounds("service.", v.ReplicasMin, v.ReplicasMax); f != nil {
		return f
	}
	if f := rejectBatchOnlyFields(s); f != nil {
		return f
	}
	if f := checkServicePorts(s); f != nil {
		return f
	}
	if f := checkModelNames(v.Models); f != nil {
		return f
	}
	return checkServiceTuning(v)
}

// checkReplicaBounds validates the minimum and maximum replica counts of a service.
func checkReplicaBounds(path string, lower, upper int32) *pb.Fault {
	switch {
	case upper < 1 || upper > maxReplicas:
		return invalidFieldError(path+"replicas_max", "invalid maximum number of replicas %d: must be from 1 to %d", upper, maxReplicas)
	case lower < 0 || lower > upper:
		return invalidFieldError(path+"replicas_min", "invalid minimum number of replicas %d: must be from 0 to the maximum, %d", lower, upper)
	}
	return nil
}

// rejectBatchOnlyFields returns an error if a service sets a field that applies only to batch jobs.
func rejectBatchOnlyFields(s *pb.JobSpec) *pb.Fault {
	for _, not := range []struct {
		field string
		given bool
		hint  string
	}{
		{"array", s.Array != nil, "use the replicas field to scale the service"},
		{"cron", s.Cron != nil, "to scale on a schedule, use a cron job that runs llmos scale"},
		{"after", len(s.After) > 0, "deploy the service after those jobs have finished"},
		{"time_limit", s.TimeLimitMs > 0, "to limit the duration of a request, set traffic.request"},
		{"expected", s.ExpectedMs > 0, "omit the field"},
		{"deadline", s.DeadlineMs > 0, "omit the field"},
		{"checkpoint", s.Checkpoint != nil, "load the model weights from an input instead"},
		{"resume", s.Resume != nil, "load the model weights from an input instead"},
	} {
		if not.given {
			return withHint(invalidFieldError(not.field, "a service runs continuously and cannot have the field %s", not.field), "%s", not.hint)
		}
	}
	for i, role := range s.Roles {
		switch path := fmt.Sprintf("roles[%d]", i); {
		case role.CountMin > 0 && role.CountMin < role.Count:
			return withHint(invalidFieldError(path+".count_min", "the replicas of a service must have a fixed number of tasks"), "use the replicas field to scale the service")
		case len(role.Outputs) > 0:
			return withHint(invalidFieldError(path+".outputs", "a service cannot have outputs because it never finishes"), "omit the outputs field")
		}
	}
	return nil
}

// checkServicePorts checks that a service's request port and probe ports are declared by its roles,
// and validates the probes.
func checkServicePorts(s *pb.JobSpec) *pb.Fault {
	port := s.Service.Port
	if port == "" {
		port = defaultServicePort
	}
	if first := s.Roles[0]; !slices.Contains(first.Ports, port) {
		return withHint(invalidFieldError("service.port", "the first role, %s, receives the requests but has no port %q", first.Name, truncateText(port)),
			"add %s to the ports of the role", truncateText(port))
	}
	for _, p := range serviceProbes(s.Service) {
		if f := checkProbe("service."+p.name, p.probe, s.Roles); f != nil {
			return f
		}
	}
	return nil
}

type namedProbe struct {
	name  string
	probe *pb.Probe
}

func serviceProbes(v *pb.ServiceSpec) []namedProbe {
	return []namedProbe{{"startup", v.Startup}, {"readiness", v.Readiness}, {"liveness", v.Liveness}}
}

func checkProbe(path string, p *pb.Probe, roles []*pb.RoleSpec) *pb.Fault {
	if p == nil {
		return nil
	}
	ways := 0
	for _, input := range []bool{p.HttpPath != "", p.Tcp, len(p.Command) > 0} {
		if input {
			ways++
		}
	}
	switch {
	case ways != 1:
		return withHint(invalidFieldError(path, "the probe specifies %d check methods but needs exactly 1", ways), "specify exactly one of http_path, tcp or command")
	case p.HttpPath != "" && (p.HttpPath[0] != '/' || len(p.HttpPath) > maxTextBytes):
		return invalidFieldError(path+".http_path", "invalid HTTP path %q", truncateText(p.HttpPath))
	case len(p.Command) > maxProbeArgs:
		return invalidFieldError(path+".command", "the probe command has %d arguments; the limit is %d", len(p.Command), maxProbeArgs)
	case p.Port != "" && !slices.ContainsFunc(roles, func(r *pb.RoleSpec) bool { return slices.Contains(r.Ports, p.Port) }):
		return withHint(invalidFieldError(path+".port", "no role has a port %q", truncateText(p.Port)), "specify a port that one of the roles declares")
	case !isValidQuantity(p.PeriodMs) || !isValidQuantity(p.TimeoutMs):
		return invalidFieldError(path+".period_ms", "invalid probe period of %d ms or timeout of %d ms", p.PeriodMs, p.TimeoutMs)
	case p.Failures < 0 || p.Failures > maxProbeThreshold || p.Successes < 0 || p.Successes > maxProbeThreshold:
		return invalidFieldError(path+".failures", "invalid probe thresholds: %d failures and %d successes", p.Failures, p.Successes)
	}
	return nil
}

// checkModelNames validates the model names that route client requests to a service.
func checkModelNames(models []string) *pb.Fault {
	if len(models) > maxServedModels {
		return invalidFieldError("service.models", "the service has %d models; the limit is %d", len(models), maxServedModels)
	}
	for i, name := range models {
		field := fmt.Sprintf("service.models[%d]", i)
		switch {
		case !state.IsValidID(name):
			return invalidFieldError(field, "invalid model name %q", truncateText(name))
		case slices.Contains(models[:i], name):
			return invalidFieldError(field, "model %s is listed twice", name)
		}
	}
	return nil
}

// checkServiceTuning validates the rollout, autoscaling and traffic settings of a service.
func checkServiceTuning(v *pb.ServiceSpec) *pb.Fault {
	r, c, t := v.Rollout, v.Scale, v.Traffic
	for _, amount := range []struct {
		name string
		n    int64
	}{
		{"drain_ms", v.DrainMs},
		{"rollout.canary_ms", r.GetCanaryMs()}, {"rollout.progress_ms", r.GetProgressMs()},
		{"scale.queue_ms", c.GetQueueMs()}, {"scale.up_every_ms", c.GetUpEveryMs()}, {"scale.down_after_ms", c.GetDownAfterMs()},
		{"scale.sleep_after_ms", c.GetSleepAfterMs()}, {"scale.ahead_ms", c.GetAheadMs()},
		{"traffic.concurrency", int64(t.GetConcurrency())}, {"traffic.queue_max", int64(t.GetQueueMax())}, {"traffic.queue_ms", t.GetQueueMs()},
		{"traffic.request_ms", t.GetRequestMs()}, {"traffic.body_bytes", t.GetBodyBytes()}, {"traffic.hedge_ms", t.GetHedgeMs()},
	} {
		if !isValidQuantity(amount.n) {
			return withHint(invalidFieldError("service."+amount.name, "value %d is out of range", amount.n), "use 0 for the default")
		}
	}
	for _, share := range []struct {
		name string
		n    float64
		most float64
	}{
		{"rollout.errors_max", r.GetErrorsMax(), 1}, {"scale.outstanding", c.GetOutstanding(), float64(maxQuantity)},
		{"scale.tokens_per_s", c.GetTokensPerS(), float64(maxQuantity)}, {"scale.metric_target", c.GetMetricTarget(), float64(maxQuantity)},
	} {
		if !(share.n >= 0 && share.n <= share.most) { // the negated form also rejects NaN
			return invalidFieldError("service."+share.name, "invalid value %g: must be from 0 to %g", share.n, share.most)
		}
	}
	for _, word := range []struct{ name, text string }{{"engine", v.Engine}, {"scale.metric", c.GetMetric()}, {"traffic.affinity", t.GetAffinity()}} {
		if word.text != "" && !state.IsValidID(word.text) {
			return invalidFieldError("service."+word.name, "invalid value %q", truncateText(word.text))
		}
	}
	switch {
	case r.GetSurge() < 0 || r.GetSurge() > maxReplicas:
		return invalidFieldError("service.rollout.surge", "invalid number of surge replicas %d: must be from 0 to %d", r.GetSurge(), maxReplicas)
	case r.GetCanary() < 0 || r.GetCanary() > maxReplicas:
		return invalidFieldError("service.rollout.canary", "invalid number of canary replicas %d: must be from 0 to %d", r.GetCanary(), maxReplicas)
	case (c.GetMetric() != "") != (c.GetMetricTarget() > 0):
		return withHint(invalidFieldError("service.scale.metric", "incomplete autoscaling metric: the name is %q and the target is %g", truncateText(c.GetMetric()), c.GetMetricTarget()), "set both the metric and its target, or neither")
	}
	return nil
}

// sameReplicaSpec reports whether two service specs produce identical replicas. The specs may
// differ in replica counts, model names, and settings that only gateways and the leader use.
func sameReplicaSpec(a, b *pb.JobSpec) bool {
	return proto.Equal(replicaOnlySpec(a), replicaOnlySpec(b))
}

func replicaOnlySpec(spec *pb.JobSpec) *pb.JobSpec {
	own := proto.CloneOf(spec)
	v := own.Service
	v.ReplicasMin, v.ReplicasMax, v.Models, v.Rollout, v.Scale, v.Traffic, v.DrainMs = 0, 0, nil, nil, nil, nil, 0
	if w := v.Weights; w != nil {
		w.Follow, w.Job, w.Artifact = "", "", nil
	}
	return own
}
