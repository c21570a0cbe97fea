package jobspec

import (
	"fmt"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// namedPriorities maps priority names to values.
var namedPriorities = []struct {
	word  string
	value int32
}{{"low", 25}, {"normal", DefaultPriority}, {"high", 75}, {"urgent", 90}}

// ParsePriority parses "low", "normal", "high", "urgent" or a number. Validate checks that the
// number is from 0 to 100.
func ParsePriority(text string) (int32, error) {
	words := make([]string, len(namedPriorities))
	for i, p := range namedPriorities {
		if strings.EqualFold(text, p.word) {
			return p.value, nil
		}
		words[i] = p.word
	}
	n, _, err := ParseIntRange(text)
	if err != nil || strings.Contains(text, "..") {
		e := invalidf("invalid priority %s", quoteInput(text))
		if suggestion, _ := SuggestField(text, words); suggestion != "" {
			return 0, e.Hint("did you mean %s?", suggestion)
		}
		return 0, e.Hint("use low, normal, high, urgent, or a number from 0 to %d", limits.Priority)
	}
	return n, nil
}

func (d *decoder) decodePriority(n *yamlNode, field string, into *int32) {
	if n.kind == kindNumber {
		d.intReader(into)(n, field)
		return
	}
	var word string
	d.stringReader(&word)(n, field)
	if n.kind != kindString {
		return
	}
	v, err := ParsePriority(word)
	if err != nil {
		d.addParseError(n, field, err)
		return
	}
	*into = v
}

// schedulingRules returns the rules for the fields that control when and for how long a job runs.
func (d *decoder) schedulingRules(s *pb.JobSpec) []fieldRule {
	return []fieldRule{
		{"after", func(n *yamlNode, field string) { d.decodeDependencies(n, field, s) }},
		{"array", func(n *yamlNode, field string) { d.decodeArray(n, field, s) }},
		{"sweep", func(n *yamlNode, _ string) { d.sweepSection = n }},
		{"cron", func(n *yamlNode, field string) { d.decodeCron(n, field, s) }},
		{"time_limit", d.quantityReader(&s.TimeLimitMs, ParseDuration)},
		{"expected", d.quantityReader(&s.ExpectedMs, ParseDuration)},
		{"deadline", d.timestampReader(&s.DeadlineMs)},
		{"preemptible", func(n *yamlNode, field string) {
			may := true
			d.boolReader(&may)(n, field)
			s.NoPreempt = !may
		}},
		{"min_run", d.quantityReader(&s.MinRunMs, ParseDuration)},
		{"checkpoint", func(n *yamlNode, field string) { d.decodeCheckpoint(n, field, s) }},
		{"resume", func(n *yamlNode, field string) { d.decodeResume(n, field, s) }},
		{"store", d.stringReader(&s.Store)},
		{"repair", func(n *yamlNode, field string) {
			if n.text == "none" {
				s.RepairMs = -1
				return
			}
			d.quantityReader(&s.RepairMs, ParseDuration)(n, field)
		}},
		{"reservation", d.stringReader(&s.Reservation)},
	}
}

// timestampReader decodes a timestamp, which must include a time zone.
func (d *decoder) timestampReader(into *int64) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindString {
			d.addTypeError(n, field, "a timestamp").Hint("use a timestamp such as 2026-12-01T08:00Z")
			return
		}
		v, err := ParseTime(n.text, nil)
		if err != nil {
			d.addParseError(n, field, err)
			return
		}
		*into = v
	}
}

// dependencyConditions lists the conditions for a dependency. With "each", every index of an array
// job waits for the same index of another array job.
var dependencyConditions = []struct {
	word          string
	kind          pb.DependencyKind
	each, started bool
}{
	{"ok", pb.DependencyKind_DEPENDENCY_KIND_OK, false, false}, {"any", pb.DependencyKind_DEPENDENCY_KIND_ANY, false, false},
	{"failed", pb.DependencyKind_DEPENDENCY_KIND_FAILED, false, false}, {"each", pb.DependencyKind_DEPENDENCY_KIND_OK, true, false},
	{"started", pb.DependencyKind_DEPENDENCY_KIND_ANY, false, true},
}

