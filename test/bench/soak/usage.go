package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/google/pprof/profile"

	"llmos/test/harness/rig"
)

const heading = `                             | the most of a server, with its gateway                 | the most of an agent
minutes      jobs   requests |   MiB  heap descriptors goroutines   files  MiB on disk |   MiB  heap descriptors goroutines   files  MiB on disk`

// resourceUsage is the resource usage of one process.
type resourceUsage struct {
	resident, heap, disk           int64 // bytes
	descriptors, goroutines, files int64
}

func (u resourceUsage) String() string {
	return fmt.Sprintf("%5d %5d %11d %10d %7d %12d", u.resident>>20, u.heap>>20, u.descriptors, u.goroutines, u.files, u.disk>>20)
}

// max returns the field-wise maximum of u and other.
func (u resourceUsage) max(other resourceUsage) resourceUsage {
	return resourceUsage{max(u.resident, other.resident), max(u.heap, other.heap), max(u.disk, other.disk),
		max(u.descriptors, other.descriptors), max(u.goroutines, other.goroutines), max(u.files, other.files)}
}

// maxUsage returns the maximum resource usage across the servers and across the agents. It writes
// each process's profiles to the given directory.
func maxUsage(ctx context.Context, c *rig.Cluster, folder string) (servers, agents resourceUsage, err error) {
	status, err := c.Status(ctx)
	if err != nil {
		return servers, agents, err
	}
	members := map[string]string{}
	for _, s := range status.Servers {
		members[s.Addr] = s.Id
	}
	for _, p := range c.Servers {
		h, err := processUsage(ctx, c, p, members[p.Addr], folder)
		if err != nil {
			return servers, agents, err
		}
		servers = servers.max(h)
	}
	for _, p := range c.Agents {
		h, err := processUsage(ctx, c, p, p.Name, folder)
		if err != nil {
			return servers, agents, err
		}
		agents = agents.max(h)
	}
	return servers, agents, nil
}

func processUsage(ctx context.Context, c *rig.Cluster, p *rig.Process, member, folder string) (h resourceUsage, err error) {
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.Pid()))
	if err != nil {
		return h, fmt.Errorf("%s: %w", p.Name, err)
	}
	h.resident, h.descriptors = p.MemoryRSS(), int64(len(open))
	h.files, h.disk = diskUsage(p.DataDir)
	for kind, sum := range map[string]*int64{"heap": &h.heap, "goroutine": &h.goroutines} {
		file := filepath.Join(folder, p.Name+"-"+kind+".pprof")
		if _, err := c.Run(ctx, "debug", "profile", member, "--kind", kind, "--out", file); err != nil {
			return h, err
		}
		if *sum, err = profileTotal(file); err != nil {
			return h, err
		}
	}
	return h, nil
}

// profileTotal sums the last value of every sample in a pprof file. For a heap profile, the sum is
// the bytes in use.
func profileTotal(file string) (sum int64, err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	p, err := profile.ParseData(data)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", file, err)
	}
	for _, s := range p.Sample {
		sum += s.Value[len(s.Value)-1]
	}
	return sum, nil
}

// diskUsage returns the number of files and directories under dir, and the bytes allocated to them.
// Files that are removed during the walk are skipped.
func diskUsage(dir string) (files, bytes int64) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var stat syscall.Stat_t
		if syscall.Lstat(path, &stat) == nil {
			files, bytes = files+1, bytes+stat.Blocks*512
		}
		return nil
	})
	return files, bytes
}
