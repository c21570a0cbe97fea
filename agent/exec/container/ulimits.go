package container

import (
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/docker"
)

// CurrentUlimits returns this process's hard limits on open files and processes, capped at the
// kernel's maximums. A task without a container has the same hard limits. Without explicit limits,
// Podman requests the kernel's maximums, and fails if Podman's user may not raise the limits that
// far.
func CurrentUlimits() (out []docker.Ulimit) {
	for _, l := range []struct {
		name, maxFile string
		kind          int
	}{{"nofile", "/proc/sys/fs/nr_open", unix.RLIMIT_NOFILE}, {"nproc", "/proc/sys/kernel/pid_max", unix.RLIMIT_NPROC}} {
		var limit unix.Rlimit
		if kernelMax, ok := cgroup.ReadIntFile(l.maxFile); ok && unix.Getrlimit(l.kind, &limit) == nil {
			kernelMax = int64(min(limit.Max, uint64(kernelMax)))
			out = append(out, docker.Ulimit{Name: l.name, Soft: kernelMax, Hard: kernelMax})
		}
	}
	return out
}

// RaiseMemlockLimit removes the limit on locked memory, typically 8 MiB, for the shim and the
// shim's tasks. InfiniBand needs a higher limit to pin transfer buffers. An unprivileged shim only
// raises the soft limit to the hard limit.
func RaiseMemlockLimit() {
	all := unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY}
	if unix.Setrlimit(unix.RLIMIT_MEMLOCK, &all) == nil {
		return
	}
	var own unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_MEMLOCK, &own) == nil {
		_ = unix.Setrlimit(unix.RLIMIT_MEMLOCK, &unix.Rlimit{Cur: own.Max, Max: own.Max})
	}
}

// maxOpenFiles caps the limit on open files that llmos sets, at systemd's default hard limit (see
// systemd.exec(5)). A hard limit can be as high as 2^30, and some programs close every possible
// descriptor after a fork. A rootless Docker daemon also cannot grant more than its own limit.
const maxOpenFiles = 1 << 19

// RaiseOpenFileLimit sets the soft limit on open files, typically 1024, to the hard limit or
// maxOpenFiles. The new limit applies to the shim and to all processes that the shim starts.
//
// The Go runtime has already raised the limit of this process, but it restores the original limit in
// child processes unless syscall.Setrlimit has been called.
func RaiseOpenFileLimit() {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) == nil {
		limit.Cur = min(limit.Max, maxOpenFiles)
		_ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	}
}

// DockerUlimits returns the limit on open files for a Docker container, which equals the soft limit
// of a task without a container. A container would otherwise get the daemon's default, which can be
// as low as 1024.
func DockerUlimits() []docker.Ulimit {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil {
		return nil
	}
	files := int64(min(limit.Max, maxOpenFiles))
	return []docker.Ulimit{{Name: "nofile", Soft: files, Hard: files}}
}