// ParseDependency parses a dependency in command-line syntax, such as prepare or prepare:any.
func ParseDependency(text string) (*pb.Dependency, error) {
	job, on, present := strings.Cut(text, ":")
	dep := &pb.Dependency{Job: job, Kind: pb.DependencyKind_DEPENDENCY_KIND_OK}
	if !present {
		return dep, nil
	}
	for _, w := range dependencyConditions {
		if on == w.word {
			dep.Kind, dep.Each, dep.Started = w.kind, w.each, w.started
			return dep, nil
		}
	}
	return nil, invalidf("invalid dependency condition %s: must be ok, any, failed, each or started", quoteInput(on)).Hint("use JOB:CONDITION, such as prepare:any")
}

func (d *decoder) decodeDependencies(n *yamlNode, field string, s *pb.JobSpec) {
	items := []*yamlNode{n}
	if n.kind == kindList {
		items = n.items
	}
	if len(items) > limits.Dependencies {
		d.addErrorf(field, n.line, "the job has %d dependencies; the limit is %d", len(items), limits.Dependencies)
		return
	}
	for i, item := range items {
		at := field
		if n.kind == kindList {
			at = fmt.Sprintf("%s[%d]", field, i)
		}
		d.lines[at] = item.line
		dep := &pb.Dependency{Kind: pb.DependencyKind_DEPENDENCY_KIND_OK}
		s.After = append(s.After, dep)
		switch item.kind {
		case kindString, kindNumber:
			dep.Job = item.text
		case kindMapping:
			on := ""
			d.decodeMapping(item, at+".", []fieldRule{{"job", d.scalarReader(&dep.Job)}, {"on", d.enumReader(&on, "ok", "any", "failed", "each", "started")}})
			for _, w := range dependencyConditions {
				if on == w.word {
					dep.Kind, dep.Each, dep.Started = w.kind, w.each, w.started
				}
			}
		default:
			d.addTypeError(item, at, "a job name, or a mapping {job: NAME, on: ok|any|failed|each|started}")
		}
	}
}

// decodeArray decodes the count or indices of an array job, and its concurrency limit.
func (d *decoder) decodeArray(n *yamlNode, field string, s *pb.JobSpec) {
	s.Array = &pb.ArraySpec{}
	switch n.kind {
	case kindMapping:
		d.decodeMapping(n, field+".", []fieldRule{{"count", d.intReader(&s.Array.Count)}, {"indices", d.arrayIndicesReader(&s.Array.Indices)}, {"parallel", d.intReader(&s.Array.Parallel)}})
	case kindList:
		d.arrayIndicesReader(&s.Array.Indices)(n, field)
	case kindString:
		a, err := ParseArray(n.text)
		if err != nil {
			d.addParseError(n, field, err)
			return
		}
		s.Array = a
	default:
		d.intReader(&s.Array.Count)(n, field)
	}
}

// arrayIndicesReader decodes array indices from a list or a comma-separated string.
func (d *decoder) arrayIndicesReader(into *string) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		items, before := strings.Split(n.text, ","), len(d.errs)
		if n.kind == kindList {
			d.stringListReader(&items)(n, field)
		}
		v, err := parseArrayIndices(items)
		if err != nil && len(d.errs) == before {
			d.addParseError(n, field, err)
		}
		*into = v
	}
}

func (d *decoder) decodeCron(n *yamlNode, field string, s *pb.JobSpec) {
	s.Cron = &pb.CronSpec{}
	if n.kind != kindMapping {
		d.stringReader(&s.Cron.Schedule)(n, field)
		return
	}
	overlap := ""
	d.decodeMapping(n, field+".", []fieldRule{{"schedule", d.stringReader(&s.Cron.Schedule)}, {"time_zone", d.stringReader(&s.Cron.TimeZone)},
		{"overlap", d.enumReader(&overlap, "skip", "allow", "replace")}})
	s.Cron.Overlap = cronOverlapByName[overlap]
}
