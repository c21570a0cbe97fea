package hostcheck

// The Landlock versions that agent/exec/sandbox distinguishes.
const (
	minLandlockABI    = 2 // older versions forbid moving files between directories, and are not used
	scopedLandlockABI = 6 // restricts signals and abstract Unix sockets
)

// checkIsolation checks what the task sandbox and isolated queues can enforce.
func (f *findings) checkIsolation(s AgentSettings, r Facts) {
	const upgrade = "use Linux 6.12 or later, with landlock in the kernel's lsm= list"
	const allowNamespaces = "run the agent outside a container or with CAP_SYS_ADMIN, so that it can create namespaces"
	k := r.Kernel
	switch {
	case r.AgentUser.UID != 0:
		f.addWarning("Landlock", "run the agent as root with --user", "the agent does not run as root, so tasks are not isolated from each other or from the agent")
	case s.NoLandlock:
		f.addWarning("Landlock", "remove --no-landlock", "the sandbox is disabled, so tasks of one Unix user are not isolated from each other")
	case k.Landlock < scopedLandlockABI && !k.NoNamespaces:
		f.addWarning("Landlock", upgrade, "on kernel %s, PID namespaces isolate the tasks of different jobs, but all tasks can connect to each other's abstract Unix sockets", k.Release)
	case k.Landlock < minLandlockABI:
		f.addWarning("Landlock", allowNamespaces, "on kernel %s, tasks of one Unix user can signal and trace each other, and can access each other's files through /proc", k.Release)
	case k.Landlock < scopedLandlockABI:
		f.addWarning("Landlock", allowNamespaces, "on kernel %s, tasks of one Unix user can signal each other, and all tasks can connect to each other's abstract Unix sockets", k.Release)
	default:
		f.addOK("Landlock", "isolates the tasks of different jobs, even under one Unix user")
	}
	switch {
	case r.AgentUser.UID != 0:
		f.addWarning("queue isolation", "run the agent as root with --user", "isolated queues cannot use this host, because the agent does not run as root")
	case s.NoLandlock:
		f.addWarning("queue isolation", "remove --no-landlock", "isolated queues cannot use this host, because the sandbox is disabled")
	case k.NoNamespaces:
		f.addWarning("queue isolation", allowNamespaces, "isolated queues cannot use this host, because the agent cannot create namespaces")
	case k.isOlderThan(5, 8):
		f.addWarning("queue isolation", "use Linux 5.8 or later", "isolated queues cannot use this host, unless kernel %s includes the BPF features of Linux 5.8", k.Release)
	case !k.HasCgroupV2:
		f.addWarning("queue isolation", "add systemd.unified_cgroup_hierarchy=1 to the kernel command line", "isolated queues cannot use this host, because cgroup v2 is not mounted")
	}
}
