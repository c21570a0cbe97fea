package taskapi

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"llmos/agent/exec"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// parseProgress parses a report such as {"step": 120, "steps": 400, "loss": 1.83}. It is equivalent
// to the printed line "@llmos step=120 steps=400 loss=1.83" and has the same limits. A malformed
// printed line is ignored, whereas a malformed report returns an error.
func parseProgress(text []byte) (p exec.Progress, err error) {
	invalid := func(field, format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).At(field, 0)
	}
	var fields map[string]json.Number
	if err := json.Unmarshal(text, &fields); err != nil || len(fields) == 0 {
		return p, invalid("", "a progress report must be a non-empty JSON object with numeric values").Hint(`for example, send {"step": 120, "steps": 400, "loss": 1.83}`)
	}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		number := fields[name]
		integer, intErr := number.Int64()
		value, floatErr := number.Float64()
		switch {
		case name == "step" || name == "steps":
			if intErr != nil || integer < 0 {
				return p, invalid(name, "invalid step count %s", fault.Quoted(number.String())).Hint("use an integer that is 0 or greater")
			}
			if name == "step" {
				p.Step = integer
			} else {
				p.Steps = integer
			}
		case name == "" || len(name) > limits.ProgressNameBytes || strings.ContainsAny(name, "= \t\r\n"):
			return p, invalid(name, "a metric name must be 1 to %d bytes long and must not contain whitespace or =", limits.ProgressNameBytes)
		case floatErr != nil:
			return p, invalid(name, "%s is not a finite number", fault.Quoted(number.String()))
		case len(p.Values) >= limits.ProgressValues:
			return p, invalid("", "the progress report has more than %d metrics", limits.ProgressValues).Hint("report only the most important metrics")
		default:
			p.AddValue(name, value)
		}
	}
	return p, nil
}
