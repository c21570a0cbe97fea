package taskconventions

import "strings"

// GPUModelMatches reports whether a requested model name selects a device's model. A name without a
// memory size, such as "A100", selects every size, such as "A100-40GB" and "A100-80GB".
//
// The result must never change, because package fsm depends on it.
func GPUModelMatches(requested, model string) bool {
	suffix, ok := strings.CutPrefix(model, requested)
	if !ok || suffix == "" {
		return ok
	}
	suffix, hasDash := strings.CutPrefix(suffix, "-")
	size, hasUnit := strings.CutSuffix(suffix, "GB")
	return hasDash && hasUnit && size != "" && strings.Trim(size, "0123456789") == ""
}
