package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"llmos/agent/exec/procfs"
	"llmos/test/harness/rig"
)

// cpuUsage is CPU time in clock ticks, split into servers, agents, and shims with their tasks.
type cpuUsage struct{ servers, agents, shims int64 }

// clusterCPU returns the CPU time that the cluster's processes have used so far.
func clusterCPU(c *rig.Cluster) (e cpuUsage) {
	for _, s := range c.Servers {
		own, _ := cpuTicks(s.Pid())
		e.servers += own
	}
	agents := map[int]bool{}
	for _, a := range c.Agents {
		own, children := cpuTicks(a.Pid())
		e.agents += own
		e.shims += children
		agents[a.Pid()] = true
	}
	for _, pid := range procfs.ListPIDs() {
		if stat, err := procfs.ReadStat(pid); err == nil && agents[stat.PPID] { // a standby shim that waits for its next task
			own, children := cpuTicks(pid)
			e.shims += own + children
		}
	}
	return e
}

// processTreeCPU returns the CPU ticks used by the given processes and their descendants, including
// descendants that have exited.
func processTreeCPU(pids []int) (sum int64) {
	tree := map[int]bool{}
	for _, pid := range pids {
		tree[pid] = true
	}
	for grown := true; grown; { // repeat, because a child may have a lower PID than its parent
		grown = false
		for _, pid := range procfs.ListPIDs() {
			if stat, err := procfs.ReadStat(pid); err == nil && tree[stat.PPID] && !tree[pid] {
				tree[pid], grown = true, true
			}
		}
	}
	for pid := range tree {
		own, children := cpuTicks(pid)
		sum += own + children
	}
	return sum
}

func (u cpuUsage) since(before cpuUsage) cpuUsage {
	return cpuUsage{u.servers - before.servers, u.agents - before.agents, u.shims - before.shims}
}

// cpuTicks returns the CPU time of a process and the CPU time of its reaped children.
func cpuTicks(pid int) (own, children int64) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, 0
	}
	_, after, _ := strings.Cut(string(data), ") ")
	fields := strings.Fields(after)
	const userTime = 11 // index after the name field; followed by stime, cutime and cstime
	if len(fields) < userTime+4 {
		return 0, 0
	}
	var t [4]int64
	for i := range t {
		t[i], _ = strconv.ParseInt(fields[userTime+i], 10, 64)
	}
	return t[0] + t[1], t[2] + t[3]
}
