package jobspec

import (
	"fmt"
	"math"
	"path"
	"slices"
	"strconv"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// decodeSweep decodes the sweep section. It must run after the array field has been decoded.
func (d *decoder) decodeSweep(n *yamlNode, spec *pb.JobSpec) {
	const field = "sweep"
	if n.kind != kindMapping {
		d.addTypeError(n, field, "a mapping, such as {grid: {lr: [1e-3, 1e-4]}}")
		return
	}
	hasArray, errorsBefore := spec.Array != nil, len(d.errs)
	if !hasArray {
		spec.Array = &pb.ArraySpec{}
	}
	s, goal, stored := &d.sweep, "", ""
	d.decodeMapping(n, field+".", []fieldRule{
		{"grid", d.parametersReader(d.decodeGridParameter)},
		{"random", d.parametersReader(d.decodeRandomParameter)},
		{"samples", d.intReader(&s.samples)},
		{"seed", d.intReader(&s.seed)},
		{"file", d.decodeParameterFile},
		{"runs", d.decodeSweepRuns},
		{"metric", d.stringReader(&spec.Array.Metric)},
		{"goal", d.enumReader(&goal, "min", "max")},
		{"stored_model", d.enumReader(&stored, "last", "best")},
		{"parallel", d.intReader(&spec.Array.Parallel)},
	})
	spec.Array.Goal, _ = ParseGoal(goal) // enumReader has reported an invalid goal
	spec.Array.StoredModel, _ = ParseStoredModel(stored)
	if len(d.errs) == errorsBefore {
		d.checkSweepSection(n, hasArray)
	}
	if len(d.errs) == errorsBefore && !s.IsEmpty() {
		if err := s.Expand(spec.Array); err != nil {
			d.addParseError(n, field, err)
		}
	}
	if len(d.errs) > errorsBefore && !hasArray {
		spec.Array = &pb.ArraySpec{Count: 1} // a valid array prevents follow-up errors
	}
}

// checkSweepSection rejects fields of the sweep section that contradict each other.
func (d *decoder) checkSweepSection(n *yamlNode, hasArray bool) {
	s := &d.sweep
	line := func(key string) int { return d.lines["sweep."+key] }
	switch {
	case s.IsEmpty() && !hasArray:
		d.addErrorf("sweep", n.line, "the sweep has no parameters").Hint("add grid, random, file or runs, such as grid: {lr: [1e-3, 1e-4]}")
	case !s.IsEmpty() && hasArray:
		d.addErrorf("sweep", n.line, "a sweep with parameters cannot be used with the field array").Hint("remove array; to limit concurrent runs, set sweep.parallel")
	case line("file") > 0 && line("runs") > 0:
		d.addErrorf("sweep.runs", line("runs"), "a sweep cannot have both file and runs").Hint("move the runs into the file")
	case len(s.random) > 0 && (s.samples < 1 || s.samples > limits.ArraySize):
		d.addErrorf("sweep.samples", d.fieldLine("sweep.samples"), "a sweep with random parameters needs 1 to %d samples", limits.ArraySize).Hint("set the number of samples, such as samples: 20")
	case len(s.random) == 0 && line("samples")+line("seed") > 0:
		d.addErrorf("sweep", n.line, "samples and seed apply only to random parameters").Hint("add random, or remove samples and seed")
	}
}

// parametersReader decodes a mapping whose keys are parameter names.
func (d *decoder) parametersReader(decode func(name string, n *yamlNode, field string)) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindMapping {
			d.addTypeError(n, field, "a mapping with parameter names as keys")
			return
		}
		if len(n.fields) > maxSweepParameters {
			d.addParseError(n, field, tooManyParametersError(len(n.fields)))
			return
		}
		for _, e := range n.fields {
			if err := checkParameterName(e.key); err != nil {
				d.addParseError(e.value, field, err)
				continue
			}
			decode(e.key, e.value, field+"."+e.key)
		}
	}
}

// decodeParameterValues decodes a list of values, or a single value, as literal text.
func (d *decoder) decodeParameterValues(n *yamlNode, field string) (values []string) {
	items := []*yamlNode{n}
	if n.kind == kindList {
		items = n.items
	}
	if len(items) == 0 || len(items) > limits.ArraySize {
		d.addErrorf(field, n.line, "the parameter has %d values, but must have 1 to %d", len(items), limits.ArraySize).Hint("list the values, such as [1e-3, 1e-4]")
		return nil
	}
	for _, item := range items {
		value, ok := d.decodeParameterValue(item, field)
		if !ok {
			return nil
		}
		values = append(values, value)
	}
	return values
}

func (d *decoder) decodeParameterValue(n *yamlNode, field string) (value string, ok bool) {
	if n.kind == kindNull || n.kind == kindList || n.kind == kindMapping {
		d.addErrorf(field, n.line, "a parameter value must be text or a number, not %s", n.kind).Hint(`put the value in quotes, such as "null" or "[64, 128]"`)
		return "", false
	}
	return n.text, true
}

