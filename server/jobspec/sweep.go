package jobspec

import (
	"cmp"
	"slices"
	"strings"

	"llmos/proto/indices"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file expands the definition of a sweep to one explicit value per parameter and run.

// Sweep defines the runs of a sweep. The runs are all combinations of a random sample, a row and
// one value of each grid parameter. The last grid parameter changes fastest.
type Sweep struct {
	Rows []*pb.SweepParameter // columns of equal length

	grid    []*pb.SweepParameter
	random  []randomParameter
	samples int32
	seed    int32
}

// SetGridParameter makes p a grid parameter. It replaces a grid or random parameter of that name.
func (s *Sweep) SetGridParameter(p *pb.SweepParameter) {
	s.random = slices.DeleteFunc(slices.Clone(s.random), func(r randomParameter) bool { return r.name == p.Name })
	s.grid = slices.Clone(s.grid)
	if i := slices.IndexFunc(s.grid, func(g *pb.SweepParameter) bool { return g.Name == p.Name }); i >= 0 {
		s.grid[i] = p
		return
	}
	s.grid = append(s.grid, p)
}

// IsEmpty reports whether the sweep has no parameters.
func (s *Sweep) IsEmpty() bool { return len(s.Rows)+len(s.grid)+len(s.random) == 0 }

// Expand sets the count and the parameters of array. Every parameter must have a value.
func (s *Sweep) Expand(array *pb.ArraySpec) error {
	if n := len(s.Rows) + len(s.grid) + len(s.random); n > maxSweepParameters {
		return tooManyParametersError(n)
	}
	var axes [][]*pb.SweepParameter // the parameters of one axis change together
	if len(s.random) > 0 {
		columns, err := drawSamples(s.random, s.samples, s.seed)
		if err != nil {
			return err
		}
		axes = append(axes, columns)
	}
	if len(s.Rows) > 0 {
		axes = append(axes, s.Rows)
	}
	for _, p := range s.grid {
		axes = append(axes, []*pb.SweepParameter{p})
	}
	runs := 1
	for _, axis := range axes {
		if runs *= len(axis[0].Values); runs > limits.ArraySize {
			return invalidf("the sweep has more than %d runs", limits.ArraySize).Hint("use fewer values, or draw random samples instead of a grid")
		}
	}
	array.Count, array.Parameters = int32(runs), nil
	stride := runs
	for _, axis := range axes {
		stride /= len(axis[0].Values)
		for _, p := range axis {
			values := make([]string, runs)
			for i := range values {
				values[i] = p.Values[i/stride%len(p.Values)]
			}
			array.Parameters = append(array.Parameters, &pb.SweepParameter{Name: p.Name, Values: values})
		}
	}
	return nil
}

// ParseGridParameter parses NAME=VALUE,VALUE,... The sequence \, is a comma within a value. A comma
// inside balanced brackets is also part of a value.
func ParseGridParameter(text string) (*pb.SweepParameter, error) {
	name, list, _ := strings.Cut(text, "=")
	if list == "" {
		return nil, invalidf("the parameter %s has no values", quoteInput(name)).Hint("use NAME=VALUE,VALUE, such as lr=1e-3,1e-4")
	}
	p := &pb.SweepParameter{Name: name}
	const escapedComma = "\x00" // a command-line argument cannot contain NUL
	for _, value := range splitOutsideBrackets(strings.ReplaceAll(list, `\,`, escapedComma)) {
		if value == "" {
			return nil, invalidf("the parameter %s has an empty value", quoteInput(name)).Hint("remove the extra comma, and put no space after a comma")
		}
		p.Values = append(p.Values, strings.ReplaceAll(value, escapedComma, ","))
	}
	return p, nil
}

// splitOutsideBrackets splits list at each comma that is not inside balanced [], {} or (). An
// unbalanced bracket is ordinary text.
func splitOutsideBrackets(list string) (values []string) {
	const openers, closers = "[{(", "]})"
	type bracket struct{ kind, commasBefore int }
	var open []bracket
	var commas []int // offsets of the separators
	for i, r := range list {
		if r == ',' {
			commas = append(commas, i)
		} else if kind := strings.IndexRune(openers, r); kind >= 0 {
			open = append(open, bracket{kind, len(commas)})
		} else if kind := strings.IndexRune(closers, r); kind >= 0 && len(open) > 0 {
			if last := open[len(open)-1]; last.kind == kind {
				commas, open = commas[:last.commasBefore], open[:len(open)-1]
			} else {
				open = nil // every open bracket encloses the mismatch
			}
		}
	}
	start := 0
	for _, comma := range commas {
		values, start = append(values, list[start:comma]), comma+1
	}
	return append(values, list[start:])
}

// ParseGoal parses "min" or "max".
func ParseGoal(text string) (pb.MetricGoal, error) {
	switch text {
	case "min":
		return pb.MetricGoal_METRIC_GOAL_MIN, nil
	case "max":
		return pb.MetricGoal_METRIC_GOAL_MAX, nil
	}
	return 0, invalidf("invalid goal %s", quoteInput(text)).Hint("use min if lower values are better, or max if higher values are better")
}

// ParseStoredModel parses "last" or "best".
func ParseStoredModel(text string) (pb.StoredModel, error) {
	switch text {
	case "last":
		return pb.StoredModel_STORED_MODEL_LAST, nil
	case "best":
		return pb.StoredModel_STORED_MODEL_BEST, nil
	}
	return 0, invalidf("invalid stored model %s", quoteInput(text)).Hint("use last if a run stores its final model, or best if a run stores the model with its best value")
}

// OverrideArray returns the array that runs the indices of selected instead of those of old. Either
// array may be nil. The result keeps the metric of old, and each index keeps its parameter values.
func OverrideArray(old, selected *pb.ArraySpec) *pb.ArraySpec {
	if old == nil || selected == nil {
		return selected
	}
	selected.Metric, selected.Goal = old.Metric, old.Goal
	selected.StoredModel = old.StoredModel
	if len(old.Parameters) > 0 {
		selected.Parameters, selected.Whole = old.Parameters, indices.Whole(old).String()
		selected.Parallel = cmp.Or(selected.Parallel, old.Parallel)
	}
	return selected
}
