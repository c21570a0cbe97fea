package exec

import (
	"fmt"
	"os"
	"strings"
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
	return append(warnings, d.SandboxFeatures().warnings()...)
}
