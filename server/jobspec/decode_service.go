package jobspec

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// serviceFields lists the fields under "service", in documentation order.
var serviceFields = []string{"replicas", "port", "models", "engine", "health", "rollout", "scale", "traffic", "drain", "weights"}

// isServiceFile reports whether the job file defines a service.
func isServiceFile(root *yamlNode) bool {
	return slices.ContainsFunc(root.fields, func(e mappingEntry) bool {
		return e.key == "service" || e.key == "kind" && e.value.text == "service"
	})
}

// decodeService decodes the service field. A bare number or range is shorthand for the replica
// count.
func (d *decoder) decodeService(n *yamlNode, field string, s *pb.JobSpec) {
	v := &pb.ServiceSpec{}
	s.Service = v
	if _, present := d.lines["kind"]; !present {
		s.Kind = pb.JobKind_JOB_KIND_SERVICE
	}
	if n.kind != kindMapping {
		d.decodeReplicas(n, field, v)
		return
	}
	d.decodeMapping(n, field+".", []fieldRule{
		{"replicas", func(n *yamlNode, field string) { d.decodeReplicas(n, field, v) }},
		{"port", d.stringReader(&v.Port)},
		{"models", d.stringOrListReader(&v.Models)},
		{"engine", func(n *yamlNode, field string) { d.decodeEngine(n, field, v) }},
		{"health", func(n *yamlNode, field string) { d.decodeHealthChecks(n, field, v) }},
		{"rollout", func(n *yamlNode, field string) { d.decodeRollout(n, field, v) }},
		{"scale", func(n *yamlNode, field string) { d.decodeAutoscaling(n, field, v) }},
		{"traffic", func(n *yamlNode, field string) { d.decodeTraffic(n, field, v) }},
		{"drain", d.quantityReader(&v.DrainMs, ParseDuration)},
		{"weights", func(n *yamlNode, field string) { d.decodeWeights(n, field, v) }},
	})
}

func (d *decoder) decodeReplicas(n *yamlNode, field string, v *pb.ServiceSpec) {
	if n.kind != kindNumber && n.kind != kindString {
		d.addTypeError(n, field, "a replica count such as 2, or a range such as 1..8")
		return
	}
	low, high, err := ParseReplicas(n.text)
	if err != nil {
		d.addParseError(n, field, err)
		return
	}
	v.ReplicasMin, v.ReplicasMax, d.hasReplicas = low, high, true
}

// ClearDefaultReplicas unsets the replica count if the file does not specify one. An update then
// keeps the current count, which a user may have changed by scaling the service manually.
func (f *File) ClearDefaultReplicas() {
	if v := f.Spec.GetService(); v != nil && !f.d.hasReplicas {
		v.ReplicasMin, v.ReplicasMax = 0, 0
	}
}

// ParseReplicas parses a fixed replica count such as 2, or an autoscaling range such as 1..8. A
// range that starts at 0 lets the service scale to zero.
func ParseReplicas(text string) (low, high int32, err error) {
	const hint = "use a number such as 2, or a range such as 1..8"
	first, last, isRange := strings.Cut(strings.TrimSpace(text), "..")
	if !isRange {
		last = first
	}
	a, errA := strconv.ParseInt(strings.TrimSpace(first), 10, 32)
	b, errB := strconv.ParseInt(strings.TrimSpace(last), 10, 32)
	switch {
	case errA != nil || errB != nil:
		return 0, 0, invalidf("invalid replica count %s", quoteInput(text)).Hint(hint)
	case a < 0 || b > limits.Replicas:
		return 0, 0, invalidf("replica count %s is out of range", text).Hint("use numbers from 0 to %d", limits.Replicas)
	case b == 0:
		return 0, 0, invalidf("the maximum number of replicas must be at least 1").
			Hint("to scale to zero when idle, use a range such as 0..4; to stop the service, run: llmos stop SERVICE")
	case a > b:
		return 0, 0, invalidf("invalid range %s: the minimum is greater than the maximum", text).Hint("use %d..%d", b, a)
	}
	return int32(a), int32(b), nil
}

// FormatReplicas formats a replica range in the syntax of ParseReplicas.
func FormatReplicas(low, high int32) string {
	if low == high {
		return strconv.Itoa(int(low))
	}
	return strconv.Itoa(int(low)) + ".." + strconv.Itoa(int(high))
}

// decodeHealthChecks decodes the health field. A value that is not a mapping is shorthand for the
// readiness probe.
func (d *decoder) decodeHealthChecks(n *yamlNode, field string, v *pb.ServiceSpec) {
	if n.kind != kindMapping {
		d.probeReader(&v.Readiness)(n, field)
		return
	}
	d.decodeMapping(n, field+".", []fieldRule{{"startup", d.probeReader(&v.Startup)}, {"ready", d.probeReader(&v.Readiness)}, {"live", d.probeReader(&v.Liveness)}})
}

