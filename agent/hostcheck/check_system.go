package hostcheck

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/util/humanize"
)

// Thresholds for the system checks.
const (
	minDiskBytes         = 1 << 30  // free in the data directory; with less, a job could not even store its log
	recommendedDiskBytes = 50 << 30 // enough for one sizable model or checkpoint
	recommendedShmPerGPU = 1 << 30  // PyTorch data loaders pass batches through /dev/shm
	smallRootDiskBytes   = 1 << 40  // a larger root disk is not worth leaving
	largerDiskFactor     = 4        // how much larger than the root disk another disk must be to be suggested
	recommendedOpenFiles = 1 << 16  // matches LimitNOFILE in the agent's systemd unit
	maxListedPorts       = 5        // ports listed in one message
)

// checkDirectories checks the data directory, /tmp and /dev/shm.
func (f *findings) checkDirectories(s AgentSettings, r Facts) {
	d := r.DataDir
	switch {
	case d.UnwritableDir != "":
		f.addFailure("data folder", "run the agent as root, or set --data-dir to a directory that the agent can write to", "cannot create %s: this user has no permission to write to %s", s.DataDir, d.UnwritableDir)
	case d.UntraversableDir != "" && (r.Trial == nil || r.Trial.Err != nil): // an ACL can grant access
		f.addFailure("data folder", "run sudo chmod o+x "+d.UntraversableDir+", or choose another directory with --data-dir", "tasks run as user %s, which has no permission to traverse %s to reach %s", r.TaskUser.Name, d.UntraversableDir, s.DataDir)
	case d.Total > 0 && d.Free < minDiskBytes:
		f.addFailure("data folder", "free disk space, or choose another disk with --data-dir", "%s has only %s free", s.DataDir, humanize.WholeBytes(d.Free))
	case d.Total > 0 && d.Total < smallRootDiskBytes && d.OtherDiskFree >= largerDiskFactor*d.Total:
		f.addWarning("data folder", "set --data-dir to a directory in "+d.OtherDisk+"; the directory stores images, models and checkpoints",
			"%s is on the root disk, which has %s, but %s has %s free", s.DataDir, humanize.WholeBytes(d.Total), d.OtherDisk, humanize.WholeBytes(d.OtherDiskFree))
	case d.Total > 0 && d.Free < recommendedDiskBytes:
		f.addWarning("data folder", "choose a larger disk with --data-dir; the directory stores images, models and checkpoints", "%s has only %s free of %s", s.DataDir, humanize.WholeBytes(d.Free), humanize.WholeBytes(d.Total))
	default:
		f.addOK("data folder", "%s, with %s free", s.DataDir, humanize.WholeBytes(d.Free))
	}
	if d.Mount.NoExec {
		f.addWarning("data folder", "mount the file system without noexec", "%s is on a file system that is mounted noexec, so tasks cannot load the code that Triton and PyTorch compile", s.DataDir)
	}
	if r.Tmp.NoExec {
		f.addWarning("/tmp", "run sudo mount -o remount,exec /tmp, and remove noexec from /etc/fstab", "/tmp is mounted noexec, so installers and compilers that run programs from /tmp fail")
	}
	wanted := int64(max(len(r.NVIDIA.GPUs)+len(r.AMD.GPUs), 1)) * recommendedShmPerGPU
	switch m := r.SharedMem; {
	case !m.Exists:
		f.addWarning("shared memory", "run: sudo mount -t tmpfs shm /dev/shm", "/dev/shm is not mounted, but PyTorch data loaders and NCCL require it")
	case m.Bytes > 0 && m.Bytes < wanted:
		f.addWarning("shared memory", "run: sudo mount -o remount,size=50% /dev/shm; in a container, use --shm-size", "/dev/shm has only %s; PyTorch data loaders fail with a bus error when it is full", humanize.WholeBytes(m.Bytes))
	default:
		f.addOK("shared memory", "/dev/shm is large enough")
	}
	if r.LogoutRemovesIPC {
		f.addWarning("RemoveIPC", "set RemoveIPC=no in /etc/systemd/logind.conf and run sudo systemctl restart systemd-logind, or run: sudo loginctl enable-linger "+r.TaskUser.Name,
			"when user %s logs out, systemd-logind deletes that user's files in /dev/shm, which breaks NCCL and data loaders in running tasks", r.TaskUser.Name)
	}
}

