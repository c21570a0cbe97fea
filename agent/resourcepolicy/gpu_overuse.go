package resourcepolicy

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
)

const (
	// gpuMemorySlackBytes is how far a task may exceed its memory grant. The driver allocates a
	// context of several hundred MiB per process, which users do not include in their requests.
	gpuMemorySlackBytes = 512 << 20
	// MinConsecutiveOveruses is the number of consecutive polls in which a task must exceed its
	// grant to be killed.
	MinConsecutiveOveruses = 2
)

// TaskDevice identifies a task's use of one device.
type TaskDevice struct{ TaskID, DeviceID string }

// MemoryGrant is the amount of a device's memory that a task may use.
type MemoryGrant struct {
	TaskDevice
	Bytes int64
}

// MemoryUsage is the device memory that one process of a task uses. The values of a task's
// processes are summed.
type MemoryUsage struct {
	TaskDevice
	Bytes int64
}

// OveruseCounts holds, for each task and device, the number of consecutive polls above the grant.
// TrackOveruse never modifies an existing map. Use nil for the first poll and after a failed poll.
type OveruseCounts map[TaskDevice]int

// Overuse describes a task that exceeds its memory grant on a device.
type Overuse struct {
	TaskDevice
	Used, Granted int64 // in bytes
}

// Reason returns the message for the task's warning or failure.
func (o Overuse) Reason() string {
	return fmt.Sprintf("used %s of memory on device %s, but only %s was allocated", humanize.UsageBytes(o.Used), o.DeviceID, humanize.UsageBytes(o.Granted))
}

// FindOveruse returns the tasks to warn: those that exceed their grants in this poll, with no
// slack. Each task appears once, sorted by ID.
func FindOveruse(grants []MemoryGrant, usages []MemoryUsage) (out []Overuse) {
	total := sumUsageByTaskDevice(usages)
	for _, g := range grants {
		if used := total[g.TaskDevice]; g.Bytes > 0 && used > g.Bytes {
			out = append(out, Overuse{TaskDevice: g.TaskDevice, Used: used, Granted: g.Bytes})
		}
	}
	return sortAndDedupByTask(out)
}

func sumUsageByTaskDevice(usages []MemoryUsage) map[TaskDevice]int64 {
	total := make(map[TaskDevice]int64, len(usages))
	for _, h := range usages {
		total[h.TaskDevice] += max(h.Bytes, 0)
	}
	return total
}

// sortAndDedupByTask sorts list by task ID and keeps one entry per task.
func sortAndDedupByTask(list []Overuse) []Overuse {
	slices.SortFunc(list, func(a, b Overuse) int {
		return cmp.Or(cmp.Compare(a.TaskID, b.TaskID), cmp.Compare(a.DeviceID, b.DeviceID))
	})
	return slices.CompactFunc(list, func(a, b Overuse) bool { return a.TaskID == b.TaskID })
}

// TrackOveruse evaluates one poll. It returns the counts for the next poll and the tasks to kill,
// each once and sorted by ID. A grant of 0 bytes is not enforced.
func TrackOveruse(before OveruseCounts, grants []MemoryGrant, usages []MemoryUsage) (after OveruseCounts, toKill []Overuse) {
	total := sumUsageByTaskDevice(usages)
	after = OveruseCounts{}
	for _, g := range grants {
		used := total[g.TaskDevice]
		if g.Bytes <= 0 || used <= g.Bytes+gpuMemorySlackBytes {
			continue
		}
		after[g.TaskDevice] = before[g.TaskDevice] + 1
		if after[g.TaskDevice] >= MinConsecutiveOveruses {
			toKill = append(toKill, Overuse{TaskDevice: g.TaskDevice, Used: used, Granted: g.Bytes})
		}
	}
	return after, sortAndDedupByTask(toKill)
}
