package taskconventions

import (
	"maps"
	"slices"
	"strconv"
)

// RunVariables holds the variables that checkpoint.path can reference. Their values are the same
// for all ranks and attempts of a job.
type RunVariables map[string]string

// NewRunVariables returns the variables of a job. index and parameters apply only to an array job.
func NewRunVariables(jobID string, inArray bool, index int32, parameters map[string]string) RunVariables {
	v := RunVariables{"LLMOS_JOB_ID": jobID}
	if inArray {
		v["LLMOS_ARRAY_INDEX"] = strconv.Itoa(int(index))
	}
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		v[ParameterEnvName(name)] = parameters[name]
	}
	return v
}

// Expand replaces the references to the variables in text, as ExpandEnv does.
func (v RunVariables) Expand(text string) string {
	return ExpandEnv(text, func(name string) (string, bool) {
		value, known := v[name]
		return value, known
	})
}
