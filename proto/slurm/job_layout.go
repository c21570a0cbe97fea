package slurm

import (
	"errors"
	"fmt"
	"slices"

	"llmos/proto/limits"
	"llmos/proto/util/humanize"
)

// Share is an amount of one node's resources.
type Share struct {
	Tasks, CPUs, GPUs int
	Memory            int64 // MiB
}

func (s Share) holds(other Share) bool {
	return s.CPUs >= other.CPUs && s.GPUs >= other.GPUs && s.Memory >= other.Memory
}

func (s Share) String() string {
	text := humanize.Plural(s.CPUs, "CPU")
	if s.GPUs > 0 {
		text += ", " + humanize.Plural(s.GPUs, "GPU")
	}
	if s.Memory > 0 {
		text += ", " + FormatMemory(s.Memory) + " of memory"
	}
	return text
}

// Capacity describes a node on which a job may run.
type Capacity struct{ Total, Free Share }

// CountsTasks reports whether the options determine the number of tasks. Only then does a job have
// SLURM_NTASKS.
func (r Resources) CountsTasks() bool {
	r = r.withDerivedTasks()
	return r.Tasks > 0 || r.TasksPerNode > 0
}

// withDerivedTasks sets the task counts that follow from the GPU options.
func (r Resources) withDerivedTasks() Resources {
	derive := func(gpus int) int {
		if r.GPUsPerTask > 0 {
			return gpus / r.GPUsPerTask
		}
		return gpus * r.TasksPerGPU
	}
	if r.Tasks == 0 && r.TasksPerNode == 0 {
		r.Tasks = derive(r.GPUs)
	}
	if r.TasksPerNode == 0 {
		r.TasksPerNode = derive(r.GPUsPerNode)
	}
	return r
}

// LayOutJob divides a job among nodes, and returns the share of each node, largest first. Without a
// node count, it fills as few nodes as possible.
func LayOutJob(r Resources, nodes []Capacity) ([]Share, error) {
	r = r.withDerivedTasks()
	if r.TasksPerGPU > 0 && r.GPUs+r.GPUsPerNode == 0 {
		if r.GPUs = (r.Tasks + r.TasksPerGPU - 1) / r.TasksPerGPU; r.GPUs == 0 {
			return nil, errors.New("--ntasks-per-gpu needs --ntasks or a GPU count")
		}
	}
	if len(nodes) == 0 {
		return nil, errors.New("no node matches the partition, --constraint, --nodelist and --exclude")
	}
	if r.AllMemory {
		r.Memory = r.smallestMemory(nodes)
	}
	if r.MinNodes == 0 {
		shares := r.fillNodes(nodes)
		return shares, explainMisfit(shares, nodes)
	}
	most := min(r.MaxNodes, max(len(nodes), r.MinNodes), limits.Tasks)
	if r.Tasks > 0 {
		most = min(most, r.Tasks)
	}
	least := min(r.MinNodes, most)
	if err := r.checkNodeCount(least, most); err != nil {
		return nil, err
	}
	if r.TasksPerNode > 0 {
		least = max(least, (r.Tasks+r.TasksPerNode-1)/r.TasksPerNode)
	}
	for n := most; n > least; n-- { // a range gets as many nodes as are free
		if shares := r.divide(n, 0, 0); (r.GPUs == 0 || n <= r.GPUs) && fitsNodes(shares, nodes, func(c Capacity) Share { return c.Free }) {
			return shares, nil
		}
	}
	if r.GPUs > 0 && r.TasksPerGPU+r.GPUsPerNode == 0 { // as in Slurm, --gpus fills the first nodes
		if shares := r.divide(least, 0, r.mostGPUs(nodes)); explainMisfit(shares, nodes) == nil {
			return shares, nil
		}
	}
	for n := least; ; n++ {
		shares := r.divide(n, 0, 0)
		if err := explainMisfit(shares, nodes); err == nil || n >= most {
			return shares, err
		}
	}
}

func (r Resources) checkNodeCount(least, most int) error {
	switch {
	case r.MinNodes > limits.Tasks:
		return fmt.Errorf("a job can have at most %d nodes", limits.Tasks)
	case r.TasksPerNode > 0 && r.Tasks > most*r.TasksPerNode:
		return fmt.Errorf("%d tasks do not fit on %s with at most %d on each", r.Tasks, humanize.Plural(most, "node"), r.TasksPerNode)
	case r.GPUs > 0 && r.GPUs < least:
		return fmt.Errorf("--gpus=%d is less than the %d nodes, each of which needs a GPU", r.GPUs, least)
	}
	return nil
}

// smallestMemory returns the memory of the smallest node that has the GPUs for one task.
func (r Resources) smallestMemory(nodes []Capacity) (memory int64) {
	for _, n := range nodes {
		if n.Total.holds(r.share(1, min(r.GPUs, 1))) && (memory == 0 || n.Total.Memory < memory) {
			memory = n.Total.Memory
		}
	}
	return memory
}