// probeReader decodes a probe: an HTTP path such as /health, "tcp", a command as a list, or a
// mapping with all options.
func (d *decoder) probeReader(into **pb.Probe) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		p := &pb.Probe{}
		*into = p
		switch {
		case n.kind == kindString && n.text == "tcp":
			p.Tcp = true
		case n.kind == kindString && strings.HasPrefix(n.text, "/"):
			p.HttpPath = n.text
		case n.kind == kindList:
			d.stringListReader(&p.Command)(n, field)
		case n.kind == kindMapping:
			d.decodeMapping(n, field+".", []fieldRule{
				{"http", d.stringReader(&p.HttpPath)},
				{"tcp", d.boolReader(&p.Tcp)},
				{"command", func(n *yamlNode, field string) {
					role := &pb.RoleSpec{}
					d.decodeCommand(n, field, role)
					p.Command = role.Command
				}},
				{"port", d.stringReader(&p.Port)},
				{"every", d.quantityReader(&p.PeriodMs, ParseDuration)},
				{"timeout", d.quantityReader(&p.TimeoutMs, ParseDuration)},
				{"failures", d.nonZeroIntReader(&p.Failures)},
				{"successes", d.nonZeroIntReader(&p.Successes)},
			})
		default:
			d.addTypeError(n, field, "a path such as /health, tcp, or {http: /health, every: 5s}")
		}
	}
}

func (d *decoder) decodeRollout(n *yamlNode, field string, v *pb.ServiceSpec) {
	r := &pb.RolloutSpec{}
	v.Rollout = r
	if n.kind != kindMapping {
		d.addTypeError(n, field, "a mapping such as {canary: 1, canary_time: 5m}")
		return
	}
	d.decodeMapping(n, field+".", []fieldRule{
		{"surge", d.nonZeroIntReader(&r.Surge)},
		{"canary", d.intReader(&r.Canary)},
		{"canary_time", d.quantityReader(&r.CanaryMs, ParseDuration)},
		{"errors", d.fractionReader(&r.ErrorsMax)},
		{"progress", d.quantityReader(&r.ProgressMs, ParseDuration)},
		{"keep", d.boolReader(&r.Keep)},
	})
}

func (d *decoder) decodeAutoscaling(n *yamlNode, field string, v *pb.ServiceSpec) {
	s := &pb.ScaleSpec{}
	v.Scale = s
	if n.kind != kindMapping {
		d.addTypeError(n, field, "a mapping such as {outstanding: 8, down_after: 5m}")
		return
	}
	d.decodeMapping(n, field+".", []fieldRule{
		{"outstanding", d.positiveFloatReader(&s.Outstanding)},
		{"queue_time", d.quantityReader(&s.QueueMs, ParseDuration)},
		{"tokens_per_s", d.positiveFloatReader(&s.TokensPerS)},
		{"metric", d.stringReader(&s.Metric)},
		{"target", d.positiveFloatReader(&s.MetricTarget)},
		{"up_every", d.quantityReader(&s.UpEveryMs, ParseDuration)},
		{"down_after", d.quantityReader(&s.DownAfterMs, ParseDuration)},
		{"sleep_after", d.quantityReader(&s.SleepAfterMs, ParseDuration)},
		{"min_residence", d.quantityReader(&s.MinResidenceMs, ParseDuration)},
		{"ahead", d.quantityReader(&s.AheadMs, ParseDuration)},
	})
}

func (d *decoder) decodeTraffic(n *yamlNode, field string, v *pb.ServiceSpec) {
	t := &pb.TrafficSpec{}
	v.Traffic = t
	if n.kind != kindMapping {
		d.addTypeError(n, field, "a mapping such as {concurrency: 16, queue: 100}")
		return
	}
	d.decodeMapping(n, field+".", []fieldRule{
		{"concurrency", d.nonZeroIntReader(&t.Concurrency)},
		{"queue", d.nonZeroIntReader(&t.QueueMax)},
		{"queue_time", d.quantityReader(&t.QueueMs, ParseDuration)},
		{"request_time", d.quantityReader(&t.RequestMs, ParseDuration)},
		{"body", d.quantityReader(&t.BodyBytes, ParseBytes)},
		{"hedge", d.quantityReader(&t.HedgeMs, ParseDuration)},
		{"affinity", d.stringReader(&t.Affinity)},
	})
}

// nonZeroIntReader decodes an integer and rejects 0, which the spec would treat as unset.
func (d *decoder) nonZeroIntReader(into *int32) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		d.intReader(into)(n, field)
		if n.kind == kindNumber && *into == 0 && !slices.Contains(d.invalidFields, field) {
			d.addErrorf(field, n.line, "the value must not be 0").Hint("use 1 or more, or omit the field")
		}
	}
}

// positiveFloatReader decodes a finite number greater than 0.
func (d *decoder) positiveFloatReader(into *float64) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindNumber {
			d.addTypeError(n, field, "a number")
			return
		}
		v, err := strconv.ParseFloat(n.text, 64)
		if err != nil || math.IsInf(v, 0) || math.IsNaN(v) || v <= 0 {
			d.addErrorf(field, n.line, "invalid value %s: must be a number greater than 0", n.text).Hint("use a number such as 8 or 0.5, or omit the field")
			return
		}
		*into = v
	}
}

// fractionReader decodes a fraction in (0, 1], written as 5% or 0.05.
func (d *decoder) fractionReader(into *float64) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		digits, percent := strings.CutSuffix(n.text, "%")
		v, err := strconv.ParseFloat(digits, 64)
		if percent {
			v /= 100
		}
		if n.kind != kindNumber && n.kind != kindString || err != nil || !(v > 0 && v <= 1) {
			d.addErrorf(field, n.line, "must be a percentage or a fraction above 0 and at most 1, not %s", describeNode(n)).Hint("use a value such as 5%% or 0.05")
			return
		}
		*into = v
	}
}

// describeNode returns the quoted text of a scalar, or the kind of any other node, for error
// messages.
func describeNode(n *yamlNode) string {
	if n.text != "" {
		return quoteInput(n.text)
	}
	return n.kind.String()
}
