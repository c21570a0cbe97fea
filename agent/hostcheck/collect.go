package hostcheck

import (
	"context"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// Host is the source of Facts: a file tree under Root, plus hooks for information that is not in
// files. LocalHost returns the Host for this machine.
type Host struct {
	Root  string
	Stat  func(path string) FilePermissions   // path is not prefixed with Root
	Disk  func(path string) (free, all int64) // bytes of the file system that holds path; 0 if unknown
	Clock func() ClockState
	// Landlock is the kernel's Landlock ABI version, or 0 if unsupported.
	Landlock int
	// NoNamespaces means that this process cannot create mount and PID namespaces.
	NoNamespaces bool
	CurrentUser  User
	LookupUser   func(name string) (User, bool)
	SMI          func(ctx context.Context) []byte // output of "nvidia-smi -q -x"; empty on failure
	// ProbeNVIDIA returns the GPUs as the agent would detect them.
	ProbeNVIDIA func(ctx context.Context) ([]*pb.Device, error)
	Dial        func(ctx context.Context, addr string) error
}

// maxFileBytes is the maximum number of bytes read from a file. The largest files are modules.dep
// and the TCP connection tables.
const maxFileBytes = 16 << 20

func (h Host) rootedPath(path string) string { return filepath.Join(h.Root, path) }

// readBytes returns the contents of a file, or nil if the file cannot be read.
func (h Host) readBytes(path string) []byte {
	file, err := os.Open(h.rootedPath(path))
	if err != nil {
		return nil
	}
	defer file.Close()
	b, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	if err != nil {
		return nil
	}
	return b
}

// readText returns the trimmed contents of a file, or "" if the file cannot be read.
func (h Host) readText(path string) string { return strings.TrimSpace(string(h.readBytes(path))) }

// isRunning reports whether a process has the given name.
func (h Host) isRunning(name string) bool {
	const maxNameBytes = 15 // the kernel truncates process names
	name = name[:min(len(name), maxNameBytes)]
	return slices.ContainsFunc(h.glob("/proc/[0-9]*/comm"), func(file string) bool { return h.readText(file) == name })
}

func (h Host) exists(path string) bool { _, err := os.Stat(h.rootedPath(path)); return err == nil }

// glob returns the paths that match the patterns. Patterns and results are not prefixed with Root.
func (h Host) glob(patterns ...string) (paths []string) {
	for _, pattern := range patterns {
		found, err := filepath.Glob(h.rootedPath(pattern))
		if err != nil {
			continue
		}
		for _, f := range found {
			if rel, err := filepath.Rel(h.Root, f); err == nil {
				paths = append(paths, "/"+rel)
			}
		}
	}
	return paths
}

// CollectFacts gathers the facts that are relevant to an agent with settings s. The host is not
// modified.
func (h Host) CollectFacts(ctx context.Context, s AgentSettings) Facts {
	r := Facts{AgentUser: h.CurrentUser, TaskUser: h.CurrentUser, Kernel: h.readKernel(), Clock: h.Clock(), Limits: h.readLimits(), HostName: h.readText("/proc/sys/kernel/hostname")}
	if s.User != "" {
		if u, ok := h.LookupUser(s.User); ok {
			r.TaskUser = u
		}
	}
	if !s.NoDevices {
		h.readGPUs(ctx, &r)
	}
	mounts := h.readMounts()
	r.Tmp, r.SharedMem = mounts.containing("/tmp"), mounts.mountedAt("/dev/shm")
	r.DataDir = h.inspectDir(s.DataDir, r, mounts)
	r.LogoutRemovesIPC = h.logoutRemovesIPC(r.TaskUser)
	r.InfiniBand = h.readInfiniBand(r.TaskUser, r.NVIDIA.SwitchManagers)
	r.ACS = h.readACS(r)
	r.Containers = h.readContainerSupport(s.RuntimeSocket)
	r.HostAddrs = lookupInHostsFile(h.readText("/etc/hosts"), r.HostName)
	r.ListeningPorts, r.EphemeralPorts = h.readPorts()
	for _, addr := range s.Join {
		if h.Dial(ctx, addr) != nil {
			r.UnreachableServers = append(r.UnreachableServers, addr)
		}
	}
	return r
}

// UntraversableDir returns the first directory above path that the named user cannot traverse. The
// result is empty if there is no such directory or no such user.
func (h Host) UntraversableDir(path, user string) string {
	u, ok := h.LookupUser(user)
	if !ok {
		return ""
	}
	return h.inspectDir(path, Facts{TaskUser: u}, nil).UntraversableDir
}

// inspectDir checks the permissions, free space and mount options for a directory that may not
// exist yet.
func (h Host) inspectDir(path string, r Facts, mounts mountTable) (d DirFacts) {
	last := "/"
	for at := "/"; ; {
		f := h.Stat(at)
		if !f.Exists {
			break
		}
		last = at
		if d.UntraversableDir == "" && at != path && !f.allows(r.TaskUser, 1) {
			d.UntraversableDir = at
		}
		rest, below := strings.CutPrefix(path, strings.TrimSuffix(at, "/")+"/")
		if !below || rest == "" {
			break
		}
		at = filepath.Join(at, textBefore(rest, "/"))
	}
	if !h.Stat(last).allows(r.AgentUser, 3) {
		d.UnwritableDir = last
	}
	d.Free, d.Total = h.Disk(last)
	d.Mount = mounts.containing(path)
	if _, rootBytes := h.Disk("/"); rootBytes == d.Total {
		d.OtherDisk, d.OtherDiskFree = h.findEmptiestLocalDisk(mounts)
	}
	return d
}

// runtimeSockets are the default socket paths of Docker and Podman.
var runtimeSockets = []string{"/run/docker.sock", "/var/run/docker.sock", "/run/podman/podman.sock"}

func (h Host) readContainerSupport(configured string) (c ContainerFacts) {
	sockets := runtimeSockets
	if configured != "" {
		sockets = []string{configured}
	}
	if i := slices.IndexFunc(sockets, func(path string) bool { return h.Stat(path).Exists && h.Stat(path).Mode&fs.ModeSocket != 0 }); i >= 0 {
		c.Socket = sockets[i]
	}
	if found := h.glob("/usr/bin/apptainer", "/usr/local/bin/apptainer", "/usr/bin/singularity", "/usr/local/bin/singularity"); len(found) > 0 {
		c.Apptainer = found[0]
	}
	for _, of := range []string{"user/max_user_namespaces", "kernel/unprivileged_userns_clone"} {
		c.NoNamespaces = c.NoNamespaces || strings.TrimSpace(h.readText("/proc/sys/"+of)) == "0"
	}
	c.NVIDIARuntime = strings.Contains(h.readText("/etc/docker/daemon.json"), "nvidia-container-runtime")
	c.CDI = slices.ContainsFunc(h.glob("/etc/cdi/*", "/run/cdi/*"), func(f string) bool { return strings.Contains(h.readText(f), "nvidia.com/gpu") })
	return c
}

// lookupInHostsFile returns the addresses of name in hosts, the contents of a hosts file.
func lookupInHostsFile(hosts, name string) (addrs []string) {
	for line := range strings.Lines(hosts) {
		fields := strings.Fields(textBefore(line, "#"))
		if len(fields) > 1 && slices.Contains(fields[1:], name) {
			addrs = append(addrs, fields[0])
		}
	}
	return addrs
}
