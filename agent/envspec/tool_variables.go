package envspec

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/proto/limits"
	"llmos/proto/util/humanize"
)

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

// Note returns the message for a job that reuses result, or "" if no variable differs.
func (v ToolVariables) Note(result string, job map[string]string) string {
	const maxShown = 10
	names := v.Differences(NewToolVariables(job))
	if v == nil || len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("%s was built with another value of %s; if a build tool reads such a variable, name it in the setup script, as in: # %s",
		result, humanize.TruncatedList(names, maxShown), names[0])
}

// inputNames encodes v. A variable that exceeds the limits is omitted, so Note always names it.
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
