package health

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"llmos/agent/device"
)

const (
	// defaultForeignMemoryThreshold is the default amount of device memory that processes outside
	// any task must use to block the device. A desktop or a monitoring tool uses less.
	defaultForeignMemoryThreshold = 512 << 20
	// minUnattributedBytes is the least memory without a visible owner that counts as foreign.
	// Smaller amounts are explained by driver overhead and delayed frees.
	minUnattributedBytes = 2 << 30
	// minConsecutivePolls is the number of consecutive polls needed to block or unblock a device,
	// so that a short-lived or exiting process has no effect.
	minConsecutivePolls = 2
	maxListedPIDs       = 3
)

// ForeignUsage is device memory that is not used by any task.
type ForeignUsage struct {
	Bytes int64
	PIDs  []int // in ascending order; empty if no owner is visible
}

// ForeignUsageByDevice sums each device's memory use by processes outside any task. Used memory
// without a visible owner is included if it is at least minUnattributedBytes, unless the owners are
// unknown in general.
func ForeignUsageByDevice(use device.Usage, isTaskPID func(pid int) bool) map[string]ForeignUsage {
	out := map[string]ForeignUsage{}
	known := map[string]int64{}
	for _, p := range use.Processes {
		known[p.DeviceID] += p.MemoryBytes
		if !isTaskPID(p.PID) {
			s := out[p.DeviceID]
			s.Bytes += p.MemoryBytes
			s.PIDs = append(s.PIDs, p.PID)
			out[p.DeviceID] = s
		}
	}
	for id, f := range use.Metrics { // unordered: devices are evaluated independently
		if unattributed := f.UsedBytes - known[id]; !use.ProcessesUnknown && f.UsedBytes > 0 && unattributed >= minUnattributedBytes {
			s := out[id]
			s.Bytes += unattributed
			out[id] = s
		}
	}
	for id, s := range out { // unordered: entries are sorted independently
		slices.Sort(s.PIDs)
		out[id] = s
	}
	return out
}

// DeviceBlocker tracks which devices are blocked by foreign memory use. The zero value is ready to
// use.
type DeviceBlocker struct {
	// Foreign use that blocks a device; 0 means 512 MiB and negative disables blocking.
	ThresholdBytes int64
	pollsAbove     map[string]int
	pollsBelow     map[string]int
	reasons        map[string]string
}

// UpdateBlocked processes one poll and returns the reason for each blocked device, by device ID.
// The caller owns the returned map.
func (b *DeviceBlocker) UpdateBlocked(foreign map[string]ForeignUsage) map[string]string {
	threshold := b.ThresholdBytes
	if threshold == 0 {
		threshold = defaultForeignMemoryThreshold
	}
	if b.reasons == nil {
		b.pollsAbove, b.pollsBelow, b.reasons = map[string]int{}, map[string]int{}, map[string]string{}
	}
	for id, s := range foreign { // unordered: devices are evaluated independently
		if threshold < 0 || s.Bytes < threshold {
			continue
		}
		b.pollsBelow[id] = 0
		if b.pollsAbove[id]++; b.pollsAbove[id] >= minConsecutivePolls && b.reasons[id] == "" {
			b.reasons[id] = s.description()
		}
	}
	for id := range b.pollsAbove { // unordered: devices are evaluated independently
		if s, there := foreign[id]; there && threshold >= 0 && s.Bytes >= threshold {
			continue
		}
		if b.pollsBelow[id]++; b.reasons[id] == "" || b.pollsBelow[id] >= minConsecutivePolls {
			delete(b.pollsAbove, id)
			delete(b.pollsBelow, id)
			delete(b.reasons, id)
		}
	}
	return maps.Clone(b.reasons)
}

// description describes the foreign usage. It is computed only when a device becomes blocked, so
// that a growing process does not change the node status on every poll.
func (u ForeignUsage) description() string {
	size := fmt.Sprintf("%.1f GiB of GPU memory is in use by ", float64(u.Bytes)/(1<<30))
	if len(u.PIDs) == 0 {
		return size + "no visible process; reset the GPU, or stop the process in another PID namespace that uses it"
	}
	var names []string
	for _, pid := range u.PIDs[:min(len(u.PIDs), maxListedPIDs)] {
		names = append(names, strconv.Itoa(pid))
	}
	more := ""
	if n := len(u.PIDs) - maxListedPIDs; n > 0 {
		more = fmt.Sprintf(" and %d more", n)
	}
	noun := "process "
	if len(u.PIDs) > 1 {
		noun = "processes "
	}
	return size + noun + strings.Join(names, ", ") + more + ", outside this node's tasks"
}