func (d *decoder) decodeGridParameter(name string, n *yamlNode, field string) {
	d.sweep.grid = append(d.sweep.grid, &pb.SweepParameter{Name: name, Values: d.decodeParameterValues(n, field)})
}

func (d *decoder) decodeRandomParameter(name string, n *yamlNode, field string) {
	add := func(draw distribution) { d.sweep.random = append(d.sweep.random, randomParameter{name, draw}) }
	if n.kind != kindMapping {
		add(choiceDistribution(d.decodeParameterValues(n, field)))
		return
	}
	if len(n.fields) != 1 {
		d.addErrorf(field, n.line, "the parameter must have exactly one of uniform, log_uniform and integer").Hint("use a range such as {log_uniform: [1e-5, 1e-2]}, or a list of choices such as [relu, gelu]")
	}
	d.decodeMapping(n, field+".", []fieldRule{
		{"uniform", d.boundsReader(func(low, high float64) error {
			add(uniformDistribution(low, high))
			return nil
		})},
		{"log_uniform", d.boundsReader(func(low, high float64) error {
			if low <= 0 {
				return invalidf("the bounds of a logarithmic range must be positive").Hint("use a small lower bound such as 1e-6, or use uniform")
			}
			add(logUniformDistribution(low, high))
			return nil
		})},
		{"integer", d.boundsReader(func(low, high float64) error {
			if low != math.Trunc(low) || high != math.Trunc(high) || max(-low, high) > 1e15 {
				return invalidf("the bounds must be integers from -1e15 to 1e15").Hint("for real numbers, use uniform")
			}
			add(integerDistribution(int64(low), int64(high)))
			return nil
		})},
	})
}

// boundsReader decodes [LOW, HIGH] and passes the bounds to use.
func (d *decoder) boundsReader(use func(low, high float64) error) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		var bounds []float64
		for _, item := range n.items[:min(len(n.items), 2)] {
			if v, err := strconv.ParseFloat(item.text, 64); err == nil && !math.IsInf(v, 0) && !math.IsNaN(v) {
				bounds = append(bounds, v)
			}
		}
		if len(n.items) != 2 || len(bounds) != 2 || bounds[0] > bounds[1] {
			d.addErrorf(field, n.line, "a range must be a list of two numbers, with the lower bound first").Hint("use [LOW, HIGH], such as [1, 8]")
			return
		}
		if err := use(bounds[0], bounds[1]); err != nil {
			d.addParseError(n, field, err)
		}
	}
}

// decodeSweepRuns decodes a list with one mapping of parameter values for each run.
func (d *decoder) decodeSweepRuns(n *yamlNode, field string) {
	if len(n.items) == 0 || len(n.items) > limits.ArraySize {
		d.addErrorf(field, n.line, "must be a list of 1 to %d runs", limits.ArraySize).Hint("list the values of each run, such as [{lr: 1e-3, layers: 2}, {lr: 1e-4, layers: 8}]")
		return
	}
	var columns []*pb.SweepParameter
	for i, run := range n.items {
		at, errorsBefore := fmt.Sprintf("%s[%d]", field, i), len(d.errs)
		d.parametersReader(func(name string, n *yamlNode, field string) {
			if i == 0 {
				columns = append(columns, &pb.SweepParameter{Name: name})
			}
			value, _ := d.decodeParameterValue(n, field)
			if k := slices.IndexFunc(columns, func(p *pb.SweepParameter) bool { return p.Name == name }); k >= 0 {
				columns[k].Values = append(columns[k].Values, value)
			}
		})(run, at)
		if len(d.errs) > errorsBefore {
			return
		}
		if len(run.fields) != len(columns) || slices.ContainsFunc(columns, func(p *pb.SweepParameter) bool { return len(p.Values) != i+1 }) {
			d.addErrorf(at, run.line, "the run has other parameters than the first run").Hint("give every run a value for each parameter")
			return
		}
	}
	d.sweep.Rows = columns
}

func (d *decoder) decodeParameterFile(n *yamlNode, field string) {
	var name string
	if d.stringReader(&name)(n, field); n.kind != kindString {
		return
	}
	if d.readFile == nil {
		d.addErrorf(field, n.line, "only the llmos command can read a parameter file").Hint("submit the job with llmos run, or list the rows in sweep.runs")
		return
	}
	location := name
	if !path.IsAbs(name) {
		location = resolveLocalDir(d.path, name)
	}
	text, err := d.readFile(location)
	if err == nil {
		d.sweep.Rows, err = ParseParameterFile(text)
	}
	if err == nil {
		return
	}
	cause := fault.From(err).Fault
	if cause.Line > 0 {
		name = fmt.Sprintf("%s:%d", name, cause.Line)
	}
	d.addErrorf(field, n.line, "%s: %s", name, cause.Message).Fault.Hint = cause.Hint
}
