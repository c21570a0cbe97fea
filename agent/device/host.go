package device

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

// HostInfo describes a node's resources other than devices.
type HostInfo struct {
	CPUMilli    int64          // millicores available to this process, given its CPU affinity and cgroup quota
	MemoryBytes int64          // total memory without device memory, or the cgroup limit if that is lower
	NUMANodes   int            // number of NUMA nodes, at least 1
	CPUModel    string         // model name from /proc/cpuinfo; empty if unknown
	OS          string         // distribution name and CPU architecture
	HugePages   []HugePagePool // sorted by page size; the Free field is always 0
	Interfaces  []NetInterface // sorted by name
}

func (h HostInfo) equal(o HostInfo) bool {
	return h.CPUMilli == o.CPUMilli && h.MemoryBytes == o.MemoryBytes && h.NUMANodes == o.NUMANodes && h.CPUModel == o.CPUModel && h.OS == o.OS &&
		slices.Equal(h.HugePages, o.HugePages) && slices.Equal(h.Interfaces, o.Interfaces)
}

// minHostMemoryBytes is the smallest plausible memory size. A smaller value means that /proc was
// misread.
const minHostMemoryBytes = 16 << 20

// ProbeHost returns this host's CPUs, memory and NUMA nodes, limited by the process's CPU affinity
// and cgroups. It returns an error if /proc/meminfo cannot be read.
func ProbeHost() (HostInfo, error) { return probeHost("/", runtime.NumCPU()) }

// probeHost implements ProbeHost for the file tree under root. The cpus argument is the number of
// CPUs in the affinity mask.
func probeHost(root string, cpus int) (HostInfo, error) {
	h := HostInfo{CPUMilli: int64(cpus) * 1000, NUMANodes: 1, OS: osName(root)}
	total, err := TotalMemory(root)
	if err != nil {
		return HostInfo{}, err
	}
	h.MemoryBytes = total
	for _, dir := range cgroupDirs(root, "memory") {
		for _, name := range []string{"memory.max", "memory.limit_in_bytes"} {
			if limit, ok := readIntFile(filepath.Join(dir, name)); ok && limit >= minHostMemoryBytes {
				h.MemoryBytes = min(h.MemoryBytes, limit)
			}
		}
	}
	for _, dir := range cgroupDirs(root, "cpu") {
		if milli, ok := readCPUQuota(dir); ok {
			h.CPUMilli = min(h.CPUMilli, milli)
		}
	}
	if nodes, err := filepath.Glob(filepath.Join(root, "sys/devices/system/node/node[0-9]*")); err == nil && len(nodes) > 0 {
		h.NUMANodes = len(nodes)
	}
	h.HugePages, h.Interfaces = clearFreeCounts(probeHugePages(root)), probeInterfaces(root)
	h.CPUModel = readKeyedField(filepath.Join(root, "proc/cpuinfo"), "model name", ":")
	return h, nil
}

// TotalMemory returns the size in bytes of the memory that the kernel manages, regardless of cgroup
// limits. The root argument is "/" except in tests.
func TotalMemory(root string) (int64, error) {
	path := filepath.Join(root, "proc/meminfo")
	value := readKeyedField(path, "MemTotal", ":")
	kib, err := strconv.ParseInt(strings.TrimSuffix(value, " kB"), 10, 64)
	if err != nil || kib > math.MaxInt64>>10 || kib<<10 < minHostMemoryBytes {
		return 0, fmt.Errorf("cannot read the host's memory size from %s: invalid MemTotal %q", path, value)
	}
	return kib << 10, nil
}

// readKeyedField returns the value of the first `name<sep>value` line in a small text file.
func readKeyedField(path, name, sep string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	for line := range strings.Lines(string(text)) {
		if key, value, ok := strings.Cut(line, sep); ok && strings.TrimSpace(key) == name {
			return strings.Trim(strings.TrimSpace(value), `"`)
		}
	}
	return ""
}

func osName(root string) string {
	name := readKeyedField(filepath.Join(root, "etc/os-release"), "PRETTY_NAME", "=")
	if name == "" {
		name = runtime.GOOS
	}
	return name + " " + runtime.GOARCH
}

// cgroupDirs returns the cgroup v1 and v2 directories that can limit this process for a controller,
// from the process's own cgroup up to the root. Some of the directories may not exist.
func cgroupDirs(root, controller string) []string {
	text, err := os.ReadFile(filepath.Join(root, "proc/self/cgroup"))
	if err != nil {
		return nil
	}
	var dirs []string
	for line := range strings.Lines(string(text)) {
		part := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(part) != 3 {
			continue
		}
		var bases []string
		if part[0] == "0" && part[1] == "" {
			bases = []string{"sys/fs/cgroup", "sys/fs/cgroup/unified"}
		} else if commaListContains(part[1], controller) {
			bases = []string{"sys/fs/cgroup/" + part[1], "sys/fs/cgroup/" + controller}
		}
		for _, base := range bases {
			for path := filepath.Clean("/" + part[2]); ; path = filepath.Dir(path) {
				dirs = append(dirs, filepath.Join(root, base, path))
				if path == "/" {
					break
				}
			}
		}
	}
	return dirs
}

func commaListContains(list, word string) bool {
	for w := range strings.SplitSeq(list, ",") {
		if w == word {
			return true
		}
	}
	return false
}

// readCPUQuota returns the CPU quota of a cgroup v1 or v2 directory in millicores.
func readCPUQuota(dir string) (int64, bool) {
	if text, err := os.ReadFile(filepath.Join(dir, "cpu.max")); err == nil {
		quota, period, ok := strings.Cut(strings.TrimSpace(string(text)), " ")
		q, err1 := strconv.ParseInt(quota, 10, 64)
		p, err2 := strconv.ParseInt(period, 10, 64)
		if !ok || err1 != nil || err2 != nil { // a quota of "max" means no limit
			return 0, false
		}
		return quotaToMillicores(q, p)
	}
	q, ok1 := readIntFile(filepath.Join(dir, "cpu.cfs_quota_us"))
	p, ok2 := readIntFile(filepath.Join(dir, "cpu.cfs_period_us"))
	if !ok1 || !ok2 {
		return 0, false
	}
	return quotaToMillicores(q, p)
}

func quotaToMillicores(quotaUS, periodUS int64) (int64, bool) {
	if quotaUS <= 0 || periodUS <= 0 || quotaUS > math.MaxInt64/1000 {
		return 0, false
	}
	return max(quotaUS*1000/periodUS, 1), true
}

func readIntFile(path string) (int64, bool) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, false
	}
	n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	return n, err == nil
}
