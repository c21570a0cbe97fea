package rig

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// cgroupMount is the mount point of cgroup v1 or v2.
const cgroupMount = "/sys/fs/cgroup"

// LeakChecker finds processes that a job leaves behind. It records the cgroups of the job's tasks,
// so that the check still works after the agents have deleted their task records.
type LeakChecker struct {
	c       *Cluster
	job     string
	cgroups map[string]bool
}

// NewLeakChecker returns a LeakChecker for the job.
func (c *Cluster) NewLeakChecker(job string) *LeakChecker {
	return &LeakChecker{c: c, job: job, cgroups: map[string]bool{}}
}

// RecordCgroups records the cgroups of the job's current tasks. Call it once per attempt.
func (c *LeakChecker) RecordCgroups() error {
	for _, a := range c.c.Agents {
		specs, err := filepath.Glob(filepath.Join(a.taskDirPrefix(c.job)+"*", "spec.json"))
		if err != nil {
			return err
		}
		for _, path := range specs {
			b, err := os.ReadFile(path)
			if err != nil {
				continue // the task's directory was just deleted
			}
			var spec struct {
				Cgroup string `json:"cgroup"`
			}
			if err := json.Unmarshal(b, &spec); err != nil {
				return fmt.Errorf("read %s: %w", path, err)
			}
			if spec.Cgroup != "" {
				c.cgroups[spec.Cgroup] = true
			}
		}
	}
	return nil
}

// Cgroups returns the number of recorded cgroups.
func (c *LeakChecker) Cgroups() int { return len(c.cgroups) }

// taskDirPrefix returns the common path prefix of the job's task directories on this agent.
func (p *Process) taskDirPrefix(job string) string {
	return filepath.Join(p.DataDir, "tasks", job+".e")
}

// Leaks describes the job's remaining processes, including shims, and its nonempty cgroups. A
// process belongs to the job if it is in a recorded cgroup, has the job's ID in its environment, or
// uses one of the job's task directories.
func (c *LeakChecker) Leaks() ([]string, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	members := map[int]bool{os.Getpid(): true}
	for _, p := range append(slices.Clone(c.c.Servers), c.c.Agents...) {
		members[p.Pid()] = true
	}
	var left []string
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || members[pid] {
			continue
		}
		if why := c.matchProcess(filepath.Join("/proc", e.Name())); why != "" {
			line, _ := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
			left = append(left, fmt.Sprintf("process %d (%s): %s", pid, why, bytes.ReplaceAll(line, []byte{0}, []byte{' '})))
		}
	}
	groups, err := c.nonEmptyCgroups()
	return append(left, groups...), err
}

// matchProcess returns the evidence that a process belongs to the job, or "" if there is none.
func (c *LeakChecker) matchProcess(proc string) string {
	if isDead(proc) {
		return ""
	}
	environ, _ := os.ReadFile(filepath.Join(proc, "environ"))
	if bytes.Contains(append([]byte{0}, environ...), []byte("\x00LLMOS_JOB_ID="+c.job+"\x00")) {
		return "its environment"
	}
	in, _ := os.ReadFile(filepath.Join(proc, "cgroup"))
	for _, line := range strings.Split(string(in), "\n") {
		for name := range c.cgroups {
			if strings.HasSuffix(line, "/"+name) || strings.Contains(line, "/"+name+"/") {
				return "its cgroup"
			}
		}
	}
	for _, a := range c.c.Agents {
		if usesPath(proc, a.taskDirPrefix(c.job)) {
			return "its task directory"
		}
	}
	return ""
}

// nonEmptyCgroups describes the job's cgroups that still contain processes. Empty cgroups are not
// leaks, because they remain after a simulated host loss.
func (c *LeakChecker) nonEmptyCgroups() (out []string, err error) {
	names := slices.Sorted(maps.Keys(c.cgroups))
	err = filepath.WalkDir(cgroupMount, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.IsDir() {
			return nil // an unrelated cgroup may be removed during the walk
		}
		for _, name := range names {
			if strings.HasSuffix(path, "/"+name) || strings.Contains(path, "/"+name+"/") {
				if pids, err := os.ReadFile(filepath.Join(path, "cgroup.procs")); err == nil && len(bytes.TrimSpace(pids)) > 0 {
					out = append(out, fmt.Sprintf("cgroup %s holds %s", path, strings.Join(strings.Fields(string(pids)), ", ")))
				}
			}
		}
		return nil
	})
	return out, err
}
