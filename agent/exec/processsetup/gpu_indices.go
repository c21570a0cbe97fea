package processsetup

import (
	"slices"
	"strconv"
	"strings"
)

// This file computes the indices that a vendor's library assigns to a task's GPUs. The library
// numbers only the GPUs that the task can open, and only the shim can determine that set. Package
// agent/taskenv therefore writes a value that is valid in all cases, and the shim calls
// ResolveGPUIndices after restricting the task's device access.

// GPUVariable is an environment variable that lists a task's GPUs.
type GPUVariable struct {
	Name            string   `json:"variable"`
	Value           string   `json:"value"`            // value written by agent/taskenv; any other value was set by the job
	DeviceFiles     []string `json:"files"`            // the task's GPUs, in order
	HostDeviceFiles []string `json:"host"`             // all of the vendor's GPUs on this host, in the library's order
	AmbiguousFiles  []string `json:"unsure,omitempty"` // host GPUs that the library may or may not number: partitioned or failed
}

// GPUPlaceholder returns the text that stands for the variable's value in a command until
// ResolveGPUIndices substitutes the value. The text contains NUL bytes, so it cannot occur in a job
// specification.
func GPUPlaceholder(variable string) string { return "\x00" + variable + "\x00" }

// ResolveGPUIndices writes GPU indices into the variables in env, and replaces the placeholders in
// env and texts. The slices are modified in place so that exec sessions see the same values.
// canOpen reports whether the task can open a device file.
//
// CUDA numbers the GPUs that a process can open from 0, in PCI bus order if CUDA_DEVICE_ORDER
// selects that order. A task that can open only its own GPUs therefore gets indices starting at 0,
// as with Slurm (see Slurm's generic resources documentation). A task that can also open other
// ranks' GPUs, for peer memory access, gets the positions of its GPUs within that larger set.
//
// A variable keeps the original value if the task can open any of the AmbiguousFiles.
func ResolveGPUIndices(vars []GPUVariable, canOpen func(file string) bool, env []string, texts ...[]string) {
	for _, s := range vars {
		value := s.visibleIndices(canOpen)
		for i, v := range env {
			if v == s.Name+"="+s.Value {
				env[i] = s.Name + "=" + value
			}
		}
		for _, list := range append(texts, env) {
			for i, text := range list {
				list[i] = strings.ReplaceAll(text, GPUPlaceholder(s.Name), value)
			}
		}
	}
}

func (v GPUVariable) visibleIndices(canOpen func(file string) bool) string {
	if slices.ContainsFunc(v.AmbiguousFiles, canOpen) {
		return v.Value
	}
	places, count := map[string]string{}, 0
	for _, file := range v.HostDeviceFiles {
		if canOpen(file) {
			places[file] = strconv.Itoa(count)
			count++
		}
	}
	numbers := make([]string, len(v.DeviceFiles))
	for i, file := range v.DeviceFiles {
		if numbers[i] = places[file]; numbers[i] == "" {
			return v.Value
		}
	}
	return strings.Join(numbers, ",")
}
