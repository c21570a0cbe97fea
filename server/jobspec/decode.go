package jobspec

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// decoder converts a YAML tree to a spec and collects errors.
type decoder struct {
	path             string
	errs             ErrorList
	lines            map[string]int  // line number of each field, by field path
	invalidFields    []string        // paths with an error, so that validation does not report them again
	singleRole       bool            // the fields of the only role are at the top level
	sourceLines      []string        // lines of the file, for computing columns
	sections         []nestedSection // sections whose fields users often put one level too high
	gpuRanges        []gpuRange      // GPU ranges that applyGPURanges converts to task counts
	projects         map[*pb.RoleSpec]*Project
	relativeWorkdirs []relativeWorkdir // workdirs resolved against the file's directory
	imports          []Import          // inputs that name a URL
	sharedInputs     []*pb.InputSpec   // top-level inputs, which apply to all roles
	hasReplicas      bool              // the file sets the service's replica count
	sweepSection     *yamlNode         // decoded after the other fields
	sweep            Sweep
	readFile         ReadFileFunc // nil if the job file may not refer to local files
	isOwnedService   bool         // the decoder reads an entry of services
	isEvaluation     bool         // the decoder reads the job in checkpoint.each
	innerSingleRoles []string     // the inner jobs that have the fields of their only role at their top level

	// onMapping, if set, receives the rules of every mapping. Tests use it to list the known fields.
	onMapping func(prefix string, rules []fieldRule)

	evaluationInheritsPriority bool // checkpoint.each omits the priority
}

// nestedSection describes a mapping-valued field, for suggestions about misplaced fields.
type nestedSection struct {
	name           string
	fields         []string
	exactMatchOnly bool // do not suggest this section's fields for similar spellings
}

// fieldRule associates a mapping key with the function that decodes its value.
type fieldRule struct {
	name string
	read func(n *yamlNode, field string)
}

func (d *decoder) addErrorf(field string, line int, format string, args ...any) *fault.Error {
	e := invalidf(format, args...).At(field, line)
	d.errs = append(d.errs, e)
	if field != "" {
		d.invalidFields = append(d.invalidFields, field)
	}
	return e
}

// hasTooManyErrors reports whether the decoder must skip the remaining values.
func (d *decoder) hasTooManyErrors() bool { return len(d.errs) >= maxCollectedErrors }

// addParseError records an error from a Parse function for the given field.
func (d *decoder) addParseError(n *yamlNode, field string, err error) {
	e := fault.From(err)
	d.errs = append(d.errs, e.At(field, n.line))
	d.invalidFields = append(d.invalidFields, field)
}

// sortedErrors returns the collected errors sorted by line, or nil if there are none.
func (d *decoder) sortedErrors() error {
	slices.SortStableFunc(d.errs, func(a, b *fault.Error) int { return int(a.Fault.Line) - int(b.Fault.Line) })
	return d.errs.errOrNil()
}

func (d *decoder) decodeJob(root *yamlNode) *pb.JobSpec {
	spec := d.decodeJobFields(root)
	d.resolveJob(spec)
	return spec
}

// resolveJob sets the values that depend on other fields of the file.
func (d *decoder) resolveJob(spec *pb.JobSpec) {
	d.resolveProjects(spec)
	d.passCodeToInnerJobs(spec)
	if d.evaluationInheritsPriority {
		spec.EachCheckpoint.Priority = spec.Priority
	}
}

