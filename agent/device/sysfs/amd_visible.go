package sysfs

import (
	"slices"
	"strconv"
	"strings"
	"sync"
)

// This file limits the agent to the GPUs in its own ROCR_VISIBLE_DEVICES. Slurm and shared hosts
// assign GPUs with that variable, which sysfs ignores.

// AMDVisibleDevicesEnvVar is the variable that lists the AMD GPUs that a process may use.
const AMDVisibleDevicesEnvVar = "ROCR_VISIBLE_DEVICES"

// amdVisibleSet is the set of GPUs that the agent may offer. A nil set has all GPUs.
type amdVisibleSet struct {
	value string
	// The value is resolved to IDs only once, because indexes shift when a GPU disappears.
	once sync.Once
	ids  []string
}

// filter removes the GPUs that are not visible.
func (v *amdVisibleSet) filter(gpus []amdGPU) []amdGPU {
	if v == nil || len(gpus) == 0 {
		return gpus
	}
	v.once.Do(func() { v.resolve(gpus) })
	return slices.DeleteFunc(gpus, func(g amdGPU) bool { return !slices.Contains(v.ids, g.device.Id) })
}

// resolve maps the entries of the value to IDs. Like RvdFilter in the ROCr runtime, it stops at the
// first entry that is invalid, ambiguous or repeated.
func (v *amdVisibleSet) resolve(gpus []amdGPU) {
	for entry := range strings.SplitSeq(v.value, ",") {
		var matches []string
		for _, g := range gpus {
			if g.matches(strings.TrimSpace(entry)) {
				matches = append(matches, g.device.Id)
			}
		}
		if len(matches) != 1 || slices.Contains(v.ids, matches[0]) {
			return
		}
		v.ids = append(v.ids, matches[0])
	}
}

// matches reports whether entry is the GPU's index or a prefix of the GPU's UUID.
func (g amdGPU) matches(entry string) bool {
	if digits, ok := strings.CutPrefix(strings.ToLower(entry), "gpu-"); ok {
		return digits != "" && strings.HasPrefix(g.device.Id, "GPU-"+digits)
	}
	return entry == strconv.Itoa(int(g.device.Index))
}
