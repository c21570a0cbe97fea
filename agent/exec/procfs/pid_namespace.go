package procfs

import "os"

// hostPIDNamespace identifies the kernel's initial PID namespace (PROC_PID_INIT_INO).
const hostPIDNamespace = "pid:[4026531836]"

// InHostPIDNamespace reports whether this process is known to run in the host's PID namespace.
func InHostPIDNamespace() bool {
	name, err := os.Readlink("/proc/self/ns/pid")
	return err == nil && name == hostPIDNamespace
}
