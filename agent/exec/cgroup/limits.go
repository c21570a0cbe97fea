package cgroup

import (
	"cmp"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
)

// Limits holds a task's resource limits and CPU guarantee.
type Limits struct {
	MemoryBytes         int64 // swap is disallowed; 0 means no limit
	FallbackMemoryLimit int64 // applies if MemoryBytes is 0; 0 means no limit
	NodeMemory          int64 // combined limit for all tasks on the node; 0 means no limit
	CPUMilli            int64
	PIDs                int
	Devices             []DeviceRule // device files that the task may open
}

// SetLimits applies l to the cgroup. CPU is a weight, not a ceiling: a task may use idle CPU, and
// gets the requested share under contention.
func (g *Group) SetLimits(l Limits) error {
	type control struct{ dir, name, value string }
	var set []control
	pids := strconv.Itoa(l.PIDs)
	own := l.MemoryBytes > 0
	memory := strconv.FormatInt(cmp.Or(l.MemoryBytes, l.FallbackMemoryLimit), 10)
	if dir, ok := g.V1["memory"]; ok && memory != "0" {
		setParentMemoryLimit(dir, "memory.limit_in_bytes", l.NodeMemory)
		set = append(set, control{dir, "memory.limit_in_bytes", memory})
		if own && fileExists(dir, "memory.memsw.limit_in_bytes") {
			set = append(set, control{dir, "memory.memsw.limit_in_bytes", memory})
		}
	} else if g.Dir != "" && memory != "0" && fileExists(g.Dir, "memory.max") {
		setParentMemoryLimit(g.Dir, "memory.max", l.NodeMemory)
		set = append(set, control{g.Dir, "memory.max", memory}, control{g.Dir, "memory.oom.group", "1"})
		if own && fileExists(g.Dir, "memory.swap.max") {
			set = append(set, control{g.Dir, "memory.swap.max", "0"})
		}
	}
	cpus := float64(l.CPUMilli) / 1000
	if dir, ok := g.V1["cpu"]; ok {
		shares := math.Max(2, math.Min(262144, cpus*SharesPerCPU))
		set = append(set, control{dir, "cpu.shares", strconv.Itoa(int(shares))})
	} else if g.Dir != "" && fileExists(g.Dir, "cpu.weight") {
		weight := math.Max(1, math.Min(10000, cpus*weightPerCPU))
		set = append(set, control{g.Dir, "cpu.weight", strconv.Itoa(int(weight))})
	}
	if dir, ok := g.V1["pids"]; ok {
		set = append(set, control{dir, "pids.max", pids})
	} else if g.Dir != "" && fileExists(g.Dir, "pids.max") {
		set = append(set, control{g.Dir, "pids.max", pids})
	}
	for _, c := range set {
		if err := writeControlFile(c.dir, c.name, c.value); err != nil {
			return fmt.Errorf("set %s to %s: %w", c.name, c.value, err)
		}
	}
	if err := g.LimitDevices(l.Devices); err != nil {
		return fmt.Errorf("cannot restrict the task's device access: %w", err)
	}
	return nil
}

// setParentMemoryLimit sets the combined limit of all tasks on the parent cgroup, which protects
// the memory that the node needs for itself. The parent exists only while tasks exist, so every
// task sets the limit. The write fails if current usage exceeds the limit, and the next task then
// tries again.
func setParentMemoryLimit(dir, name string, bytes int64) {
	if bytes > 0 {
		_ = writeControlFile(filepath.Dir(dir), name, strconv.FormatInt(bytes, 10))
	}
}

// OOMKills returns the number of processes in the cgroup that the OOM killer has killed.
func (g *Group) OOMKills() int64 {
	if dir := g.V1["memory"]; dir != "" {
		n, _ := readKeyedInt(filepath.Join(dir, "memory.oom_control"), "oom_kill")
		return n
	}
	n, _ := readKeyedInt(filepath.Join(g.Dir, "memory.events"), "oom_kill")
	return n
}

// PIDLimitHits returns how often creating a process or thread failed because of the cgroup's limit.
func (g *Group) PIDLimitHits() int64 {
	dir := g.V1["pids"]
	if dir == "" {
		dir = g.Dir
	}
	n, _ := readKeyedInt(filepath.Join(dir, "pids.events"), "max")
	return n
}