// checkSystemSettings checks the task user, clock synchronization, hostname and open-file limit.
func (f *findings) checkSystemSettings(s AgentSettings, r Facts) {
	if r.TaskUser.UID == 0 {
		f.addWarning("user", "create a user with sudo useradd -m train, then start the agent with --user train", "tasks that do not specify a user run as root")
	} else {
		f.addOK("user", "tasks that do not specify a user run as %s", r.TaskUser.Name)
	}
	switch r.Clock {
	case ClockSynchronized:
		f.addOK("clock", "synchronized with a time server")
	case ClockUnsynchronized:
		f.addWarning("clock", "run sudo timedatectl set-ntp true, or install chrony", "the clock is not synchronized with a time server; certificate validation fails if the clock is wrong by days")
	}
	if slices.ContainsFunc(r.HostAddrs, func(a string) bool { return strings.HasPrefix(a, "127.") }) {
		f.addWarning("host name", "map the host's network address to "+r.HostName+" in /etc/hosts",
			"%s resolves to the loopback address %s, which Gloo and similar libraries advertise to ranks on other hosts", r.HostName, r.HostAddrs[0])
	} else {
		f.addOK("host name", "%s", r.HostName)
	}
	if n := r.Limits.Files; n >= 0 && n < recommendedOpenFiles {
		f.addWarning("open files", "set LimitNOFILE=65536 in the agent's systemd unit, or run ulimit -Hn 65536 before you start the agent", "the open file limit is %d, which is too low for data loaders and servers", n)
	} else {
		f.addOK("open files", "the limit is high enough")
	}
}

// checkPorts checks the agent's port, the task port range and the reachability of the servers to
// join.
func (f *findings) checkPorts(s AgentSettings, r Facts) {
	_, own, _ := net.SplitHostPort(s.Listen)
	if n, err := strconv.Atoi(own); err == nil && slices.Contains(r.ListeningPorts, n) {
		f.addWarning("port "+own, "find the process with sudo ss -ltnp sport = :"+own+", or choose another port with --listen", "the port is in use, possibly by an agent that is already running on this host")
	}
	var inUse []string
	for _, p := range r.ListeningPorts {
		if p >= s.PortMin && p <= s.PortMax {
			inUse = append(inUse, fmt.Sprint(p))
		}
	}
	span := fmt.Sprintf("%d-%d", s.PortMin, s.PortMax)
	switch {
	case len(inUse) > 0:
		if len(inUse) > maxListedPorts {
			inUse = append(inUse[:maxListedPorts], "others")
		}
		f.addWarning("task ports", "find the processes with sudo ss -ltnp, or choose another range with --port-range",
			"%s in the task port range %s %s in use; a task that is assigned such a port fails", humanize.JoinWithAnd(inUse), span,
			humanize.PluralForm(len(inUse), "is", "are"))
	case r.EphemeralPorts[0] <= s.PortMax && r.EphemeralPorts[1] >= s.PortMin:
		f.addWarning("task ports", "run sudo sysctl -w net.ipv4.ip_local_reserved_ports="+span+", or choose another range with --port-range",
			"the task port range %s overlaps the kernel's ephemeral port range (%d-%d)", span, r.EphemeralPorts[0], r.EphemeralPorts[1])
	default:
		f.addOK("task ports", "ports %s are free; the firewall must allow traffic between hosts on these ports and on port %s (TCP and UDP)", span, own)
	}
	for _, addr := range r.UnreachableServers {
		f.addFailure("server", "start the server, or open its port (TCP and UDP) in the firewalls between the hosts", "%s is unreachable", addr)
	}
	if n := len(s.Join) - len(r.UnreachableServers); n > 0 {
		f.addOK("server", "%s in --join %s reachable", humanize.Plural(n, "server"), humanize.PluralForm(n, "is", "are"))
	}
}

func (f *findings) checkTrial(r Facts) {
	switch {
	case r.Trial == nil:
	case r.Trial.Err != nil:
		f.addFailure("trial task", "fix the cause, or change --user, --data-dir or --shared-dir", "%v", r.Trial.Err)
	default:
		f.addOK("trial task", "a task ran as %s and wrote to its directories", r.TaskUser.Name)
	}
}
