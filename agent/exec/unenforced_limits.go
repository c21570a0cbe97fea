package exec

import (
	"fmt"
	"os"
	"strings"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/sandbox"
)

// UnenforcedLimits returns the limits that cannot be enforced on this host: "memory", "cpu" or
// "pids".
func (d *Driver) UnenforcedLimits() []string { return d.hierarchies.UnenforcedLimits(d.baseCgroup) }

// CanRestrictEgress reports whether tasks can be restricted to an allowlist of network hosts.
func (d *Driver) CanRestrictEgress() bool { return d.hierarchies.CanRestrictEgress(d.baseCgroup) }

// IsolationWarnings returns a message for each limit or isolation feature that is unavailable on
// this host. The cause may be an old kernel, a container runtime that blocks a system call, or
// missing permissions. A feature with an equivalent fallback produces no warning.
func (d *Driver) IsolationWarnings() (warnings []string) {
	if unenforced := d.UnenforcedLimits(); len(unenforced) > 0 {
		warnings = append(warnings, fmt.Sprintf("these task limits are not enforced on this node: %s; start the agent as root, or in a delegated cgroup "+
			"(systemd-run --user --scope -p Delegate=yes llmos agent ...)", strings.Join(unenforced, ", ")))
	}
	if os.Geteuid() != 0 {
		return append(warnings, "tasks are not isolated from each other or from the agent, and isolated queues cannot use this node: the agent does not run as root; start it as root with --user")
	}
	warnings = append(warnings, sandboxWarnings(sandbox.MountNamespacesSupported(), sandbox.LandlockSupported(), sandbox.LandlockScopesSupported())...)
	if !sandbox.SeccompSupported() {
		warnings = append(warnings, "the kernel does not support seccomp filters, so all tasks can make any system call, including the tasks of users who are not node operators")
	}
	if d.hierarchies.Unified != "" && !cgroup.CanFilterDevices() {
		warnings = append(warnings, "a task can open any device file that its user can access, including devices that are not allocated to the task: the kernel does not support the cgroup device filter; use Linux 4.15 or later")
	}
	return warnings
}

// sandboxWarnings describes what the task sandbox cannot enforce without the given kernel features.
func sandboxWarnings(mountNamespaces, landlock, landlockScopes bool) (warnings []string) {
	if !mountNamespaces {
		warnings = append(warnings, "tasks of one Unix user can access each other's job directories and sockets and change each other's file modes, and ranks cannot share memory: "+
			"the agent cannot create mount namespaces; run it outside a container or with CAP_SYS_ADMIN")
	}
	switch {
	case !landlock:
		warnings = append(warnings, "tasks of one Unix user can signal and trace each other, and can access each other's files through /proc: "+
			"the kernel has no Landlock that can prevent this; use Linux 6.12 or later, or give each team its own Unix user")
	case !landlockScopes:
		warnings = append(warnings, "tasks of one Unix user can signal each other, and all tasks can connect to each other's abstract Unix sockets: "+
			"the kernel's Landlock is too old to prevent this; use Linux 6.12 or later")
	}
	return warnings
}
