package exec

import (
	"os"

	"llmos/agent/exec/sandbox"
)

// SandboxFeatures lists what a host enforces between attempts that run as the same Unix user. See
// pb.NodeSandbox.
type SandboxFeatures struct {
	Files, Processes, Signals, AbstractSockets, SystemCalls, Devices bool
}

// SandboxFeatures returns what this host enforces for a task that has a sandbox.
func (d *Driver) SandboxFeatures() SandboxFeatures {
	f := SandboxFeatures{SystemCalls: sandbox.SeccompSupported()}
	if os.Geteuid() != 0 {
		return f
	}
	f.Files = sandbox.MountNamespacesSupported()
	f.Processes = d.usesPIDNamespaces || sandbox.LandlockSupported()
	f.Signals = d.usesPIDNamespaces || sandbox.LandlockScopesSupported()
	f.AbstractSockets = sandbox.LandlockScopesSupported()
	f.Devices = d.hierarchies.CanLimitDevices()
	return f
}

// SeparatesAttempts reports whether an attempt can neither read nor end another attempt.
func (f SandboxFeatures) SeparatesAttempts() bool { return f.Files && f.Processes && f.Signals }

// warnings describes what the sandbox of a root agent does not enforce.
func (f SandboxFeatures) warnings() (warnings []string) {
	const noNamespaces = "the agent cannot create PID namespaces, and the kernel has no Landlock that can prevent this; " +
		"run the agent outside a container or with CAP_SYS_ADMIN, or give each team its own Unix user"
	if !f.Files {
		warnings = append(warnings, "tasks of one Unix user can access each other's job directories and sockets and change each other's file modes, and ranks cannot share memory: "+
			"the agent cannot create mount namespaces; run it outside a container or with CAP_SYS_ADMIN")
	}
	switch {
	case !f.Processes:
		warnings = append(warnings, "tasks of one Unix user can signal and trace each other, and can access each other's files through /proc: "+noNamespaces)
	case !f.Signals:
		warnings = append(warnings, "tasks of one Unix user can signal each other: "+noNamespaces)
	}
	if !f.AbstractSockets {
		warnings = append(warnings, "all tasks can connect to each other's abstract Unix sockets: the kernel has no Landlock that can prevent this; use Linux 6.12 or later")
	}
	if !f.SystemCalls {
		warnings = append(warnings, "the kernel does not support seccomp filters, so all tasks can make any system call, including the tasks of users who are not node operators")
	}
	if !f.Devices {
		warnings = append(warnings, "a task can open any device file that its user can access, including devices that are not allocated to the task: the agent cannot use the cgroup device filter; use Linux 4.15 or later, with cgroups mounted")
	}
	return warnings
}
