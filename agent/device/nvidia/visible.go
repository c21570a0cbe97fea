package nvidia

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// This file limits the agent to the GPUs in its own CUDA_VISIBLE_DEVICES. Slurm and shared hosts
// assign GPUs with that variable, which NVML ignores.

// VisibleDevicesEnvVar is the variable that lists the GPUs that a process may use.
const VisibleDevicesEnvVar = "CUDA_VISIBLE_DEVICES"

// visibleSet is the set of GPUs and MIG slices that the agent may offer. A nil set has all devices.
type visibleSet struct {
	entries []string
	// ids holds the UUIDs that entries named when NVML first listed devices. Indexes are resolved only
	// once, because they shift when a GPU disappears.
	ids map[string]bool
	// hidden holds the UUIDs of the GPUs of which no part is visible.
	hidden map[string]bool
}

func newVisibleSet(value string, isSet bool) *visibleSet {
	if !isSet {
		return nil
	}
	return &visibleSet{entries: strings.Split(value, ",")}
}

// resolve maps the entries to UUIDs. Like CUDA, it accepts indexes and unique prefixes of UUIDs, and
// ignores the entries from the first invalid one on. Indexes are in PCI order, as in Slurm.
func (v *visibleSet) resolve(devices []*pb.Device) {
	v.ids = map[string]bool{}
	for _, entry := range v.entries {
		entry = strings.TrimSpace(entry)
		index, notIndex := strconv.Atoi(entry)
		isUUID := strings.HasPrefix(entry, "GPU-") || strings.HasPrefix(entry, "MIG-")
		matches := map[string]bool{}
		for _, d := range devices {
			gpu := d.Id
			if d.Parent != "" {
				gpu = d.Parent
			}
			switch {
			case notIndex == nil && int(d.Index) == index, isUUID && strings.HasPrefix(gpu, entry):
				matches[gpu] = true
			case isUUID && strings.HasPrefix(d.Id, entry):
				matches[d.Id] = true
			}
		}
		if len(matches) != 1 {
			return
		}
		for id := range matches {
			v.ids[id] = true
		}
	}
}

// filter removes the devices that are not visible.
func (v *visibleSet) filter(devices []*pb.Device) []*pb.Device {
	if v == nil {
		return devices
	}
	return slices.DeleteFunc(devices, func(d *pb.Device) bool { return !v.ids[d.Id] && !v.ids[d.Parent] })
}

// filterListed is like filter for the devices that NVML has listed.
func (v *visibleSet) filterListed(devices []*pb.Device) []*pb.Device {
	if v != nil && v.ids == nil && len(devices) > 0 {
		v.resolve(devices)
		v.hidden = map[string]bool{}
		for _, d := range devices {
			v.hidden[cmp.Or(d.Parent, d.Id)] = true
		}
		for _, d := range v.filter(slices.Clone(devices)) {
			delete(v.hidden, cmp.Or(d.Parent, d.Id))
		}
	}
	return v.filter(devices)
}

// hides reports whether no part of a GPU is visible.
func (v *visibleSet) hides(gpu string) bool { return v != nil && v.hidden[gpu] }