// share returns what a node needs for the given tasks and its part of --gpus.
func (r Resources) share(tasks, gpus int) Share {
	s := Share{Tasks: tasks, CPUs: tasks * max(1, r.CPUsPerTask), GPUs: max(gpus, r.GPUsPerNode, tasks*r.GPUsPerTask)}
	if r.Overcommit {
		s.CPUs = max(1, r.CPUsPerTask)
	}
	s.CPUs = max(s.CPUs, s.GPUs*r.CPUsPerGPU, r.MinCPUs)
	s.Memory = r.Memory + int64(min(s.CPUs, maxCount))*r.MemoryPerCPU + int64(min(s.GPUs, maxCount))*r.MemoryPerGPU
	return s
}

func fitsAny(s Share, nodes []Capacity) bool {
	return slices.ContainsFunc(nodes, func(n Capacity) bool { return n.Total.holds(s) })
}

// mostGPUs returns how much of --gpus fits on one node.
func (r Resources) mostGPUs(nodes []Capacity) int {
	gpus := 1
	for gpus < r.GPUs && fitsAny(r.share(1, gpus+1), nodes) {
		gpus++
	}
	return gpus
}

// fillNodes lays out a job that has no node count.
func (r Resources) fillNodes(nodes []Capacity) []Share {
	tasks, gpus := r.TasksPerNode, r.mostGPUs(nodes) // the most that one node gets
	if tasks == 0 {
		gpusFor := func(tasks int) int {
			return (tasks + r.TasksPerGPU - 1) / max(1, r.TasksPerGPU) * min(1, r.TasksPerGPU)
		}
		for tasks = 1; tasks < min(r.Tasks, MaxTasksPerNode) && fitsAny(r.share(tasks+1, max(min(r.GPUs, 1), gpusFor(tasks+1))), nodes); {
			tasks++
		}
	}
	n := max(1, (r.Tasks+tasks-1)/tasks, (r.GPUs+gpus-1)/gpus)
	if r.GPUs > 0 && r.GPUsPerNode > 0 {
		n, gpus = max(n, (r.GPUs+r.GPUsPerNode-1)/r.GPUsPerNode), r.GPUsPerNode
	}
	if r.Tasks > 0 {
		n = min(n, r.Tasks)
	}
	return r.divide(min(n, limits.Tasks+1), tasks, gpus)
}

// divide lays out a job on n nodes. It fills the first nodes up to the given limits, or divides evenly
// if a limit is 0.
func (r Resources) divide(n, taskLimit, gpuLimit int) []Share {
	total := r.Tasks
	if total == 0 {
		total = n * max(1, r.TasksPerNode)
	}
	tasks, gpus := split(total, n, taskLimit), split(r.GPUs, n, gpuLimit)
	shares := make([]Share, n)
	for i := range shares {
		if r.GPUsPerTask > 0 {
			gpus[i] = 0 // the GPUs follow the tasks
		}
		shares[i] = r.share(tasks[i], gpus[i])
	}
	return shares
}

// split divides total into n descending parts. If limit is positive and leaves no part empty, the
// first parts get limit each. Otherwise the parts differ by at most 1.
func split(total, n, limit int) []int {
	parts := make([]int, n)
	for i := range parts {
		left := n - i
		if parts[i] = (total + left - 1) / left; limit*left >= total && total >= left {
			parts[i] = min(limit, total-(left-1))
		}
		total -= parts[i]
	}
	return parts
}

// fitsNodes reports whether each of the descending shares can have a node of its own.
func fitsNodes(shares []Share, nodes []Capacity, size func(Capacity) Share) bool {
	_, _, ok := findMisfit(shares, nodes, size)
	return ok
}

// findMisfit returns the last index of the first group of equal shares for which too few nodes are
// left, and the number of nodes that hold such a share.
func findMisfit(shares []Share, nodes []Capacity, size func(Capacity) Share) (index, suitable int, ok bool) {
	for i, s := range shares {
		if i+1 < len(shares) && shares[i+1] == s {
			continue
		}
		suitable = 0
		for _, n := range nodes {
			if size(n).holds(s) {
				suitable++
			}
		}
		if suitable <= i {
			return i, suitable, false
		}
	}
	return 0, 0, true
}

func explainMisfit(shares []Share, nodes []Capacity) error {
	if shares[0].Tasks > MaxTasksPerNode {
		return fmt.Errorf("a node can run at most %d tasks of a job", MaxTasksPerNode)
	}
	i, suitable, ok := findMisfit(shares, nodes, func(c Capacity) Share { return c.Total })
	if ok {
		return nil
	}
	if suitable > 0 {
		return fmt.Errorf("the job needs %d nodes with %s each, but only %s", i+1, shares[i], humanize.AppendIsOrAre(humanize.Plural(suitable, "node"))+" suitable")
	}
	var most Share
	for _, n := range nodes {
		most = Share{CPUs: max(most.CPUs, n.Total.CPUs), GPUs: max(most.GPUs, n.Total.GPUs), Memory: max(most.Memory, n.Total.Memory)}
	}
	return fmt.Errorf("the job needs a node with %s, but the suitable nodes have at most %s", shares[i], most)
}
