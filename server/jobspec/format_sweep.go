package jobspec

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// sweepFields returns the sweep section for an array, which may be nil. A spec stores only explicit
// values, so the section has a grid if the values form one, and otherwise lists the runs.
func sweepFields(a *pb.ArraySpec) (m yamlMapping) {
	parameters := a.GetParameters()
	if grid := findGrid(parameters); grid != nil {
		var axes yamlMapping
		for _, p := range grid {
			axes.list(p.Name, p.Values)
		}
		m.mapping("grid", axes)
	} else if len(parameters) > 0 {
		m.mapping("runs", formatRuns(parameters))
	}
	m.text("metric", a.GetMetric())
	m.text("goal", enumWord(a.GetGoal(), "min", "max"))
	m.text("stored_model", enumWord(a.GetStoredModel(), "last", "best"))
	if len(parameters) > 0 {
		m.integer("parallel", a.Parallel)
	}
	return m
}

// findGrid returns the grid that expands to parameters, or nil if there is no such grid.
func findGrid(parameters []*pb.SweepParameter) []*pb.SweepParameter {
	var s Sweep
	for _, p := range parameters {
		axis, seen := &pb.SweepParameter{Name: p.Name}, map[string]bool{}
		for _, value := range p.Values {
			if !seen[value] {
				seen[value] = true
				axis.Values = append(axis.Values, value)
			}
		}
		if len(axis.Values) == 0 {
			return nil
		}
		s.grid = append(s.grid, axis)
	}
	var expanded pb.ArraySpec
	sameValues := func(a, b *pb.SweepParameter) bool { return slices.Equal(a.Values, b.Values) }
	if s.Expand(&expanded) != nil || !slices.EqualFunc(expanded.Parameters, parameters, sameValues) {
		return nil
	}
	return s.grid
}

func formatRuns(parameters []*pb.SweepParameter) (lines []string) {
	for i := range parameters[0].Values {
		var run yamlMapping
		for _, p := range parameters {
			if i < len(p.Values) {
				run.literal(p.Name, yamlWord(p.Values[i]))
			}
		}
		lines = append(lines, "- {"+strings.Join(run, ", ")+"}")
	}
	return lines
}
