package hostcheck

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"

	"llmos/agent/exec/procfs"
)

// mountTable lists the host's file systems in mount order.
type mountTable []*mountinfo.Info

func (h Host) readMounts() mountTable {
	return procfs.ParseMounts(h.readText("/proc/self/mountinfo"))
}

// mountedAt returns the file system that is mounted exactly at path.
func (m mountTable) mountedAt(path string) MountFacts {
	for _, v := range slices.Backward(m) {
		if v.Mountpoint == path {
			return mountFacts(v)
		}
	}
	return MountFacts{}
}

// containing returns the file system that contains path.
func (m mountTable) containing(path string) MountFacts {
	for at := path; ; at = filepath.Dir(at) {
		if found := m.mountedAt(at); found.Exists || at == "/" || at == "." {
			return found
		}
	}
}

// localDiskTypes lists file systems that are on a local disk and suit a data directory.
var localDiskTypes = []string{"ext4", "xfs", "btrfs", "zfs", "f2fs"}

// findEmptiestLocalDisk returns the writable local file system, other than the root, with the most
// free space.
func (h Host) findEmptiestLocalDisk(mounts mountTable) (path string, freeBytes int64) {
	for _, v := range mounts {
		if v.Mountpoint == "/" || v.Root != "/" || !slices.Contains(localDiskTypes, v.FSType) || slices.Contains(strings.Split(v.Options, ","), "ro") {
			continue
		}
		if free, _ := h.Disk(v.Mountpoint); free > freeBytes {
			path, freeBytes = v.Mountpoint, free
		}
	}
	return path, freeBytes
}

func mountFacts(v *mountinfo.Info) MountFacts {
	out := MountFacts{Exists: true, NoExec: slices.Contains(strings.Split(v.Options, ","), "noexec")}
	for _, o := range strings.Split(v.VFSOptions, ",") {
		if text, sized := strings.CutPrefix(o, "size="); sized {
			kib, err := strconv.ParseInt(strings.TrimSuffix(text, "k"), 10, 64)
			if err == nil && kib < 1<<50 {
				out.Bytes = kib << 10
			}
		}
	}
	return out
}

func (h Host) readKernel() KernelFacts {
	k := KernelFacts{Release: h.readText("/proc/sys/kernel/osrelease"), Landlock: h.Landlock, NoNamespaces: h.NoNamespaces}
	// The EFI variable's value follows four bytes of attributes (UEFI specification, "Globally
	// Defined Variables").
	for _, f := range h.glob("/sys/firmware/efi/efivars/SecureBoot-*") {
		value := h.readText(f)
		k.SecureBoot = strings.HasSuffix(value, "\x01")
	}
	for _, m := range h.readMounts() {
		readOnly := containsAll(strings.Split(m.Options, ","), "ro")
		switch m.FSType {
		case "cgroup2":
			k.HasCgroupV2 = true
			if k.Cgroups == "" {
				k.Cgroups, k.ReadOnly = "v2", readOnly
			}
			k.Controllers = append(k.Controllers, h.delegatedControllers(m.Mountpoint)...)
		case "cgroup":
			k.Cgroups, k.ReadOnly = "v1", readOnly
			k.Controllers = append(k.Controllers, strings.Split(m.VFSOptions, ",")...)
		}
	}
	return k
}

// delegatedControllers returns the controllers that are available to children of the cgroup v2
// directory dir. A non-root cgroup, recognized by its cgroup.type file, cannot enable more
// controllers while it contains processes. That case is typical inside a container.
func (h Host) delegatedControllers(dir string) []string {
	if h.exists(filepath.Join(dir, "cgroup.type")) && h.readText(filepath.Join(dir, "cgroup.procs")) != "" {
		return strings.Fields(h.readText(filepath.Join(dir, "cgroup.subtree_control")))
	}
	return strings.Fields(h.readText(filepath.Join(dir, "cgroup.controllers")))
}

// readLimits reads this process's resource limits from /proc/self/limits. The columns are name,
// soft limit, hard limit and unit.
func (h Host) readLimits() ResourceLimits {
	l := ResourceLimits{LockedBytes: -1, Files: -1}
	for line := range strings.Lines(h.readText("/proc/self/limits")) {
		if rest, ok := strings.CutPrefix(line, "Max locked memory"); ok {
			l.LockedBytes = parseLimitColumn(rest, 0) // the soft limit, because programs do not raise this limit themselves
		} else if rest, ok := strings.CutPrefix(line, "Max open files"); ok {
			l.Files = parseLimitColumn(rest, 1)
		}
	}
	return l
}

// parseLimitColumn parses one column of a limits line. The result is -1 if the limit is unlimited
// or unknown.
func parseLimitColumn(columns string, column int) int64 {
	f := strings.Fields(columns)
	if column >= len(f) {
		return -1
	}
	n, err := strconv.ParseInt(f[column], 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// readPorts returns the listening TCP ports, sorted, and the kernel's ephemeral port range.
func (h Host) readPorts() (listening []int, outgoing [2]int) {
	const listens = "0A"
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		for line := range strings.Lines(h.readText(table)) {
			f := strings.Fields(line)
			if len(f) < 4 || f[3] != listens {
				continue
			}
			_, port, _ := strings.Cut(f[1], ":")
			if n, err := strconv.ParseUint(port, 16, 16); err == nil {
				listening = append(listening, int(n))
			}
		}
	}
	slices.Sort(listening)
	if f := strings.Fields(h.readText("/proc/sys/net/ipv4/ip_local_port_range")); len(f) == 2 {
		low, errLow := strconv.Atoi(f[0])
		high, errHigh := strconv.Atoi(f[1])
		if errLow == nil && errHigh == nil {
			outgoing = [2]int{low, high}
		}
	}
	return slices.Compact(listening), outgoing
}

// containsAll reports whether list contains all of words.
func containsAll(list []string, words ...string) bool {
	return !slices.ContainsFunc(words, func(w string) bool { return !slices.Contains(list, w) })
}