// decodeJobFields returns the job as the file states it.
func (d *decoder) decodeJobFields(root *yamlNode) *pb.JobSpec {
	spec := &pb.JobSpec{Kind: pb.JobKind_JOB_KIND_BATCH, Priority: DefaultPriority}
	d.sections = []nestedSection{{name: "resources", fields: resourceFields}}
	if root.kind != kindMapping {
		d.addErrorf("", root.line, "a job file must be a YAML mapping of fields, not %s", root.kind).Hint("a minimal job file has one line: command: echo hello")
		d.invalidFields = append(d.invalidFields, "name", "roles")
		return spec
	}
	d.singleRole = !slices.ContainsFunc(root.fields, func(e mappingEntry) bool { return e.key == "roles" })
	if d.isOwnedService || isServiceFile(root) {
		d.sections = append(d.sections, nestedSection{name: "service", fields: serviceFields, exactMatchOnly: true})
	}
	role := &pb.RoleSpec{Name: DefaultRoleName, Count: 1}
	roleRules := d.roleRules(role)
	if !d.singleRole {
		for i := range roleRules {
			if roleRules[i].name == "inputs" {
				roleRules[i].read = func(n *yamlNode, field string) { d.decodeInputs(n, field, &d.sharedInputs) }
				continue
			}
			roleRules[i].read = func(n *yamlNode, field string) {
				d.addErrorf(field, n.line, "this field cannot be at the top level of a file that has roles").Hint("move the field into an entry of roles")
			}
		}
	}
	rules := d.jobRules(spec)
	if d.isOwnedService {
		d.restrictToOwnedService(rules)
	}
	d.decodeMapping(root, "", append(rules, roleRules...))
	if d.sweepSection != nil {
		d.decodeSweep(d.sweepSection, spec)
	}
	if d.singleRole && slices.ContainsFunc(root.fields, func(e mappingEntry) bool { return hasRule(roleRules, e.key) }) {
		spec.Roles = []*pb.RoleSpec{role}
	} else if d.singleRole && len(d.invalidFields) > 0 {
		d.invalidFields = append(d.invalidFields, "roles")
	}
	if spec.Kind == pb.JobKind_JOB_KIND_SERVICE && proto.Size(spec.Checkpoint) == 0 {
		spec.Checkpoint = nil // a service has no checkpoints, but released versions accept an empty mapping
	}
	d.applyGPURanges()
	for _, r := range spec.Roles {
		r.Inputs = append(r.Inputs, d.sharedInputs...)
	}
	if spec.Name == "" && !slices.Contains(d.invalidFields, "name") {
		base := path.Base(strings.ReplaceAll(d.path, `\`, "/"))
		spec.GenerateName = sanitizeName(strings.TrimSuffix(base, path.Ext(base)))
	}
	return spec
}

func hasRule(rules []fieldRule, name string) bool {
	return slices.ContainsFunc(rules, func(r fieldRule) bool { return r.name == name })
}

// decodeMapping decodes each entry of n with the matching rule, and reports unknown fields.
func (d *decoder) decodeMapping(n *yamlNode, prefix string, rules []fieldRule) {
	if d.onMapping != nil {
		d.onMapping(prefix, rules)
	}
	for _, e := range n.fields {
		if d.hasTooManyErrors() {
			return
		}
		field := prefix + e.key
		i := slices.IndexFunc(rules, func(r fieldRule) bool { return r.name == e.key })
		if i < 0 {
			d.reportUnknownField(e, prefix, rules)
			continue
		}
		d.lines[field] = e.value.line
		if e.value.kind == kindNull {
			d.addErrorf(field, e.line, "the field has no value").Hint("add a value, or remove the line")
			continue
		}
		rules[i].read(e.value, field)
	}
}

func (d *decoder) reportUnknownField(e mappingEntry, prefix string, rules []fieldRule) {
	if len(d.errs) > maxReportedErrors { // this error is only counted, so skip the suggestions
		d.addErrorf(prefix+e.key, e.line, "unknown field `%s`", e.key)
		return
	}
	known := make([]string, len(rules))
	for i, r := range rules {
		known[i] = r.name
	}
	field, hint := SuggestField(e.key, known)
	within := d.suggestNestedField(e.key, known)
	switch {
	case strings.HasPrefix(within, "service:"):
		d.addErrorf(prefix+e.key, e.line, "unknown field `%s`; did you mean `%s`?", e.key, within)
	case hint != "":
		d.addErrorf(prefix+e.key, e.line, "unknown field `%s`", e.key).Hint("%s", hint)
	case field != "":
		d.addErrorf(prefix+e.key, e.line, "unknown field `%s`; did you mean `%s`?", e.key, field)
		d.invalidFields = append(d.invalidFields, prefix+field)
	case within != "":
		d.addErrorf(prefix+e.key, e.line, "unknown field `%s`; did you mean `%s`?", e.key, within)
	default:
		d.addErrorf(prefix+e.key, e.line, "unknown field `%s`", e.key).Hint("the valid fields are %s", strings.Join(known, ", "))
	}
}

// suggestNestedField returns a suggestion such as "resources: {gpus: ...}" if word looks like a
// field of a nested section. Otherwise, it returns "".
func (d *decoder) suggestNestedField(word string, known []string) string {
	for _, s := range slices.Backward(d.sections) {
		field := word
		if !s.exactMatchOnly {
			field, _ = SuggestField(word, s.fields)
		}
		if slices.Contains(s.fields, field) && !slices.Contains(known, field) {
			return fmt.Sprintf("%s: {%s: ...}", s.name, field)
		}
	}
	return ""
}

func (d *decoder) jobRules(s *pb.JobSpec) []fieldRule {
	rules := []fieldRule{
		{"name", d.stringReader(&s.Name)},
		{"kind", func(n *yamlNode, field string) { d.decodeKind(n, field, s) }},
		{"service", func(n *yamlNode, field string) { d.decodeService(n, field, s) }},
		{"services", func(n *yamlNode, field string) { d.decodeOwnedServices(n, field, s) }},
		{"queue", d.stringReader(&s.Queue)},
		{"priority", func(n *yamlNode, field string) { d.decodePriority(n, field, &s.Priority) }},
		{"retries", d.intReader(&s.Retries)},
		{"labels", d.stringMapReader(&s.Labels)}, {"shared", d.boolReader(&s.Shared)},
		{"framework", d.frameworkReader(&s.Framework)},
		{"may", d.stringOrListReader(&s.May)},
		{"notify", func(n *yamlNode, field string) { d.decodeNotify(n, field, s) }},
		{"roles", func(n *yamlNode, field string) { d.decodeRoles(n, field, s) }},
	}
	return slices.Concat(rules, d.failureRules(s), d.schedulingRules(s), d.jobControlRules(s), d.placementRules(s))
}

func (d *decoder) roleRules(r *pb.RoleSpec) []fieldRule {
	return append([]fieldRule{
		{"count", func(n *yamlNode, field string) {
			d.decodeTaskCount(n, field, strings.TrimSuffix(field, "count")+"tasks", r)
		}},
		{"tasks", func(n *yamlNode, field string) {
			d.decodeTaskCount(n, field, strings.TrimSuffix(field, "tasks")+"count", r)
		}},
		{"command", func(n *yamlNode, field string) { d.decodeCommand(n, field, r) }},
		{"env", d.stringMapReader(&r.Env)},
		{"workdir", func(n *yamlNode, field string) { d.decodeWorkdir(n, field, r) }},
		{"user", d.scalarReader(&r.User)},
		{"resources", func(n *yamlNode, field string) { d.decodeResources(n, field, r) }},
		{"stop_signal", func(n *yamlNode, field string) {
			d.stringReader(&r.StopSignal)(n, field)
			r.StopSignal = taskconventions.CanonicalSignalName(r.StopSignal)
		}},
		{"grace", d.quantityReader(&r.GraceMs, ParseDuration)},
		{"ports", d.stringListReader(&r.Ports)},
		{"log_max", d.quantityReader(&r.LogMaxBytes, ParseBytes)},
		{"idle_after", d.quantityReader(&r.IdleAfterMs, ParseDuration)},
		{"inputs", func(n *yamlNode, field string) { d.decodeInputs(n, field, &r.Inputs) }},
		{"outputs", func(n *yamlNode, field string) { d.decodeOutputs(n, field, r) }},
		{"image", func(n *yamlNode, field string) {
			d.stringReader(&r.Image)(n, field)
			r.Image = taskconventions.ResolveImagePath(path.Dir(d.path), r.Image)
		}},
		{"driver", d.stringReader(&r.Driver)},
		{"args", d.stringListReader(&r.Args)},
		{"mounts", func(n *yamlNode, field string) { d.decodeMounts(n, field, r) }},
		{"volumes", func(n *yamlNode, field string) { d.decodeVolumes(n, field, r) }},
		{"secrets", func(n *yamlNode, field string) { d.decodeSecrets(n, field, r) }},
	}, d.projectRules(r)...)
}

// decodeTaskCount decodes "count" or its synonym "tasks". alias is the path of the other spelling,
// which must not be set too.
func (d *decoder) decodeTaskCount(n *yamlNode, field, alias string, r *pb.RoleSpec) {
	if line, both := d.lines[alias]; both {
		d.addErrorf(field, n.line, "this field is an alias of %s, which is already set on line %d", alias[strings.LastIndexByte(alias, '.')+1:], line).Hint("remove one of the two fields")
		return
	}
	d.decodeCountOrRange(n, field, r)
	if prefix, ok := strings.CutSuffix(field, "tasks"); ok {
		d.lines[prefix+"count"] = n.line
	}
}

func (d *decoder) decodeKind(n *yamlNode, field string, s *pb.JobSpec) {
	var kind string
	d.stringReader(&kind)(n, field)
	switch {
	case n.kind != kindString:
	case kind == "batch":
		s.Kind = pb.JobKind_JOB_KIND_BATCH
	case kind == "service":
		s.Kind = pb.JobKind_JOB_KIND_SERVICE
	default:
		d.addErrorf(field, n.line, "unknown job kind %s", quoteInput(kind)).Hint("use batch for a job that runs to completion, or service for a job that keeps running and handles requests")
	}
}

func (d *decoder) decodeRoles(n *yamlNode, field string, s *pb.JobSpec) {
	if n.kind != kindList {
		d.addTypeError(n, field, "a list of roles").Hint("start each role with `- name:`")
		return
	}
	if len(n.items) > limits.Roles {
		d.addErrorf(field, n.line, "the job has %d roles; the limit is %d", len(n.items), limits.Roles)
		return
	}
	for i, item := range n.items {
		at := fmt.Sprintf("%s[%d]", field, i)
		d.lines[at] = item.line
		role := &pb.RoleSpec{Count: 1}
		if len(n.items) == 1 {
			role.Name = DefaultRoleName
		}
		s.Roles = append(s.Roles, role)
		if item.kind != kindMapping {
			d.addTypeError(item, at, "a mapping of role fields")
			continue
		}
		d.decodeMapping(item, at+".", append([]fieldRule{{"name", d.stringReader(&role.Name)}, {"framework", d.frameworkReader(&role.Framework)}}, d.roleRules(role)...))
	}
}

func (d *decoder) decodeCommand(n *yamlNode, field string, r *pb.RoleSpec) {
	switch n.kind {
	case kindString:
		if strings.TrimSpace(n.text) == "" {
			d.addErrorf(field, n.line, "the command is empty")
			return
		}
		r.Command = []string{"/bin/sh", "-c", n.text}
	case kindList:
		d.stringListReader(&r.Command)(n, field)
	default:
		d.addTypeError(n, field, "a shell command string, or a list such as [python, train.py]")
	}
}

// decodeWorkdir decodes workdir and resolves a relative path against the job file's directory.
func (d *decoder) decodeWorkdir(n *yamlNode, field string, r *pb.RoleSpec) {
	d.stringReader(&r.Workdir)(n, field)
	switch {
	case r.Workdir == "" || path.IsAbs(r.Workdir):
	case strings.HasPrefix(r.Workdir, "~"):
		d.addErrorf(field, n.line, "invalid workdir %s: ~ is not expanded, because the task may run as another user on another host", quoteInput(r.Workdir)).
			Hint("use an absolute path")
	case path.IsAbs(d.path), IsWindowsPath(d.path):
		dir := resolveLocalDir(d.path, r.Workdir)
		d.project(r).Dir, r.Workdir = dir, WorkdirFor(dir)
		d.relativeWorkdirs = append(d.relativeWorkdirs, relativeWorkdir{role: r, field: field, line: n.line})
	default:
		d.addErrorf(field, n.line, "cannot resolve the relative workdir %s, because the job file was not read from a directory", quoteInput(r.Workdir)).Hint("use an absolute path")
	}
}

// validateSpec validates the decoded spec and adds the errors of fields that have no decoding
// error.
func (d *decoder) validateSpec(spec *pb.JobSpec) {
	if d.hasTooManyErrors() { // the spec is incomplete
		return
	}
	c := &validator{}
	c.checkJob(spec)
	for _, e := range c.errs[:min(len(c.errs), maxCollectedErrors)] {
		field := d.fileField(e.Fault.Field)
		if d.isAlreadyReported(field) {
			continue
		}
		d.errs = append(d.errs, e.At(field, d.fieldLine(field)))
	}
}

// isAlreadyReported reports whether field or an enclosing field already has an error. For most GPU
// fields, an error in another GPU field of the same role also counts.
func (d *decoder) isAlreadyReported(field string) bool {
	neighbours, _, inResources := strings.Cut(field, "resources.")
	for _, bad := range d.invalidFields {
		if field == bad || strings.HasPrefix(field, bad+".") || strings.HasPrefix(field, bad+"[") {
			return true
		}
		if inResources && !strings.HasSuffix(field, ".gpus") && strings.HasPrefix(bad, neighbours+"resources.gpu") && strings.Contains(field, "resources.gpu") {
			return true
		}
	}
	return false
}

// fieldLine returns the line number of field or of its nearest enclosing field, or 0 if unknown.
func (d *decoder) fieldLine(field string) int {
	for field != "" {
		if line, ok := d.lines[field]; ok {
			return line
		}
		field = field[:max(strings.LastIndexAny(field, ".["), 0)]
	}
	return 0
}
