package envspec

import (
	"maps"
	"slices"
	"strings"

	"llmos/proto/limits"
)

// IgnoredVariablesEnv is the variable in which a job lists the variables that no build tool reads. The list has
// names or patterns such as WANDB_*, separated by commas.
const IgnoredVariablesEnv = "BUILD_IGNORES_FOR_LLMOS"

// ToolVariables has a short digest of each job variable of a build that ran a tool, such as make.
// llmos cannot observe which variables a tool reads. The value is nil for a build without a tool.
type ToolVariables map[string]string

// NewToolVariables returns the ToolVariables for Options.Variables.
func NewToolVariables(job map[string]string) ToolVariables {
	const digits = 8
	v := ToolVariables{}
	for name, digest := range job {
		if !IsBuildVariable(name) && !strings.HasSuffix(name, "_FOR_LLMOS") {
			v[name] = digest[:min(len(digest), digits)]
		}
	}
	return v
}

// Differences returns the sorted names that have another value in other, or are set in only one.
func (v ToolVariables) Differences(other ToolVariables) []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(v)), maps.Keys(other))
	names = slices.DeleteFunc(names, func(name string) bool { return v[name] == other[name] })
	slices.Sort(names)
	return slices.Compact(names)
}

// Without returns the variables that do not match ignored, which is a value of IgnoredVariablesEnv.
func (v ToolVariables) Without(ignored string) ToolVariables {
	patterns := strings.Fields(strings.ReplaceAll(ignored, ",", " "))
	kept := maps.Clone(v)
	maps.DeleteFunc(kept, func(name, _ string) bool { return matchesAny(patterns, name) })
	return kept
}

// Conflicts returns the sorted variables that prevent a job from reusing the result of the build. job is the job's
// Options.Variables, and ignored is its IgnoredVariablesEnv.
func (v ToolVariables) Conflicts(job map[string]string, ignored string) []string {
	if v == nil {
		return nil
	}
	return v.Without(ignored).Differences(NewToolVariables(job).Without(ignored))
}

// inputNames encodes v. If the list is too long, one input covers all variables.
func (v ToolVariables) inputNames() []string {
	if v == nil {
		return nil
	}
	inputs := []string{toolVariablesInput}
	for _, name := range slices.Sorted(maps.Keys(v)) {
		entry := " " + name + "=" + v[name]
		last := len(inputs) - 1
		if len(inputs[last]+entry) <= limits.BuildInputNameBytes {
			inputs[last] += entry
		} else if len(toolVariablesInput+entry) <= limits.BuildInputNameBytes && len(inputs) < maxNamedVariableInputs {
			inputs = append(inputs, toolVariablesInput+entry)
		} else {
			return []string{namedVariablesInput + allVariables}
		}
	}
	return inputs
}

// ParseToolVariables returns the ToolVariables in the names of a build's inputs.
func ParseToolVariables(inputs []string) (v ToolVariables) {
	for _, input := range inputs {
		list, ok := strings.CutPrefix(input, toolVariablesInput)
		if !ok {
			continue
		}
		if v == nil {
			v = ToolVariables{}
		}
		for entry := range strings.FieldsSeq(list) {
			name, digest, _ := strings.Cut(entry, "=")
			v[name] = digest
		}
	}
	return v
}
